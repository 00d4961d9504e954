"""Read-your-writes consistency for transactions that were committed through this connection.

Kafka confirms a commit before it has written the transaction markers, whereas on an embedded cluster a
program can read its own commits immediately. To behave the same way, each commit is recorded here, and this
connection's lookups of partition offsets and group offsets wait until the brokers reflect it.

Invariant: no lookup waits longer than `VISIBILITY_WAIT_MS_MAX` after a commit.

Source: KIP-98 (the coordinator responds to EndTxn once PREPARE_COMMIT is replicated).
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final

from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.runtime.clock import Clock

VISIBILITY_WAIT_MS_MAX: Final = 5_000
ROWS_MAX: Final = 10_000
"""The number of a table's latest rows whose keys are kept for its next lookup, which waits if they are hidden."""
type WrittenRow = tuple[str, int, int, bytes]
"""A topic, partition, offset and key."""
_is_ignored: Final = ContextVar("streamlog.ignores_own_commits", default=False)


class OwnCommits:
    """The commits of one connection that may not be visible on the brokers yet."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends: dict[TopicPartition, tuple[int, int]] = {}
        self._groups: dict[str, tuple[dict[TopicPartition, int], int]] = {}
        self._rows: dict[str, deque[WrittenRow]] = {}
        self._older_rows: dict[str, dict[int, int]] = {}
        """For each table and partition, the last offset of the rows that were dropped from `_rows`."""

    def committed(
        self, ends: Mapping[TopicPartition, int], groups: Mapping[str, Mapping[TopicPartition, int]]
    ) -> None:
        """Record a committed transaction: its end offset in each partition, and its group offsets."""
        until_ms = self._clock.monotonic_ms() + VISIBILITY_WAIT_MS_MAX
        for tp, end in ends.items():
            self._ends[tp] = end, until_ms
        for group_id, offsets in groups.items():
            self._groups[group_id] = dict(offsets), until_ms

    def add_rows(self, rows: Iterable[WrittenRow]) -> None:
        """Record what a plain producer or a committed transaction has written to tables."""
        for row in rows:
            kept = self._rows.get(row[0]) or self._rows.setdefault(row[0], deque())
            kept.append(row)
            with suppress(IndexError):  # a lookup has just taken them
                if len(kept) > ROWS_MAX:
                    topic, number, offset, _ = kept.popleft()
                    older = self._older_rows.setdefault(topic, {})
                    older[number] = max(offset, older.get(number, offset))

    def take_rows(self, topic: str) -> Iterator[tuple[str, int, int, bytes | None]]:
        """Yield and remove the recorded rows of a table. Those without a key represent all that were dropped."""
        rows = self._rows.get(topic, deque())
        with suppress(IndexError):
            for _ in range(len(rows)):
                yield rows.popleft()
        older = self._older_rows.get(topic, {})
        for number in list(older):
            yield topic, number, older.pop(number), None

    @contextmanager
    def ignored(self) -> Iterator[None]:
        """Let the caller get offsets without waiting for the recorded commits."""
        token = _is_ignored.set(True)
        try:
            yield
        finally:
            _is_ignored.reset(token)

    def is_behind(self, tp: TopicPartition, last_stable_offset: int) -> bool:
        """Return whether a partition's last stable offset does not include a recorded commit yet."""
        if not self._ends or tp not in self._ends or _is_ignored.get():
            return False
        end, until_ms = self._ends[tp]
        if last_stable_offset < end and self._clock.monotonic_ms() < until_ms:
            return True
        del self._ends[tp]
        return False

    def lacks(self, group_id: str, found: Mapping[TopicPartition, OffsetAndMetadata]) -> bool:
        """Return whether a group's committed offsets do not include a recorded commit yet."""
        if group_id not in self._groups:
            return False
        expected, until_ms = self._groups[group_id]
        is_missing = any(tp not in found or found[tp].offset < offset for tp, offset in expected.items())
        if is_missing and self._clock.monotonic_ms() < until_ms:
            return True
        self.forget(group_id)
        return False

    def forget(self, group_id: str) -> None:
        """Stop waiting for a group's offsets, for example because they are being set explicitly."""
        self._groups.pop(group_id, None)
