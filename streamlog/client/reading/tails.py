"""Keep the newest records of a topic, so that a repeated `read(last=N)` need not search every partition.

The newest N records of a topic are among the old ones and those that it has gained, provided that it still has all
the old ones. Retention and compaction can remove any of them, the latter without moving an offset. So a partition
that has changed in any way is read again from its first record in the tail.
"""

from typing import Final, NamedTuple
lazy from collections.abc import Callable, Sequence

from streamlog.client.reading.pages import position_of
from streamlog.client.reading.record_decoder import records_in
from streamlog.client.reading.stale_copies import LogPosition, may_have_diverged
lazy from streamlog.client.reading.log_follower import LogFollower, Span
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.columns import Columns
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record

RECORDS_MAX: Final = 200
BYTES_MAX: Final = 1 << 20
"""The limits of a tail."""
OFFSETS_MAX: Final = 1_000
"""The number of offsets that an update reads. After more writes, a search is faster."""


class Newest(NamedTuple):
    """The newest `size` records, or all, that a topic had at some offsets. They are not decoded, and oldest first."""

    topic_id: str
    views: "Sequence[ReplicaState]"
    size: int
    records: "list[Record]"


class Tail:
    """The newest records of one topic in a directory. Thread-safe, because they are replaced as a whole."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._newest: Newest | None = None

    def close(self) -> None:
        """Free the records."""
        self._newest = None

    def keep(self, newest: Newest) -> bool:
        """Keep some records, and return True, unless they are too large or compaction has moved the read's end."""
        records = newest.records
        is_kept = sum(map(_size_of, records)) <= BYTES_MAX and all(
            record.offset < newest.views[record.partition].last_stable_offset for record in records
        )
        self._newest = newest if is_kept else None
        return is_kept

    def records(
        self,
        follower: LogFollower,
        topic_id: str,
        views: Sequence[ReplicaState],
        count: int,
        is_plain: Callable[[Columns], bool],
    ) -> list[Record] | None:
        """Return the newest `count` records at some offsets, or None if they must be searched for.

        `is_plain` returns whether all records of a part count, as resent copies may not.
        """
        old = self._newest
        if old is None or old.topic_id != topic_id or old.size < count:
            return None
        if old.views == views:
            return old.records[-count:]
        if (spans := _changed_spans(old, views)) is None:
            return None
        changed = {number for number, _ in spans}
        records = [record for record in old.records if record.partition not in changed]
        for part in follower.read_whole(spans, views):
            if not is_plain(part):
                return None
            records += records_in(part)
        if not set(map(position_of, records)).issuperset(map(position_of, old.records)):
            return None
        records = sorted(records, key=position_of)[-old.size :]
        return records[-count:] if self.keep(Newest(topic_id, views, old.size, records)) else None


def _changed_spans(old: Newest, views: Sequence[ReplicaState]) -> list[Span] | None:
    """Return the offsets to read again, or None if they are too many or a log may have been rewritten."""
    if len(views) != len(old.views):
        return None
    spans = []
    for number, (before, now) in enumerate(zip(old.views, views, strict=True)):
        if before != now:
            if may_have_diverged(_end_of(old.topic_id, before), _end_of(old.topic_id, now)):
                return None
            offsets = [record.offset for record in old.records if record.partition == number]
            first = min(offsets, default=before.last_stable_offset)
            spans.append((number, range(first, now.last_stable_offset)))
    return spans if sum(len(offsets) for _, offsets in spans) <= OFFSETS_MAX else None


def _end_of(topic_id: str, view: ReplicaState) -> LogPosition:
    return LogPosition(topic_id, view.leader_epoch, view.last_stable_offset)


def _size_of(record: Record) -> int:
    size_bytes = len(record.key or b"") + len(record.value or b"")
    for name, value in record.headers:
        size_bytes += len(name) + len(value or b"")
    return size_bytes
