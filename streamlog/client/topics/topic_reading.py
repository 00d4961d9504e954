"""The implementation of `Topic.read`. Records are selected as bytes, so only the results are decoded."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from inspect import iscoroutine
from itertools import chain, repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from streamlog import pitfalls
from streamlog.client.cluster_core import check_open, component_of, runtime_of
from streamlog.client.handles import OMITTED
from streamlog.client.reading.duplicates import without_duplicates
from streamlog.client.reading.latest import selected_records
from streamlog.client.reading.log_follower import LogFollower, stable_ranges
from streamlog.client.reading.record_decoder import RecordDecoder, records_in
from streamlog.client.reading.stale_copies import LogPosition
from streamlog.client.reading.time_floors import TimeFloors
from streamlog.columns import FIELDS, Columns
from streamlog.config.durations import AWARE_DATETIME, parse_duration, timestamp_ms
from streamlog.errors import DeserializationError
from streamlog.errors.schemas import as_mistake
from streamlog.errors.wording import invalid_argument
from streamlog.record import Record, TopicPartition
from streamlog.runtime import INFO, Logger

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.core.replica.replica import ReplicaState

POLL_SECONDS: Final = 1.0
BATCH_RECORDS: Final = 160
"""The number of records that are decoded together. Their objects are too few to start a garbage collection."""
SECONDS_MAX: Final = 10**10
"""Above any present time in seconds, and below any in milliseconds."""
Batch = list[Record] | DeserializationError
"""Decoded records, or the error of the record that comes next."""
Position = tuple[int, int, int]
"""A record's timestamp, offset and partition, by which `last` sorts and `until` compares."""
_ORDER: Final = attrgetter("timestamp", "offset", "partition")


class DecodingPolicy:
    """The `on_error` argument of a method that decodes records."""

    def __init__(self, method: str, on_error: str | Callable[[Record, Exception], Any]) -> None:
        """Raise ConfigError if the argument is invalid."""
        if not (callable(on_error) or on_error in ("raise", "skip")):
            raise invalid_argument(
                "on_error", on_error, "'raise', 'skip' or a callable that takes (record, exception)"
            )
        self._method = method
        self._on_error = on_error

    def records(self, batches: Iterable[Batch]) -> Generator[Record, None, None]:
        """Yield the decoded records, and apply the policy to the others."""
        for batch in batches:
            if isinstance(batch, list):
                yield from batch
            elif iscoroutine(result := self.give_up(batch)):
                result.close()
                raise invalid_argument(
                    "on_error", repr(self._on_error), "a function that is not async"
                ) from batch

    def give_up(self, error: DeserializationError) -> object:
        """Apply the policy to a record, and return the result of the `on_error` function, if any."""
        if callable(self._on_error):
            assert error.record is not None
            return self._on_error(error.record, error)
        if self._on_error == "raise":
            raise error
        message = "%s() skipped record %s of %s-%s: %s"
        Logger("streamlog.topics").log(
            INFO, message, self._method, error.offset, error.topic, error.partition, error.__cause__
        )
        return None


