"""Reject a new declaration that cannot read the live records of its topic, or would read them differently.

declaration                          reads                             is rejected for
the first one of an existing topic   the oldest and newest records     any of them that it cannot read
a class that may be narrower         all records                       one that an earlier class could have written
a changed default, a possible rename all records                       one that the last class reads differently
a stored class, after an older one   the records since then            the same
any other                            nothing

A row of a table is live until it is replaced or expires, and the table's readers have passed it. If only queues read a
topic, a job is live until it is finished. Scheduled and failed jobs are live too.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import cached_property
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.client import serde
from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.record_serdes import bound_deserializer, record_deserializer
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.core.cluster.topic_changes import is_event_store
from streamlog.errors import DeserializationError, StreamlogError, TopicAlreadyExistsError
from streamlog.files.column_types import HEADER
from streamlog.runtime import INFO, Logger
from streamlog.values.accepted_types import alternatives
from streamlog.values.shapes import ANY
lazy from streamlog.client.declarations.descriptions import Declaration
lazy from streamlog.client.handles import Formats
lazy from streamlog.client.queues.finished_jobs import FinishedJobs, finished_jobs
lazy from streamlog.client.queues.listings import returning_jobs
lazy from streamlog.client.reading.latest import is_row
lazy from streamlog.client.reading.log_follower import LogFollower, stable_ranges
lazy from streamlog.client.reading.record_decoder import records_in
lazy from streamlog.client.reading.retention_limits import RetentionLimits
lazy from streamlog.client.services.cluster_clients import ClusterClients, admin_of
lazy from streamlog.client.services.flow_registry import components
lazy from streamlog.client.services.letters import ERROR_HEADER
lazy from streamlog.columns import Columns
lazy from streamlog.core.table_holds import TableReader
lazy from streamlog.files.change_headers import is_change, is_truncation
lazy from streamlog.files.declared_input import DeclaredInput
lazy from streamlog.record import Record
lazy from streamlog.values.accepted_types import AcceptedField
lazy from streamlog.values.changed_readings import ChangedReading, ChangedReadings
lazy from streamlog.values.class_changes import is_widening, varying_fields
lazy from streamlog.values.described_values import UNDECODABLE, decoder_of
lazy from streamlog.values.descriptions import Encoding
lazy from streamlog.values.keys import spelling_of
lazy from streamlog.values.outside_reads import observed_call

SAMPLE_RECORDS: Final = 400
SAMPLE_BYTES: Final = 16 * 2**20
_UNCHECKED: Final = ("bytes", "custom")
"""The formats that are not tried. The custom serde of a writer need not be able to read."""
_OVERRIDE: Final = "If no such records matter, declare the topic once with replace=True"
_BACKFILL: Final = ". To correct the rows, declare a class that reads them, and call update_all"
_REMOVAL: Final = (
    ". To remove a field from them, declare a class that ignores extra fields, with replace=True, and call "
    "update_all(lambda key, row: row)"
)


def check_records(cluster: ClusterClients, topic: str, formats: Formats, declaration: Declaration) -> None:
    """Raise TopicAlreadyExistsError if a declaration cannot read a record, or would read it differently each time."""
    sides = [_Side(cluster, topic, formats, declaration, name) for name in ("key", "value")]
    if not (sides := [side for side in sides if side.is_checked]):
        return
    check = _Check(cluster, topic, formats, declaration, sides)
    try:
        problem = check.sample_problem() if declaration.is_first else check.any_problem()
    except StreamlogError as error:
        if error.retriable and not declaration.is_first:
            raise
        problem = None
        if declaration.is_first or not declaration.is_new:  # a writer may lack the permission to read
            Logger("streamlog.topics").log(INFO, "the records of topic %r were not checked: %s", topic, error)
        else:
            reason = (
                f"the class may reject the records of an earlier one, which could not be checked: {error}"
            )
            problem = f"{reason}. {_OVERRIDE}"
    if problem:
        raise TopicAlreadyExistsError(f"cannot declare topic {topic!r}: {problem}", topic=topic)


class _Check:
    """The search for a record that is a problem for one declaration."""

    def __init__(
        self,
        cluster: ClusterClients,
        topic: str,
        formats: Formats,
        declaration: Declaration,
        sides: list[_Side],
    ) -> None:
        self._cluster = cluster
        self._topic = topic
        self._formats = formats
        self._sides = sides
        self._declaration = declaration
        self._latest: dict[int, dict[bytes | None, int]] = {}
        """The last offset of each key, in the partitions of a table that have a record with a problem."""

    def sample_problem(self) -> str | None:
        """Describe the first problem of the records at both ends of the topic."""
        records = _sample(self._cluster, self._topic)
        # On Kafka, listing the queues takes requests, so only a changed class does it.
        jobs = () if is_remote(self._cluster) else islice(self._jobs(), SAMPLE_RECORDS)
        return self._quoted_keys(records) or self._problem(records, jobs)

    def any_problem(self) -> str | None:
        """Describe the first problem of any record."""
        starts = dict(self._finished.starts if self._finished else {})
        for number in () if self._declaration.is_new else range(len(self._cluster.topic(self._topic))):
            starts[number] = max(starts.get(number, 0), self._declaration.recheck_start(number))
        with closing(self._records(starts=starts)) as records:
            return self._problem(records, self._jobs())

    def _problem(self, records: Iterable[Record], jobs: Iterable[tuple[str, Record]]) -> str | None:
        for job, record in chain((("", record) for record in records), jobs):
            for side in self._sides:
                if not (problem := side.problem(record)):
                    continue
                position = job or f"record {record.offset} of {record.topic}-{record.partition}"
                if job or self._is_live(record):
                    return f"the {side.name} of {position} {problem}"
                for reader in self._readers:
                    if reader.offset(record.partition) <= record.offset:
                        return (
                            f"{reader.kind} {reader.name!r} has yet to read {position}, an outdated row that this "
                            f"class would reject or misread. Run the {reader.kind} with the earlier class until it "
                            "has caught up, or delete it"
                        )
        return None

    def _quoted_keys(self, sample: Sequence[Record]) -> str | None:
        """Describe the keys of a topic that is declared with `key=str`, if all of them have another format."""
        keyed = [record for record in sample if record.key]
        if self._formats.key is not serde.STR or not keyed or any(map(_may_be_text, keyed)):
            return None
        with closing(self._records()) as records:
            if any(map(_may_be_text, filter(attrgetter("key"), records))):
                return None
        key = keyed[0].key
        advice = f"Declare their format, key={_key_format(key)!r}"
        return f"its keys are not plain text, such as {key!r:.80}. {advice}. {_OVERRIDE}"

    def _records(
        self, partition: int | None = None, starts: Mapping[int, int] | None = None
    ) -> Generator[Record]:
        with closing(LogFollower(self._cluster, self._topic)) as follower:
            ranges = stable_ranges(follower.views()[1])
            for number, start in (starts or {}).items():
                ranges[number] = range(max(start, ranges[number].start), ranges[number].stop)
            for part in follower.read(ranges if partition is None else {partition: ranges[partition]}):
                yield from filter(_is_ordinary, records_in(part))

    def _jobs(self) -> Iterator[tuple[str, Record]]:
        if self._may_have_jobs():
            try:
                yield from returning_jobs(self._cluster, self._topic)
            except StreamlogError as error:  # Kafka may have no queues, or this user may not list them
                message = "the scheduled and failed jobs of topic %r were not checked: %s"
                Logger("streamlog.topics").log(INFO, message, self._topic, error)

    def _may_have_jobs(self) -> bool:
        has_queues = is_remote(self._cluster) or SHARE_STATE_TOPIC in backend_of(self._cluster).topics
        return has_queues and not self._formats.is_table

    @cached_property
    def _finished(self) -> FinishedJobs | None:
        if self._may_have_jobs() and not is_event_store(backend_of(self._cluster).topic(self._topic).config):
            with suppress(StreamlogError):  # as in `_jobs`
                return finished_jobs(self._cluster, self._topic)
        return None

    @cached_property
    def _expired(self) -> range:
        return RetentionLimits(self._cluster, self._topic).expired_times()

    @cached_property
    def _readers(self) -> list[TableReader]:
        """The readers that get a table's replaced rows too, and decode them with a class."""
        if not self._formats.is_table or self._declaration.is_first:
            return []
        readers = [hold.reader for hold in admin_of(self._cluster).holds([self._topic]).get(self._topic, ())]
        with suppress(StreamlogError):  # Kafka has no holds, and this user may not list its groups
            readers += _kafka_groups(self._cluster, self._topic) if is_remote(self._cluster) else ()
        return [reader for reader in readers if reader.kind not in ("query", "sink")]

    def _is_live(self, record: Record) -> bool:
        if not self._formats.is_table:
            return self._finished is None or not self._finished.has(record)
        if not is_row(record, self._expired):
            return False
        if record.partition not in self._latest:
            self._latest[record.partition] = {own.key: own.offset for own in self._records(record.partition)}
        return self._latest[record.partition].get(record.key) == record.offset


