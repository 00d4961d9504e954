"""The records and the position of `Topic.read(follow=True)`. The blocking and asyncio iterators do the waiting.

    read the log --> subscribe to `NewRecords` --> read the log again --> take what arrives --too slow--+
         ^----------------------------------------------------------------------------------------------+

Invariants:
 1. Each partition's records enter `unread` once, in the order of their offsets. Earlier offsets are skipped, so the
    log may be read at any time.
 2. The cursor is before every record in `unread`, and after every other record before `_scanned`.
 3. Records that were written after partitions were added wait for all earlier ones; see `reading/growths.py`.
 4. A round pauses only before it adds records. So when the last of `unread` is taken, the cursor has already passed
    what follows it, such as a transaction's marker, whether the caller iterates or polls.
"""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from typing import Any, Final

from streamlog.client.cluster_core import check_open, component_of, is_remote, runtime_of
from streamlog.client.reading.cursors import Cursor, check_gap, check_retained, check_tombstones
from streamlog.client.reading.growths import Ends, first_after, growths_of, is_decided, stages
from streamlog.client.reading.log_follower import LogFollower, has_gap
from streamlog.client.reading.new_records import NewRecords, Subscription
from streamlog.client.services.staleness import stale_topic_error
from streamlog.client.services.timelines import Timelines
from streamlog.errors import ClosedError, DeserializationError
from streamlog.errors.kept_errors import fresh_copy
from streamlog.record import Record
lazy from streamlog.client.topics.topic_reading import Batch, TopicReading
lazy from streamlog.columns import Columns
lazy from streamlog.core.replica.replica import ReplicaState

POLL_RECORDS_MAX: Final = 1_000
IDLE_TIME_MS: Final = 60_000
"""The interval at which the time in an idle feed's cursor advances on Kafka."""
type Item = Record[Any, Any] | DeserializationError


