"""Rewrite an application's changelogs outside its tasks, for edits, rebuilds and upgrades.

Processes that start together use the same transactional ID. Only one of them therefore succeeds, and the others find
that nothing is left to do.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from streamlog.client.services.internals import internal_producer, runtime_of
from streamlog.client.services.record_sizes import any_size, size_limit
from streamlog.errors import ProducerFencedError
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.tasks.large_values import FRAGMENT_BYTES_MAX, LargeValues
from streamlog.streams.tasks.progress import TimeProgress, decode_progress
from streamlog.streams.tasks.restoration import await_end
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.streams.rows.formats import Bytes

TIMEOUT_MS: Final = 900_000
"""The longest transaction that brokers allow by default."""
RETRY_MS: Final = 200

type Entries = dict[bytes, tuple[bytes | None, int]]
"""The latest value and timestamp of each key in a partition of a compacted topic. None deletes a key."""
type Commits = dict[TopicPartition, OffsetAndMetadata]
type IsWanted = Callable[[bytes, bytes], bool]


@contextmanager
def upgrading(cluster: Cluster, application: str) -> Iterator[tuple[Producer, Commits]]:
    """Open a transaction that fences other upgrades. Yield its producer, and a dict for the offsets to commit."""
    options = {"transaction_timeout_ms": TIMEOUT_MS, **any_size(cluster)}
    with (
        cluster.consumer(group_id=application, enable_auto_commit=False) as consumer,
        internal_producer(cluster, transactional_id=f"{application}-upgrade", **options) as producer,
        producer.transaction() as transaction,
    ):
        offsets: Commits = {}
        yield producer, offsets
        if offsets:
            transaction.commit_offsets(consumer, offsets)


def rewrite_once(
    cluster: Cluster,
    application: str,
    is_needed: Callable[[], bool],
    write: Callable[[Producer, Commits], None],
) -> bool:
    """Call `write` in a transaction until a read shows that it is no longer needed. Return whether it committed."""
    wait_ms, has_written = RETRY_MS, False
    while is_needed():
        try:
            with upgrading(cluster, application) as (producer, offsets):
                # Another process may have done it, and continued, before this one could fence it.
                if is_needed():
                    write(producer, offsets)
                    has_written = True
        except ProducerFencedError:
            has_written = False
            runtime_of(cluster).waiter().wait(wait_ms := 2 * wait_ms)
    return has_written


class Changelog:
    """A compacted topic whose large values are in fragments."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster, self._topic = cluster, topic
        self._fragments: dict[int, LargeValues] = defaultdict(LargeValues)

    def read(self, is_wanted: IsWanted | None = None, *, waits: bool = True) -> dict[int, Entries]:
        """Return the entries of each partition that has had records.

        Args:
            is_wanted: Selects entries by their key and value.
            waits: Whether to wait for open transactions, including the caller's own. So read before appending.
        """
        for partition in self._cluster.topic(self._topic) if waits else ():
            await_end(self._cluster, partition.topic_partition)
        partitions: dict[int, Entries] = {}
        for part in read_committed(self._cluster, self._topic, {}, ("key", "value", "timestamp")):
            columns = self._fragments[part.partition].join(
                part.keys or [], part.values or [], part.timestamps or []
            )
            keep_latest(partitions.setdefault(part.partition, {}), *columns, is_wanted)
        return partitions

    def append(self, producer: Producer, partition: int, entries: Entries) -> None:
        """Write entries to a partition, and delete the fragments of their old values that `read` has found."""
        if entries:
            keys, values, times, _ = self._fragments[partition].split(
                as_records(entries), lambda: size_limit(self._cluster, self._topic) or 2 * FRAGMENT_BYTES_MAX
            )
            producer.send_columns(self._topic, values, keys, timestamps=times, partition=partition)


def keep_latest(
    entries: Entries, keys: Bytes, values: Bytes, timestamps: Sequence[int], is_wanted: IsWanted | None
) -> None:
    """Apply records to entries, which stay in the order of their last change."""
    for key, value, timestamp in zip(keys, values, timestamps, strict=True):
        entries.pop(key := key or b"", None)
        if value is not None and (is_wanted is None or is_wanted(key, value)):
            entries[key] = value, timestamp


def as_records(entries: Entries) -> ChangelogRecords:
    """Return one or more entries as columns."""
    values, timestamps = map(list, zip(*entries.values(), strict=True))
    return ChangelogRecords([*entries], values, timestamps)


def skip_to(
    offsets: Commits, committed: Mapping[TopicPartition, OffsetAndMetadata], tp: TopicPartition, end: int
) -> None:
    """Put an offset of a repartition topic into `offsets`, with the stream times that were committed there."""
    before = offsets.get(tp) or committed.get(tp)
    clocks = {} if before is None else decode_progress(before.metadata, False).clocks
    offsets[tp] = OffsetAndMetadata(end, TimeProgress(clocks=clocks).encode() if clocks else "")