class TopicReading:
    """One call of `Topic.read`, up to the end that the topic has at its start. See `topic_following` for the rest."""

    def __init__(
        self,
        cluster: ClusterClients,
        decoder: RecordDecoder,
        key: Any,
        since: object,
        until: object,
        last: int | None,
        on_error: str | Callable[[Record, Exception], Any],
    ) -> None:
        """Raise ConfigError or SerializationError if an argument is invalid."""
        from streamlog.client.topics.stale_reads import check_pending_outputs  # not needed to write

        self.policy = DecodingPolicy("read", on_error)
        if last is not None and (isinstance(last, bool) or not isinstance(last, int) or last < 0):
            raise invalid_argument("last", last, "an integer >= 0")
        self.cluster = cluster
        self.topic = decoder.topic
        self._decoder = decoder
        self._last = last
        self._in_seconds = [
            (name, time)
            for name, time in (("since", since), ("until", until))
            if isinstance(time, int) and 0 < time < SECONDS_MAX
        ]
        """The arguments that may be in seconds instead of milliseconds."""
        self._keys = None if key is OMITTED else [decoder.canonical_key(key)]
        now_ms = 0 if since is None and until is None else runtime_of(cluster).clock.wall_ms()
        self._since_ms = 0 if since is None else _time_ms("since", since, now_ms)
        self._until = None if until is None else _position(until, now_ms)
        self._has_cursor = isinstance(until, (Record, tuple, list))
        self._start: tuple[str, Sequence[ReplicaState]] | None = None
        if last != 0:
            check_pending_outputs(cluster, decoder.topic, self._keys, decoder.spelling, self._since_ms)

    def fix_start(self) -> tuple[str, Sequence[ReplicaState]]:
        """Return the topic's ID and the offsets that it had at the first call. `batches` then ends at those."""
        if self._start is None:
            check_open(self.cluster)
            self._start = LogFollower(self.cluster, self.topic).views()
        return self._start

    def records(self) -> Generator[Record, None, None]:
        """Yield the records, and apply the error policy."""
        return self.policy.records(self.batches())

    def batches(self, records_max: int = BATCH_RECORDS) -> Generator[Batch, None, None]:
        """Yield the matching records among those that are committed at the first call, or at `fix_start`."""
        check_open(self.cluster)
        with closing(LogFollower(self.cluster, self.topic)) as follower:
            if self._last is None:
                yield from self.decoded(self._all(follower), records_max)
            elif self._last:
                yield from self._one_by_one(self._newest(follower, self._last))

    def decoded(self, parts: Iterable[Columns], records_max: int = BATCH_RECORDS) -> Iterator[Batch]:
        """Yield the matching records among some stored ones."""
        for part in map(self._matching, parts):
            for start in range(0, len(part), records_max):
                batch = part.between(start, start + records_max)
                records = self._decoder.decoded_batch(batch)
                yield from self._one_by_one(records_in(batch)) if records is None else [records]

    def _ranges(self, follower: LogFollower) -> dict[int, range]:
        """Return the offsets at which each partition can have matching records, as far as the time index shows."""
        ranges = stable_ranges(self.fix_start()[1])
        if self._since_ms <= 0:
            return ranges
        firsts = self._first_offsets(follower, ranges, self._since_ms)
        return {number: range(first, ranges[number].stop) for number, first in firsts.items()}

    def _first_offsets(self, follower: LogFollower, numbers: Iterable[int], time_ms: int) -> dict[int, int]:
        """Return the offset of the first record at or after a time, for each of these partitions that has one."""
        partitions = [TopicPartition(self.topic, number) for number in numbers]
        firsts = follower.consumer.offsets_for_times(dict.fromkeys(partitions, time_ms))
        return {tp.partition: first.offset for tp, first in firsts.items() if first is not None}

    def _trimmed(self, follower: LogFollower, ranges: dict[int, range]) -> dict[int, range]:
        """Shorten the ranges of a scan by the offsets at which all records are after `until`."""
        if self._until is None or self._in_seconds:  # the warning needs to see a record
            return ranges
        topic_id, views = self.fix_start()
        floors = component_of(self.cluster, TimeFloors, self.topic)
        trimmed = {}
        for number, offsets in ranges.items():
            view = views[number]
            end = LogPosition(topic_id, view.leader_epoch, view.high_watermark)
            trimmed[number] = offsets and floors.trimmed(
                follower, number, offsets, view.log_start_offset, end, self._until[0]
            )
        return trimmed

    def _indexed(self, unread: dict[int, range], tails: dict[int, list[Record]] | None) -> Iterator[Columns]:
        """Yield the key's records from the topic's index, and remove from `unread` what that has covered.

        With `tails`, which the caller fills, each partition is read backward until its tail is complete.
        """
        forms = self._decoder.spelling.forms
        if forms is None or self._keys is None:
            return
        from streamlog.client.reading import indexed_keys  # not needed to write

        if not indexed_keys.has_index(self.cluster, self.topic):
            return
        index = indexed_keys.IndexedKeys(self.cluster, self.topic)
        search = indexed_keys.search_for(self._keys, forms)
        topic_id, views = self.fix_start()
        for number in index.partitions_without(topic_id, views, search):
            unread.pop(number, None)

        def pages_of(number: int) -> Iterator[Columns]:
            for page, rest in index.pages(topic_id, number, unread[number], search, self._last):
                unread[number] = rest
                yield page
                if tails is not None and len(tails[number]) == self._last:
                    break
            del unread[number]

        for number in list(unread):
            with suppress(*indexed_keys.UNUSABLE):
                yield from pages_of(number)

    def _all(self, follower: LogFollower) -> Iterator[Columns]:
        has_fixed_end = self._start is not None or self._until is not None
        ranges = self._ranges(follower)
        unread = dict(ranges)
        yield from self._indexed(unread, None)
        if has_fixed_end or unread != ranges:
            yield from follower.read(self._trimmed(follower, unread))
            return
        # A consumer alternates between the partitions, so that the records are roughly in the order of time.
        consumer = follower.consumer
        consumer.assign([TopicPartition(self.topic, number) for number in ranges])
        for number, offsets in ranges.items():
            consumer.seek(TopicPartition(self.topic, number), offsets.start)
        while ranges and not consumer.at_end:
            yield from consumer.poll_columns(POLL_SECONDS, fields=FIELDS)

    def _newest(self, follower: LogFollower, count: int) -> list[Record]:
        """Return the newest `count` among the last `count` matching records of each partition.

        Before a cursor, they are the newest among all matching records. The next page ends at the first of them,
        and so would skip a newer record that was left out.
        """
        tails = self._tails(follower, count)
        page = sorted(chain.from_iterable(tails.values()), key=_ORDER)[-count:]
        ends = {number: tail[0].offset for number, tail in tails.items() if len(tail) == count}
        if self._has_cursor and ends:
            unread = self._ranges_after(follower, page[0], ends)
            for part in self._stored(follower, unread):
                page = sorted(page + records_in(self._matching(part)), key=_ORDER)[-count:]
        return page

    def _ranges_after(self, follower: LogFollower, record: Record, ends: dict[int, int]) -> dict[int, range]:
        """Return the offsets below `ends` that can have a record which sorts after this one.

        There are none if timestamps never decrease within a partition.
        """
        later = self._first_offsets(follower, ends, record.timestamp + 1)
        not_earlier = self._first_offsets(follower, ends, max(0, record.timestamp))
        ranges = {}
        for number, end in ends.items():
            # A record of the same time sorts after this one only if its offset is at least as high.
            same_time_start = max(not_earlier.get(number, end), record.offset)
            start = min(later.get(number, end), same_time_start)
            if start < end:
                ranges[number] = range(start, end)
        return ranges

    def _stored(self, follower: LogFollower, ranges: dict[int, range]) -> Iterator[Columns]:
        """Yield the records at these offsets, or only those of the key if the topic has an index."""
        unread = dict(ranges)
        yield from self._indexed(unread, None)
        yield from follower.read(unread)

    def _tails(self, follower: LogFollower, count: int) -> dict[int, list[Record]]:
        """Return the last `count` matching records of each partition."""
        unread = self._ranges(follower)
        tails: dict[int, list[Record]] = {number: [] for number in unread}

        def add(parts: Iterable[Columns]) -> None:
            for part in filter(len, map(self._matching, parts)):
                records = tails[part.partition] + records_in(part.between(-count, len(part)))
                tails[part.partition] = sorted(records, key=attrgetter("offset"))[-count:]

        add(self._indexed(unread, tails))
        unread = self._trimmed(follower, unread)
        step = count
        while unread:
            add(follower.read({number: offsets[-step:] for number, offsets in unread.items()}))
            unread = {
                number: offsets[:-step]
                for number, offsets in unread.items()
                if len(offsets) > step and len(tails[number]) < count
            }
            step *= 8
        return tails

    def _matching(self, part: Columns) -> Columns:
        is_recent = self._in_seconds and min(part.timestamps or [0]) > SECONDS_MAX
        for name, time in self._in_seconds if is_recent else ():
            verb = "starts" if name == "since" else "ends"
            message = f"read({name}={time}) {verb} in 1970, because a number counts milliseconds from then"
            pitfalls.warn("since-in-seconds", f"topic {self.topic!r}", message, count=0)
        if self._keys is not None:
            part = self._decoder.spelling.select(part, self._keys)
        if self._since_ms > 0:  # timestamps can be out of order
            part = selected_records(part, [time >= self._since_ms for time in part.timestamps or ()])
        if self._until is not None and max(part.timestamps or [self._until[0]]) >= self._until[0]:
            positions = zip(part.timestamps or (), part.offsets, repeat(part.partition))
            part = selected_records(part, [position < self._until for position in positions])
        return without_duplicates(part, self.cluster.consumer)

    def _one_by_one(self, records: Iterable[Record]) -> Iterator[Batch]:
        return decoded_singly(self._decoder, records, 'to skip it, pass on_error="skip"')