class Feed:
    """One feed. Only `cursor`, `stop` and `close` may be called during `fill`."""

    def __init__(self, reading: TopicReading, wake: Callable[[], object]) -> None:
        """Fix the start. `wake` is called from any thread when `fill` may find records, or the feed has ended."""
        self._reading = reading
        self._cluster = cluster = reading.cluster
        self._clock = runtime_of(cluster).clock
        self._is_remote = is_remote(cluster)
        self._new_records = component_of(cluster, NewRecords)
        self._subscription = Subscription(*reading.wanted_key(), wake)
        self._round: Generator[None] | None = None
        self.policy = reading.policy
        self.is_ended = False
        self.unread: deque[Item] = deque()
        """The records that are ready, and the errors of those that cannot be decoded."""
        self._unread_offsets: dict[int, deque[int]] = defaultdict(deque)
        self._time_ms = reading.after.time_ms if reading.after and self._is_remote else self._now_ms()
        """The time of the cursor once `unread` is empty."""
        self._unread_time_ms = self._time_ms
        self._topic_id = reading.fix_start()[0]
        self._harmless_ends = reading.harmless_ends()
        self._may_have_rows = reading.skips_start
        self._scanned, newest = reading.start_of_feed()
        self._timeline = next(reversed(Timelines(cluster).ids), None)
        self._add(_in_offset_order(newest, growths_of(cluster, reading.topic)))

    @property
    def cursor(self) -> str:
        time_ms, offsets = self._time_ms, list(self._scanned)  # first, since `fill` advances them last
        for number, unread in list(self._unread_offsets.items()):
            if unread:
                offsets += [0] * (number + 1 - len(offsets))
                offsets[number], time_ms = unread[0], self._unread_time_ms
        harmless_ends = {
            number: end
            for number, offset in enumerate(offsets)
            if 0 < offset < (end := self._harmless_ends.get(number, 0))
        }
        return Cursor(offsets, time_ms, self._timeline, harmless_ends).text(self._topic_id)

    def take(self) -> Any:
        """Remove the first of `unread`, which moves the cursor past it."""
        item: Any = self.unread.popleft()
        self._unread_offsets[item.partition].popleft()
        return item

    def take_records(self) -> list[Record[Any, Any]]:
        """Take the records that precede the first error, up to the limit of a poll."""
        records: list[Record[Any, Any]] = []
        while self.unread and isinstance(self.unread[0], Record) and len(records) < POLL_RECORDS_MAX:
            records.append(self.take())
        return records

    def fill(self, is_poll: bool = False, is_last: bool = False) -> None:
        """Add records to `unread`, without waiting for new ones. An exception ends the feed.

        A poll collects all that are ready. The log is read too, because the subscription lags behind a write. On
        Kafka that takes a request, so it is done only at a poll's last attempt.
        """
        count = POLL_RECORDS_MAX if is_poll else 1
        reads_log = is_last or not self._is_remote
        try:
            self._collect(count, reads_log)
        except ClosedError:
            self.stop()
        except BaseException:
            self.close()
            raise
        finally:
            if self.is_ended:
                self.close()

    def _collect(self, count: int, reads_log: bool) -> None:
        """Finish the current round and at most one more, until `count` records are unread."""
        has_begun = False
        while len(self.unread) < count and not self.is_ended:
            if self._round is None:
                if has_begun:
                    break
                self._round, has_begun = self._next_round(reads_log), True
            if next(self._round, self) is self:
                self._round = None

    def stop(self) -> None:
        """End the feed without blocking."""
        self.is_ended = True
        self._new_records.remove(self._subscription)
        self._subscription.wake()

    def close(self) -> None:
        """End the feed, and close its consumers."""
        self.is_ended = True
        self._new_records.remove(self._subscription, waits=True)
        self._subscription.wake()
        if (unfinished := self._round) is not None:
            with suppress(ValueError):  # another thread is in `fill`, and closes it
                unfinished.close()

    def _next_round(self, reads_log: bool) -> Generator[None]:
        """Add what has become ready, and pause before each batch."""
        check_open(self._cluster)
        subscription = self._subscription
        if subscription.reader is not None:
            parts, ends, removed_ends = self._new_records.take(subscription)
            now_ms = self._now_ms()
            if self._is_before(removed_ends.items()):
                # The subscription has missed a tombstone, which may or may not matter to this feed.
                reads_log = True
            elif self._is_before_growth():
                reads_log = True  # the parts arrive in any order, and the log has them too
            else:
                yield from self._add_parts(parts)
                self._pass(ends.items())
                self._pass_time(now_ms)
        elif subscription.error is not None:
            raise fresh_copy(subscription.error)
        else:
            yield from self._read_log(is_resumed=True)
            self._new_records.add(subscription, self._reading.topic, self._topic_id, self._scanned)
            reads_log = True  # the other feeds may be ahead
        if reads_log:
            yield from self._read_log(is_resumed=False)

    def _now_ms(self) -> int:
        """Return the time for a cursor. A directory needs none, since it records the tombstones that it removes."""
        return self._clock.wall_ms() if self._is_remote else 0

    def _is_before(self, ends: Iterable[tuple[int, int]]) -> bool:
        scanned = self._scanned
        return any(end > (scanned[number] if number < len(scanned) else 0) for number, end in ends)

    def _is_before_growth(self) -> bool:
        growths = growths_of(self._cluster, self._reading.topic)
        return bool(growths) and self._is_before(enumerate(growths[-1]))

    def _read_log(self, is_resumed: bool) -> Iterator[None]:
        now_ms = self._now_ms()
        with closing(LogFollower(self._cluster, self._reading.topic)) as follower:
            yield from self._read_with(follower, is_resumed, now_ms)

    def _read_with(self, follower: LogFollower, is_resumed: bool, now_ms: int) -> Iterator[None]:
        views = self._checked_views(follower)
        if self._is_remote and is_resumed and self._may_have_rows:
            check_tombstones(self._cluster, self._reading.topic, Cursor(self._scanned, self._time_ms), views)
        self._may_have_rows = True
        ranges = {
            number: range(offset, view.last_stable_offset)
            for number, (offset, view) in enumerate(zip(self._scanned, views, strict=False))
            if offset < view.last_stable_offset
        }
        growths = growths_of(self._cluster, self._reading.topic)
        for ends in growths:
            if not is_decided(ends, views):
                ranges = stages(ranges, [ends])[0]
                self._new_records.wake_later(self._subscription)
                break
        if self._is_remote:  # one consumer fetches all partitions together
            yield from self._read_ranges(follower, ranges, views)
        else:
            for stage in stages(ranges, growths) if ranges else ():
                for number, offsets in stage.items():
                    self._renew_harmless_end(follower, number)
                    yield from self._read_ranges(follower, {number: offsets}, views)
        self._pass_time(now_ms)

    def _renew_harmless_end(self, follower: LogFollower, number: int) -> None:
        offset, earlier = self._scanned[number], self._harmless_ends.get(number, 0)
        if offset == 0 or offset < earlier:
            self._harmless_ends[number] = follower.removals(number).harmless_end(offset, earlier)

    def _read_ranges(
        self, follower: LogFollower, ranges: dict[int, range], views: Sequence[ReplicaState]
    ) -> Iterator[None]:
        for part in self._reading.parts_in(follower, ranges, (self._topic_id, views)):
            if has_gap(part, self._scanned[part.partition]):
                self._check_gaps(follower, [part.partition])
            yield from self._add_parts([part])
        if unfinished := [number for number in ranges if self._scanned[number] < ranges[number].stop]:
            self._check_gaps(follower, unfinished)
        self._pass([(number, offsets.stop) for number, offsets in ranges.items()])

    def _check_gaps(self, follower: LogFollower, numbers: list[int]) -> None:
        """Raise OffsetOutOfRangeError if retention has overtaken the read, or if it has missed a deletion."""
        self._checked_views(follower)
        for number in numbers:
            harmless_end = self._harmless_ends.get(number, 0)
            check_gap(follower, self._reading.topic, number, self._scanned[number], harmless_end)

    def _checked_views(self, follower: LogFollower) -> Sequence[ReplicaState]:
        """Return the partitions' offsets. Raise OffsetOutOfRangeError if unread records were deleted."""
        topic = self._reading.topic
        topic_id, views = follower.views()
        if topic_id != self._topic_id:
            raise stale_topic_error(topic, is_recreated=True)
        self._scanned += [0] * (len(views) - len(self._scanned))
        check_retained(topic, self._scanned[: len(views)], views)
        return views

    def _add_parts(self, parts: Iterable[Columns]) -> Iterator[None]:
        for part in parts:
            number = part.partition
            self._scanned += [0] * (number + 1 - len(self._scanned))
            first = bisect_left(part.offsets, self._scanned[number])
            if first == len(part):
                continue
            for batch in self._reading.decoded([part.between(first, len(part)) if first else part]):
                if items := _items_in([batch]):
                    self._scanned[number] = items[0].offset
                    yield
                    self._add(items)
                    self._scanned[number] = items[-1].offset + 1
            self._scanned[number] = part.offsets[-1] + 1

    def _add(self, items: list[Any]) -> None:
        if not self.unread:
            self._unread_time_ms = self._time_ms
        for item in items:
            self._unread_offsets[item.partition].append(item.offset)
        self.unread += items

    def _pass(self, ends: Iterable[tuple[int, int]]) -> None:
        """Move on to some offsets, before which all records have been added."""
        for number, end in ends:
            self._scanned += [0] * (number + 1 - len(self._scanned))
            self._scanned[number] = max(self._scanned[number], end)

    def _pass_time(self, time_ms: int) -> None:
        """Note that the feed has all the records that the topic had at a time."""
        if time_ms >= self._time_ms + IDLE_TIME_MS:
            self._time_ms = time_ms


def _items_in(batches: Iterable[Batch]) -> list[Any]:
    return [item for batch in batches for item in (batch if isinstance(batch, list) else [batch])]


def _in_offset_order(batches: Iterable[Batch], growths: Sequence[Ends]) -> list[Any]:
    """Sort each partition's records among the places that they have in the order of time, and keep invariant 3."""
    items = _items_in(batches)
    by_partition = defaultdict(list)
    for item in sorted(items, key=lambda item: -item.offset):
        by_partition[item.partition].append(item)
    items = [by_partition[item.partition].pop() for item in items]
    return sorted(
        items, key=lambda item: [item.offset >= first_after(ends, item.partition) for ends in growths]
    )


def ended_error() -> ClosedError:
    return ClosedError("this feed has ended; continue it with read(after=feed.cursor, follow=True)")
