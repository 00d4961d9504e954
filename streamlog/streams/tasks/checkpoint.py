"""Checkpoints: local snapshots of stores, so that a restart reads only the end of each changelog.

    log           =================|------->        the application's state store, in one write:
                  covered by the   read at            name, partition, 0   Head: which log, up to which offset
                  checkpoint       the restart        name, partition, n   1,000 entries of one window or store

A checkpoint holds only committed state. One is written when the log has grown by as many records as the store
has entries, and at the end of a run. Checkpoints are a cache: without one a start only takes longer, so a
failure to write one is not an error.

The checkpoint of a clean stop refers to the store's old windows instead of copying them (see `archive_files.py`), so
neither the stop nor the next start depends on their number. It can be loaded once.

Invariants:
 1. A checkpoint is used only for the log that it was made from, identified by the topic ID, and only if the log
    reaches its offset.
 2. A checkpoint is not used if its log may have lost the tombstones of keys that it still contains.
"""

from functools import partial
from itertools import repeat
from typing import Any, Final
lazy from collections.abc import Iterator, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.services.internals import runtime_of
from streamlog.client.services.record_sizes import size_limit
from streamlog.errors import (
    ClusterLockedError,
    ConfigError,
    SerializationError,
    StorageError,
    StreamlogError,
    UnsupportedOperationError,
)
from streamlog.record import TopicPartition
from streamlog.runtime import WARNING, Logger
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.tasks.archive_files import ArchiveFile, application_file, temporary_file
from streamlog.streams.tasks.large_values import LargeValues
from streamlog.streams.tasks.store import SavedArchive, Store
from streamlog.streams.tasks.stream_time import UNLIMITED, StreamTime, trusted_times
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.state_store import StateStore
lazy from streamlog.columns import Columns
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.rows.formats import Bytes
lazy from streamlog.streams.rows.topology import StoreSpec

BLOCK_RECORDS: Final = 1_000
LEAST_RECORDS: Final = 1_000
"""A shorter log gets no checkpoint, because it is read just as quickly."""
TRIMS_PER_RETENTION: Final = 8
"""The changelog of a windowed store is trimmed about this many times per retention period."""
RENEWED_MS: Final = 6 * 3_600_000
"""A checkpoint is rewritten at this age even if nothing has changed, because on Kafka an old one is not used."""
PROCESSES_MAX: Final = 64


class CheckpointHeader(msgspec.Struct, frozen=True, array_like=True):
    """The description of a checkpoint."""

    topic_id: str
    format: str
    next_offset: int
    """The offset of the first record that the checkpoint does not cover."""
    now_ms: int
    """The highest timestamp that the store had seen."""
    ages: list[tuple[int, int]]
    """See `LoggedStore.ages`."""
    blocks: int
    made_ms: int
    """The wall-clock time, which is also what the retention of tombstones is measured in."""
    fragments: dict[bytes, list[bytes]] = {}
    """See `LargeValues.live`."""
    future_ms: int = -1
    """See `StreamTime.future_ms`."""
    archives: list[SavedArchive] = []
    """The old windows that the blocks leave out."""
    token: int = 0
    """The token with which those were sealed."""


_encode: Final = msgspec.msgpack.Encoder().encode
_head: Final = msgspec.msgpack.Decoder(CheckpointHeader).decode
_block: Final = msgspec.msgpack.Decoder(ChangelogRecords).decode