def decoded_singly(decoder: RecordDecoder, records: Iterable[Record], remedy: str) -> Iterator[Batch]:
    """Decode each record by itself, so that an error affects only that record."""
    decoded: list[Record] = []
    for record in records:
        try:
            decoded.append(decoder.decoded(record, remedy))
        except DeserializationError as error:
            yield from (decoded, error)
            decoded = []
        if len(decoded) == BATCH_RECORDS:
            yield decoded
            decoded = []
    yield decoded


def check_selection(key: object, follow: object, until: object) -> None:
    """Raise ConfigError for the invalid arguments of `Topic.read` that can be recognized without blocking."""
    if key is None:
        expected = "a key; to read the records of all keys, omit the argument"
        raise as_mistake(invalid_argument("key", key, expected, allowed="a key", call="read"))
    if not isinstance(follow, bool):
        raise invalid_argument("follow", follow, "True or False")
    if follow and until is not None:
        raise invalid_argument("until", until, "None with follow=True, because such a read has no end")


def _time_ms(name: str, time: object, now_ms: int, others: str = "") -> int:
    if (duration_ms := parse_duration(time)) is not None:
        return now_ms - duration_ms
    if isinstance(time_ms := timestamp_ms(time), int) and not isinstance(time_ms, bool):
        return time_ms
    allowed = (
        f"{others}a timedelta, a duration such as '15m', milliseconds since the epoch, or {AWARE_DATETIME}"
    )
    raise invalid_argument(name, time, allowed)


def _position(until: object, now_ms: int) -> Position:
    """Return the position before which `until` selects the records."""
    if isinstance(until, Record):
        until = _ORDER(until)
    if isinstance(until, (tuple, list)) and len(until) == 3 and all(type(field) is int for field in until):
        return until[0], until[1], until[2]
    return _time_ms("until", until, now_ms, "a record, (timestamp, offset, partition), "), -1, -1