class _Side:
    """The keys or the values of a new declaration, and of those earlier ones whose data it may not read."""

    def __init__(
        self, cluster: ClusterClients, topic: str, formats: Formats, declaration: Declaration, name: str
    ) -> None:
        self.name = name
        own: Encoding = getattr(declaration.own, name)
        earlier: list[Encoding] = [getattr(other, name) for other in declaration.earlier]
        self._writers = [
            {
                has_cells: DeclaredInput(
                    topic, old, [old], is_key=name == "key", has_cells=has_cells, is_reader=True
                )
                for has_cells in (False, True)
            }
            for old in earlier
            if not is_widening(old, own)
        ]
        self._is_first = declaration.is_first
        self._declaration = declaration
        previous: list[Encoding] = [getattr(other, name) for other in declaration.previous]
        readings = [
            ChangedReadings(old, own, finds_renames=old is previous[-1])
            for old in previous
            if old.accepted and own.accepted  # otherwise a description does not have all defaults
        ]
        self._readings = [own for own in readings if own.are_possible]
        self._is_table = formats.is_table
        self.is_checked = own.format not in _UNCHECKED and bool(
            self._is_first or self._writers or self._readings
        )
        codec = getattr(formats, name)
        self._codec = codec
        self._decode: Any = self.is_checked and record_deserializer(
            bound_deserializer(codec, name, cluster), name
        )
        self._is_row_key = name == "key" and formats.is_table and isinstance(codec, serde.TypedSerde)
        self._types = own.types
        self._may_vary = b'"default_varies"' in msgspec.json.encode(own)
        stored: Encoding = getattr(declaration.merged, name) or own
        # This decoder adds the tag of a record from before the union, but no defaults.
        self._plain: Any = decoder_of(replace(stored, shape=ANY, members=dict.fromkeys(stored.members, ANY)))
        self._harmless: set[frozenset[str]] = set()
        """The combinations of omitted fields whose defaults have turned out not to vary."""

    def problem(self, record: Record) -> str | None:
        """Describe why a record's key or value cannot be read correctly, unless it is a stray record."""
        if problem := self._unreadable(record):
            return f"{problem}. {_OVERRIDE}"
        return self._changed_reading(record)

    def _changed_reading(self, record: Record) -> str | None:
        if not self._readings or (data := getattr(record, self.name)) is None:
            return None
        with suppress(*UNDECODABLE, DeserializationError):  # a stray record
            is_recent = record.offset >= self._declaration.recheck_start(record.partition)
            for readings in self._readings:
                if (is_recent or readings.finds_renames) and (change := readings.first_in(self._plain(data))):
                    rewritten = self._plain(self._codec.serialize(self._decode(record)))
                    omits_defaults = readings.first_in(rewritten) == change
                    if (
                        self._declaration.is_new or not omits_defaults
                    ):  # or else the class may have written the record
                        return _described(change, self._is_table, omits_defaults)
        return None

    def _unreadable(self, record: Record) -> str | None:
        problem = self._own_problem(record)
        if problem is None or self._is_first:
            return problem
        for writer in self._writers:
            with suppress(*UNDECODABLE):
                self._plain(getattr(record, self.name))
                # A stray record either does not fit the earlier class, or is readable in that class's own spelling.
                has_cells = self.name == "value" and HEADER in dict(record.headers)
                data = writer[has_cells].fit(getattr(record, self.name), record.headers).data
                if self._own_problem(replace(record, headers=(), **{self.name: data})):
                    return problem
        return None

    def _own_problem(self, record: Record) -> str | None:
        if (data := getattr(record, self.name)) is None:
            return None
        advice = "Let the class accept the old values, and give a new field a default"
        backfill = _BACKFILL if self._is_table and self.name == "value" else ""
        if self.name == "key" and self._is_first:
            advice = f"Declare the format that the keys have, key={_key_format(data)!r}"
        try:
            read = self._decode(record)
        except DeserializationError as error:
            reason = " ".join(str(error.__cause__ or error).split())
            if backfill and any(own.forbids_extra for own in self._types):
                backfill += _REMOVAL
            return f"cannot be read: {reason:.400}. {advice}{backfill}"
        if self._is_row_key and self._is_first:
            with suppress(TypeError, ValueError, StreamlogError):
                if (written := (self._codec.serialize_key or self._codec.serialize)(read)) != data:
                    return f"is {data!r:.80}, but would now be written as {written!r:.80}, which is another row. {advice}"
        if self._may_vary and (names := self._varying(data, read, lambda: self._decode(record))):
            return (
                f"lacks {', '.join(map(repr, names))}, whose default factory would give another value at each read, "
                "and none in SQL. Give the field a constant default, such as None, and set its value when you create "
                f"a record. A constant default is stored with the topic, so it must not be a secret{backfill}"
            )
        return None

    def _varying(self, data: bytes, read: Any, read_again: Callable[[], Any]) -> list[str]:
        """Return the fields that a record lacks, if their default factories give results that vary."""
        with suppress(*UNDECODABLE, TypeError):
            fields = varying_fields(self._plain(data), self._types)
            if not fields or frozenset(fields) in self._harmless:
                return []
            written = self._codec.serialize(read)
            never_stored = varying_fields(self._plain(written), self._types)
            again, has_read = observed_call(read_again)
            # The decoder calls a built-in factory such as `date.today` from C, where it cannot be observed.
            has_read |= any(map(self._has_external_default, fields.values()))
            names = sorted(fields.keys() - never_stored.keys())
            if names and (has_read or self._codec.serialize(again) != written):
                return names
            self._harmless.add(frozenset(fields))
        return []

    def _has_external_default(self, field: AcceptedField) -> bool:
        return field.default_is_external or any(
            own.kind == "date" for own in alternatives(field.type, self._types)
        )


