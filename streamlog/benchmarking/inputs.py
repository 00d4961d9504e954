"""Get the records of a benchmark from a list, a function, a file or a topic."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from heapq import merge
from itertools import count, cycle, islice
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from streamlog.backends.local.opening import open_cluster
from streamlog.benchmarking.settings import BYTES_MAX, RECORDS_MAX, RECORDS_MIN
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.events.event_store import EventStore
from streamlog.client.handles import Handle
from streamlog.client.serde import resolve_serializer
from streamlog.client.services.internals import creator_of
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX
from streamlog.client.topics.topic import Topic, committed_reader
from streamlog.connectors import files
from streamlog.connectors.files.file_source import FileSource
from streamlog.connectors.worker import Worker
from streamlog.errors import BenchmarkError, ConfigError, SerializationError
from streamlog.errors.redacting import describe_error
from streamlog.errors.wording import plural
from streamlog.record import Record
from streamlog.streams.rows.formats import Format, uses_registry, written
from streamlog.values.keys import written_key

type Formats = dict[str, Format]
"""The formats in which a pipeline reads the "key" and the "value" of its input, as far as they are known."""
_FORMATS: Final = {".csv": "csv", ".tsv": "csv", ".json": "json", ".jsonl": "json", ".ndjson": "json"}


class Inputs:
    """The serialized records, which are read as far as needed and are the same for every trial.

    Attributes:
        cluster: The user's cluster that they come from, if any.
    """

    def __init__(self, records: Iterator[Record], name: str, cluster: Cluster | None = None) -> None:
        self._unread, self._name, self.cluster = records, name, cluster
        self._records: list[Record] = []
        self._notes: dict[str, str] = {}

    @property
    def notes(self) -> list[str]:
        """The ways in which the records so far differ from what was requested."""
        return list(self._notes.values())

    def take(self, wanted: int) -> list[Record]:
        """Return the first records, repeating them if there are too few."""
        return list(islice(self._endless(), wanted))

    def fitting(self, start: int, wanted: int) -> int:
        """Return how many of the wanted records after the first `start` fit in `BYTES_MAX`. Read no further."""
        total = 0
        for number, record in enumerate(islice(self._endless(), start, start + wanted)):
            total += len(record.key or b"") + len(record.value or b"")
            if record.headers:
                total += sum(len(name) + len(value or b"") for name, value in record.headers)
            if total > BYTES_MAX and number >= RECORDS_MIN:
                self._notes["size"] = (
                    f"only {number:,} of {wanted:,} records were sent, to stay within {BYTES_MAX >> 20} MiB"
                )
                return number
        return wanted

    def _endless(self) -> Iterator[Record]:
        yield from self._records
        for record in self._unread:
            self._records.append(record)
            yield record
        if not self._records:
            raise BenchmarkError(f"{self._name} has no records")
        self._notes["repeated"] = (
            f"{self._name} has only {plural(len(self._records), 'record')}, so the input was repeated"
        )
        yield from cycle(self._records)


def file_source(path: str | os.PathLike[str], format: str | None = None, **options: Any) -> FileSource:
    """Return the source of a complete file. By default its name selects the format."""
    file = Path(path).expanduser()
    if not file.is_file():
        raise ConfigError(f"no such file: {file}", option="records", value=str(file))
    named = (_FORMATS.get(suffix.lower()) for suffix in reversed(file.suffixes))
    return files(file, format=format or next(filter(None, named), None), complete=True, **options)


@contextmanager
def open_inputs(given: object, formats: Formats) -> Iterator[Inputs]:
    """Open the `records` argument of a benchmark. `formats` applies to those of a list or a function."""
    if isinstance(given, (str, os.PathLike)):
        given = file_source(given)
    elif isinstance(given, Handle):
        given = getattr(given, "_blocking", given)  # of an asyncio topic
        given = creator_of(given).topic(given) if isinstance(given, EventStore) else given
    with ExitStack() as stack:
        if isinstance(given, FileSource):
            cluster = stack.enter_context(
                open_cluster(":memory:", sync="off", log_retention_ms=-1, message_max_bytes=RECORD_BYTES_MAX)
            )
            yield Inputs(_of_topic(_copied(given, cluster), stack), "the file")
        elif isinstance(given, Topic):
            yield Inputs(_of_topic(given, stack), f"topic {given.name!r}", creator_of(given))
        elif callable(given):
            yield Inputs(_serialized((given(number) for number in count()), formats), "the function")
        elif isinstance(given, Iterable) and not isinstance(given, (bytes, Mapping)):
            yield Inputs(_serialized(given, formats), "the list")
        else:
            allowed = "a list, a function of the record's number, a path, connectors.files(...) or cluster.topic(...)"
            raise ConfigError(
                f"invalid records={given!r:.80}: expected {allowed}", option="records", allowed=allowed
            )


def _serialized(items: Iterable[Any], formats: Formats) -> Iterator[Record]:
    number = 0
    try:
        for item in items:
            if not isinstance(item, Record):
                key, value = item if type(item) is tuple else (None, item)
                item = Record(key=key, value=value)
            yield replace(
                item,
                key=_encoded(item.key, "key", formats.get("key")),
                value=_encoded(item.value, "value", formats.get("value")),
            )
            number += 1
    except Exception as error:
        raise BenchmarkError(f"cannot create input record {number}: {describe_error(error)}") from error


def _encoded(data: Any, part: str, format: Format | None) -> bytes | None:
    """Serialize a key or a value as a producer would."""
    if data is None or isinstance(data, bytes):
        return data
    plain = written_key if part == "key" else written
    if format is None:
        return plain(data)
    if uses_registry(format) or uses_registry(format.codec):
        raise ConfigError(
            f"the input's {part} has a registered schema; return encoded bytes, or take a topic's records"
        )
    try:
        return (resolve_serializer(format.codec, part) or plain)(data)
    except SerializationError:
        if not format.is_text:
            raise
        return plain(data)  # such as a number for "str", or a dict for a class


def _of_topic(topic: Topic, stack: ExitStack) -> Iterator[Record]:
    """Merge the partitions by time, so that the first records are not all from one partition."""
    readers = [stack.enter_context(committed_reader(topic)) for _ in topic]
    for reader, partition in zip(readers, topic, strict=True):
        reader.assign([partition.topic_partition])
    return iter(merge(*readers, key=attrgetter("timestamp", "offset")))


def _copied(source: FileSource, cluster: Cluster) -> Topic:
    """Copy files to a topic, up to the most that a warm-up and a trial can need."""
    with Worker(cluster) as worker:
        worker.source("records", source, to="records", errors_retry_timeout=0)
        worker.end()
        _wait_for_copy(worker, cluster)
        if source.skipped:
            raise BenchmarkError(f"cannot read all of the input: {'; '.join(source.details()['skipped'])}")
        worker.check()
    return cluster.topic("records")


def _wait_for_copy(worker: Worker, cluster: Cluster) -> None:
    while not worker.wait(0.1) and worker.status()[0].records < 2 * RECORDS_MAX:
        partitions = cluster.topic("records") if "records" in cluster.topics else ()
        if sum(partition.size_bytes for partition in partitions) > 3 * BYTES_MAX:  # batches add overhead
            return