class LoggedStore:
    """A task's store and its position in its log, which is a changelog or a table's source topic."""

    __slots__ = (
        *("spec", "store", "place", "large_values", "seed", "wall_ms", "ahead_ms"),
        *("next_offset", "until_offset", "grown", "ages", "time_ms", "made_ms", "_last", "_expired_offset"),
    )

    def __init__(self, spec: StoreSpec, store: Any, place: TopicPartition) -> None:
        self.spec, self.store, self.place = spec, store, place
        self.large_values = LargeValues()
        self.seed: list[ChangelogRecords] = []
        """The rows of a table that were loaded from its topic, and that its new changelog lacks."""
        self.wall_ms, self.ahead_ms = UNLIMITED, 0
        """The limits for the timestamps that advance stream time while the store is restored."""
        self.next_offset = 0
        self.until_offset = 0
        """The end of the log when the store was last restored."""
        self.grown = 0
        """The number of records appended to the log since the last checkpoint."""
        self.ages: list[tuple[int, int]] = []
        """For a log that is trimmed: offsets, each with the highest timestamp before it."""
        self.time_ms = -1
        """The highest timestamp in the log."""
        self.made_ms = 0
        """The wall-clock time of the last checkpoint."""
        self._last: Any = None
        self._expired_offset = 0

    def __repr__(self) -> str:
        return f"<Fold of {self.place} up to {self.next_offset}>"

    def changes(self, cluster: Cluster) -> list[ChangelogRecords]:
        """Return the records to write to the changelog for the current batch. Call this once per batch."""
        changes: list[ChangelogRecords] = self.store.changes()
        if self.seed:
            changes, self.seed = [*self.seed, *changes], []
        if self.spec.format.is_small:
            return changes
        limit = partial(_message_bytes_max, cluster, self.place.topic)
        return [self.large_values.split(change, limit) for change in changes]

    def restore(self, columns: Columns) -> None:
        """Apply the next records of the changelog to the store."""
        keys, values, timestamps = self.large_values.join(
            columns.keys or [], columns.values or [], columns.timestamps or []
        )
        if keys:
            self.apply(keys, values, timestamps)

    def apply(self, keys: Bytes, values: Bytes, timestamps: list[int]) -> None:
        """Apply one or more entries whose fragments have been joined."""
        store = self.store
        if max(timestamps) - self.ahead_ms <= self.wall_ms or not isinstance(store, StreamTime):
            self.store.restore(keys, values, timestamps)
            return
        with store.capped(
            max(trusted_times(timestamps, repeat(self.wall_ms), store.newest_ms, self.ahead_ms))
        ):
            self.store.restore(keys, values, timestamps)

    def is_at_end(self, offset: int, end_offset: int, exactly_once: bool) -> bool:
        """Return whether the log has no committed record from `offset`, a value of `next_offset`, to its end.

        The task's own commit marker may follow its last record. A transaction of another process takes at
        least two offsets: one for a record and one for its marker.
        """
        markers = 1 if exactly_once and self.spec.source_topic is None else 0
        return 0 <= end_offset - offset <= markers

    def resume(self, head: CheckpointHeader) -> None:
        """Continue from a checkpoint whose entries the store has."""
        self.store.pass_time(head.now_ms)
        self.store.future_ms = head.future_ms
        self.ages, self.time_ms, self.made_ms = head.ages, max(head.now_ms, head.future_ms), head.made_ms
        self.large_values.live = head.fragments

    def wrote(self, futures: Any) -> None:
        """Account for records that were sent to the changelog in the current transaction."""
        self._last = futures[-1]
        self.grown += len(futures)

    def note_age(self, offset: int, time_ms: int) -> None:
        """Record that the log's highest timestamp may be `time_ms` from this offset on."""
        keep_ms = None if self.spec.is_lasting else self.spec.keep_ms
        if time_ms > self.time_ms:
            noted_ms = self.ages[-1][1] if self.ages else -1
            if keep_ms is not None and self.time_ms - noted_ms > keep_ms // TRIMS_PER_RETENTION:
                self.ages.append((offset, self.time_ms))
            self.time_ms = time_ms

    def expired_offset(self) -> int:
        """Return an offset before which all records have expired."""
        while self.ages and self.ages[0][1] < self.store.now_ms - (self.spec.keep_ms or 0):
            self._expired_offset, _ = self.ages.pop(0)
        return self._expired_offset

    def commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Advance after a transaction that has committed these input offsets."""
        if self._last is not None:
            self.note_age(
                self.next_offset, max(self.store.newest_ms, self.store.now_ms, self.store.future_ms)
            )
            self.next_offset, self._last = self._last.result().offset + 1, None
        elif self.place in offsets:
            self.grown += offsets[self.place] - self.next_offset
            self.next_offset = offsets[self.place]


def is_long(records: int) -> bool:
    """Return whether reading this many records of a log is worth avoiding."""
    return records >= LEAST_RECORDS


def _message_bytes_max(cluster: Cluster, topic: str) -> int:
    return size_limit(cluster, topic) or 1 << 20


class Checkpoints:
    """The checkpoints of one application. Their state store is opened when it is first needed."""

    def __init__(self, program: Program, cluster: Cluster, is_off: bool = False) -> None:
        self._program, self._cluster = program, cluster
        self._clock = runtime_of(cluster).clock
        self._opened: StateStore | None = None
        self._number = 0
        """The number of the state store, which each process of the application has of its own."""
        self._archive_file: ArchiveFile | None = None
        self._is_off = is_off

    def archive_file(self) -> ArchiveFile:
        """Return the file for the old windows of this run's stores."""
        if self._archive_file is None:
            name, state_dir = self._program.name, self._program.options.state_dir
            if self._open() is None:
                self._archive_file = temporary_file(self._cluster, state_dir)
            else:
                self._archive_file = application_file(self._cluster, name, self._number, state_dir)
        return self._archive_file

    def load(self, fold: LoggedStore, first_offset: int, end_offset: int) -> int:
        """Fill a store from its checkpoint, if there is one, and return the offset to read its log from."""
        opened = self._open() if is_long(end_offset - first_offset) else None
        if opened is None:
            return first_offset
        prefix = _prefix(fold)
        found = opened.get(prefix + _number(0))
        head = None if found is None else _head(found)
        if head is None or not self._is_of_log(head, fold, end_offset):
            return first_offset
        if self._may_lack_tombstones(head, fold, first_offset, end_offset):
            return first_offset
        if head.archives and not self._adopt_archives(fold.store, head):
            return first_offset
        for _, block in opened.items(prefix + _number(1), prefix + _number(head.blocks + 1)):
            keys, values, timestamps, start_ms = _block(block)
            if start_ms is not None:
                fold.store.archive_before(head.now_ms)
                fold.store.restore_window(start_ms, keys, values, timestamps)
            elif (
                isinstance(timestamps, int)
                and getattr(fold.store, "has_timestamps", False)
                and not fold.store
            ):
                return first_offset  # it was made before a join needed the time of each row
            else:
                times = [timestamps] * len(keys) if isinstance(timestamps, int) else timestamps
                fold.apply(keys, values, times)
        fold.resume(head)
        if head.archives:
            opened.delete_range(prefix, prefix + _number(head.blocks + 1))
            fold.made_ms = 0  # there is no checkpoint to renew
        return head.next_offset

    def _adopt_archives(self, store: Store, head: CheckpointHeader) -> bool:
        """Give a store the old windows of its checkpoint. Return False if they have changed or are unavailable."""
        numbers = [archive.number for archive in head.archives]
        leases = self.archive_file().unseal(head.token, numbers) if store.has_archive else None
        for archive, lease in zip(head.archives, leases or (), strict=False):
            store.adopt_archive(archive, lease)
        return leases is not None

    def _is_of_log(self, head: CheckpointHeader, fold: LoggedStore, end_offset: int) -> bool:
        return (
            head.topic_id == self._topic_id(fold)
            and head.format == _format(fold, head.archives)
            and head.next_offset <= end_offset
        )

    def _may_lack_tombstones(
        self, head: CheckpointHeader, fold: LoggedStore, first_offset: int, end_offset: int
    ) -> bool:
        if head.next_offset < first_offset:
            return True  # retention removes tombstones too
        unread = fold.place.partition, range(head.next_offset, end_offset)
        return LogFollower(self._cluster, fold.place.topic).may_lack_tombstones([unread], head.made_ms)

    def finish(self, folds: Sequence[LoggedStore]) -> None:
        """Save the stores at a clean stop."""
        file = self._archive_file
        if file is None or file.location is None:
            for fold in folds:
                self.save(fold)
            return
        token = runtime_of(self._cluster).random.getrandbits(63)
        numbers: list[int] = []
        for fold in folds:
            is_worth_it = isinstance(fold.store, Store) and is_long(fold.next_offset)
            if archives := fold.store.saved_archives(file) if is_worth_it else []:
                self._write(fold, archives, token)
                numbers += (archive.number for archive in archives)
            else:
                self.save(fold)
        try:
            file.seal(token, numbers)
        except StorageError as error:
            self._give_up(error)

    def keep_up(self, fold: LoggedStore) -> None:
        """Write a checkpoint if the log has grown by the size of the store, or if the last one is old."""
        has_grown = is_long(fold.grown) and fold.grown >= len(fold.store)
        if has_grown or self._is_old(fold):
            self.save(fold)

    def save(self, fold: LoggedStore) -> None:
        """Write a checkpoint, unless the last one is almost up to date or it would only copy the log."""
        if getattr(fold.store, "needs_checkpoints", True) and (is_long(fold.grown) or self._is_old(fold)):
            self._write(fold, [], 0)

    def _write(self, fold: LoggedStore, archives: list[SavedArchive], token: int) -> None:
        if (opened := self._open()) is None:
            return
        fold.grown, fold.made_ms = 0, self._clock.wall_ms()
        prefix = _prefix(fold)
        try:
            before = opened.get(prefix + _number(0))
            old_blocks = 0 if before is None else _head(before).blocks
            stale = [prefix + _number(number) for number in range(1, old_blocks + 1)]
            opened.write(self._records(fold, prefix, archives, token), stale)
        except (StorageError, SerializationError) as error:  # a table's rows need not be storable
            self._give_up(error)

    def clear(self) -> None:
        """Delete all checkpoints."""
        opened = self._open()
        if opened is not None:
            opened.clear()

    def close(self) -> None:
        opened, self._opened, self._archive_file = self._opened, None, None
        if opened is not None:
            opened.close()

    def _records(
        self, fold: LoggedStore, prefix: bytes, archives: list[SavedArchive], token: int
    ) -> Iterator[tuple[bytes, bytes]]:
        number, store = 0, fold.store
        changes = (
            store.records(BLOCK_RECORDS, with_archive=False) if archives else store.records(BLOCK_RECORDS)
        )
        for number, change in enumerate(changes, 1):
            yield prefix + _number(number), _encode(change)
        head = replace(
            self._header(fold, number), format=_format(fold, archives), archives=archives, token=token
        )
        yield prefix + _number(0), _encode(head)

    def _header(self, fold: LoggedStore, blocks: int) -> CheckpointHeader:
        return CheckpointHeader(
            self._topic_id(fold),
            fold.spec.format.name,
            fold.next_offset,
            fold.store.newest_ms,
            fold.ages,
            blocks,
            self._clock.wall_ms(),
            fold.large_values.live,
            fold.store.future_ms,
        )

    def _is_old(self, fold: LoggedStore) -> bool:
        return 0 < fold.made_ms < self._clock.wall_ms() - RENEWED_MS

    def _topic_id(self, fold: LoggedStore) -> str:
        return self._cluster.topic(fold.place.topic).topic_id

    def _open(self) -> StateStore | None:
        """Open the first state store that no other process of the application holds."""
        name = self._program.name
        for number in range(PROCESSES_MAX):
            if self._opened is not None or self._is_off:
                break
            try:
                self._opened = self._cluster.state_store(
                    f"{name}@{number}" if number else name, self._program.options.state_dir
                )
                self._number = number
            except ClusterLockedError as error:
                if number == PROCESSES_MAX - 1:
                    self._give_up(error)
            except ConfigError, UnsupportedOperationError:
                if self._program.options.state_dir is not None:
                    raise
                self._is_off = True  # the cluster has no local directory
            except StorageError as error:
                self._give_up(error)
        return self._opened

    def _give_up(self, error: StreamlogError) -> None:
        self._is_off = True
        Logger("streamlog.streams").log(
            WARNING,
            "application %r continues without checkpoints, so its next start reads whole changelogs: %s",
            self._program.name,
            error,
        )


def has_checkpoints(store: StateStore) -> bool:
    """Return whether a state store is one that an application has written checkpoints to."""
    key, value = next(store.items(), (b"", b""))
    try:
        return key.endswith(_number(0)) and _head(value) is not None
    except msgspec.DecodeError:
        return False


def _format(fold: LoggedStore, archives: list[SavedArchive]) -> str:
    """Return the `format` of a checkpoint. An earlier release must not take one without old windows for complete."""
    return fold.spec.format.name + (", sealed" if archives else "")


def _prefix(fold: LoggedStore) -> bytes:
    return b"%b\0%b" % (fold.spec.name.encode(), _number(fold.place.partition))


def _number(number: int) -> bytes:
    return number.to_bytes(4, "big")