def _kafka_groups(cluster: ClusterClients, topic: str) -> Iterator[TableReader]:
    """Yield the groups that have committed an offset in a topic."""
    kinds = {own.group: own.kind for own in components(cluster).values()}
    for name in cluster.groups:
        committed = cluster.consumer_group(name).offsets()
        if offsets := {tp.partition: offset for tp, offset in committed.items() if tp.topic == topic}:
            yield TableReader(kinds.get(name, "group"), name, name, offsets)


def _described(change: ChangedReading, is_table: bool, omits_defaults: bool) -> str:
    """Describe a record that the new class would read differently, and the steps that avoid it."""
    old, new = repr(change.path + change.old.name), repr(change.path + change.new.name)
    if not change.is_rename:
        problem = f"lacks {new}, whose default has changed from {change.old.default!r:.80} to {change.new.default!r:.80}"
        steps = "Declare the class with the old default, call update_all(lambda key, row: row), and then change it"
        if omits_defaults:
            steps = f"The class omits defaults, so turn that off first. {steps}"
    elif old == new:
        problem = f"has {new} under an alias that the class no longer reads"
        steps = "Declare the class with the alias, call update_all(lambda key, row: row), and then remove it"
    else:
        problem = f"has a value for {old}, which the class has lost, and none for its new field {new}"
        steps = (
            f"If that is a rename, add {new} and keep {old}, copy the values with update_all, and remove {old} in a "
            "later declaration. Otherwise, make the two changes in two declarations"
        )
    if not is_table:
        kept = "name" if change.is_rename else "default"
        steps = f"Keep the old {kept}, or use a new topic. replace=True changes the old records too"
    return f"{problem}. {steps}"


def _may_be_text(record: Record) -> bool:
    """Return whether a key may have been written as a `str`. Any text is valid, so only all keys together prove more."""
    is_row = is_change(record.headers) and record.key[:2] == b'{"'
    return not is_row and spelling_of(record.key) not in ("text in quotes", "binary")


def _key_format(key: bytes) -> str:
    """Return the name of the format that a stored key seems to have."""
    spelling = spelling_of(key)
    if spelling in ("text in quotes", "compact JSON with sorted fields"):
        return "json"
    if len(key) == 8 and key[0] in b"\0\xff":
        return "int64"
    if spelling in (None, "binary"):
        with suppress(msgspec.DecodeError):
            msgspec.msgpack.decode(key)
            return "msgpack"
    return "str" if spelling == "text" else "bytes"


def sample_keys(cluster: ClusterClients, topic: str) -> list[bytes]:
    """Return the keys that the check of a first declaration would see."""
    try:
        return [record.key for record in _sample(cluster, topic) if record.key]
    except StreamlogError:  # that check logs it
        return []


def _sample(cluster: ClusterClients, topic: str) -> list[Record]:
    """Return records from both ends of the partitions, except dead letters."""
    if any(partition.leader is None for partition in cluster.topic(topic)):  # a read would wait for one
        return []
    # The follower would wait for a partition whose end is unknown, which a sample does not need.
    spans = stable_ranges(backend_of(cluster).topic_views(topic)[1])
    # At least two offsets at each end, because the last may be that of a transaction's marker.
    filled = [(number, span) for number, span in spans.items() if span][: SAMPLE_RECORDS // 4]
    count = SAMPLE_RECORDS // 2 // max(len(filled), 1)
    with closing(LogFollower(cluster, topic)) as follower:
        oldest = follower.read({number: span[:count] for number, span in filled})
        newest = follower.read({number: span[count:][-count:] for number, span in filled})
        return _ordinary_records(chain(oldest, newest))


def _ordinary_records(parts: Iterable[Columns]) -> list[Record]:
    """Return the records that are not dead letters, until their values exceed the size of a sample."""
    records: list[Record] = []
    size = 0
    for part in parts:
        records += filter(_is_ordinary, records_in(part))
        size += sum(len(value or b"") for value in part.values or ())
        if size > SAMPLE_BYTES:
            break
    return records


def _is_ordinary(record: Record) -> bool:
    """Return whether a record is neither a dead letter nor the mark of a truncated table."""
    headers = record.headers
    return not is_truncation(headers) and not any(ERROR_HEADER.match(name) for name, _ in headers)
