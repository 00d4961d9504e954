"""The implementation of `Topic.read`. Records are selected as bytes, so only the results are decoded."""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from inspect import iscoroutine
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client.cluster_core import check_open, runtime_of, topic_component_of
from streamlog.client.handles import OMITTED, selection
from streamlog.client.reading import tails
from streamlog.client.reading.duplicates import without_duplicates
from streamlog.client.reading.growths import growths_of, stages
from streamlog.client.reading.latest import selected_records
from streamlog.client.reading.log_follower import LogFollower, has_gap, stable_ranges
from streamlog.client.reading.pages import Page, Position, position_of, records_before
from streamlog.client.reading.record_decoder import RecordDecoder, Spelling, records_in
from streamlog.client.reading.time_bounds import Blocks, TimeBounds
from streamlog.columns import FIELDS, Columns
from streamlog.config.durations import AWARE_DATETIME, parse_duration, timestamp_ms
from streamlog.errors import DeserializationError
from streamlog.errors.schemas import as_mistake
from streamlog.errors.wording import invalid_argument
from streamlog.record import NO_TIMESTAMP, Record, TopicPartition
from streamlog.runtime import INFO, Logger
lazy from streamlog.client.reading import cursors, indexed_keys
lazy from streamlog.client.reading.cursors import Cursor, check_gap, check_retained
lazy from streamlog.client.reading.indexed_keys import has_index
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.staleness import check_topics
lazy from streamlog.client.services.timelines import Timelines
lazy from streamlog.client.topics.stale_reads import await_own_outputs
lazy from streamlog.core.replica.replica import ReplicaState

POLL_SECONDS: Final = 1.0
BATCH_RECORDS: Final = 160
"""The number of records that are decoded together. Their objects are too few to start a garbage collection."""
RETRIED_RECORDS_MAX: Final = 10_000
"""The limit of the growing pages in which `last` searches past unreadable records."""
BUSY_OFFSETS_MAX: Final = 20
"""The number of timestamps that are scanned in the time that the index takes to read one record."""
SECONDS_MAX: Final = 10**10
"""Above any present time in seconds, and below any in milliseconds."""
type Start = tuple[str, Sequence["ReplicaState"]]
"""A topic's ID and the offsets of its partitions."""
type Batch = list[Record] | DeserializationError
"""Decoded records, or the error of the record that comes next."""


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
        self.raises = on_error == "raise"

    def records(self, batches: Iterable[Batch]) -> Generator[Record]:
        """Yield the decoded records, and apply the policy to the others."""
        for batch in batches:
            if isinstance(batch, list):
                yield from batch
            else:
                self.apply(batch)

    def apply(self, error: DeserializationError) -> None:
        """Apply the policy to a record outside asyncio."""
        if iscoroutine(result := self.give_up(error)):
            result.close()
            raise invalid_argument(
                "on_error", repr(self._on_error), "a function that is not async"
            ) from error

    def give_up(self, error: DeserializationError) -> object:
        """Apply the policy to a record, and return the result of the `on_error` function, if any."""
        if callable(self._on_error):
            assert error.record is not None
            return self._on_error(error.record, error)
        if self.raises:
            raise error
        message = "%s() skipped record %s of %s-%s: %s"
        Logger("streamlog.topics").log(
            INFO, message, self._method, error.offset, error.topic, error.partition, error.__cause__
        )
        return None


class TopicReading:
    """One call of `Topic.read`, up to the end that the topic has at its start. See `feed` for the rest."""

    def __init__(
        self,
        cluster: ClusterClients,
        decoder: RecordDecoder,
        key: Any,
        since: object,
        until: object,
        last: int | None,
        on_error: str | Callable[[Record, Exception], Any],
        after: object = None,
    ) -> None:
        """Raise ConfigError or SerializationError if an argument is invalid."""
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
        """The arguments that are times in early 1970, until the topic has shown a record of such a time."""
        self._keys = None if key is OMITTED else [decoder.canonical_key(key)]
        now_ms = 0 if since is None and until is None else runtime_of(cluster).clock.wall_ms()
        self._since_ms = 0 if since is None else _time_ms("since", since, now_ms)
        self._until = None if until is None else _position(until, now_ms)
        self._start: Start | None = None
        self._has_met_duplicates = False
        self._is_followed = False
        """Whether a feed continues this read, and so gets the records after its end anyway."""
        self.after = None if after is None else self._checked_cursor(after)
        self.skips_start = after is not None or last is not None
        """Whether a feed starts at a position up to which its caller may know the topic already."""
        if self._in_seconds:
            with closing(LogFollower(cluster, self.topic)) as follower:
                spans = stable_ranges(follower.views()[1]).items()
                self._check_unit(follower.read_spans(spans, frozenset({"timestamp"})))
        if last != 0:
            await_own_outputs(cluster, decoder.topic, self._keys, decoder.spelling, self._since_ms)

    def _checked_cursor(self, text: object) -> Cursor:
        check_open(self.cluster)
        topic_id, views = LogFollower(self.cluster, self.topic).views()
        cursor = cursors.parsed_cursor(text, self.topic, topic_id)
        cursors.check_retained(self.topic, cursor.offsets, views)
        cursors.check_timeline(self.topic, cursor, Timelines(self.cluster))
        harmless_ends = cursors.check_tombstones(self.cluster, self.topic, cursor, views)
        self._start = topic_id, views
        offsets = [*cursor.offsets, *[0] * (len(views) - len(cursor.offsets))]
        return replace(cursor, offsets=offsets, harmless_ends=harmless_ends)

    def _check_unit(self, parts: Iterable[Columns]) -> None:
        """Raise ConfigError if there are records, and their times show that an argument must be in seconds."""
        has_records = False
        for part in filter(len, parts):
            if min(part.timestamps or ()) < SECONDS_MAX:
                self._in_seconds = []
                return
            has_records = True
        if has_records:
            expected = (
                f"milliseconds since the epoch, but this is a time in 1970, before every record of {self.topic!r}; "
                "multiply seconds by 1000, or pass an aware datetime or a duration such as '1h'"
            )
            raise as_mistake(
                invalid_argument(*self._in_seconds[0], expected, allowed="milliseconds", call="read")
            )

    def fix_start(self) -> Start:
        """Return the topic's ID and the offsets that it had at the first call. `batches` then ends at those."""
        if self._start is None:
            check_open(self.cluster)
            self._start = LogFollower(self.cluster, self.topic).views()
        return self._start

    def wanted_key(self) -> tuple[Spelling, bytes | None]:
        """Return the rule for equal keys, and the canonical key of the records to read, or None for all."""
        return self._decoder.spelling, None if self._keys is None else self._keys[0]

    def harmless_ends(self) -> dict[int, int]:
        """Return the harmless ends (see `Removals`) of a feed. Call this before reading any record."""
        if self.after is not None:
            return dict(self.after.harmless_ends)
        follower = LogFollower(self.cluster, self.topic)
        if follower.is_remote or self._last == 0:
            return {}
        ranges = stable_ranges(self.fix_start()[1])
        return {number: follower.removals(number).clean_end_offset for number in ranges if ranges[number]}

    def start_of_feed(self) -> tuple[list[int], list[Batch]]:
        """Return the offsets from which a feed reads the log, and the records of `last`, which precede them."""
        self._is_followed = True
        ends = [view.last_stable_offset for view in self.fix_start()[1]]
        if self.after is not None:
            return list(self.after.offsets), []
        if self._last is not None:
            return ends, list(self.batches())
        with closing(LogFollower(self.cluster, self.topic)) as follower:
            ranges = self._ranges(follower)
        return [ranges[number].start if number in ranges else end for number, end in enumerate(ends)], []

    def parts_in(self, follower: LogFollower, ranges: dict[int, range], start: Start) -> Iterator[Columns]:
        """Yield the stored records in some ranges that may match, each key's in order. `start` has the log's ends."""
        for unread in filter(None, stages(ranges, growths_of(self.cluster, self.topic))):
            yield from self._indexed(unread, start)
            yield from follower.read(self._trimmed(follower, unread, self._until))

    def records(self) -> Generator[Record]:
        """Yield the records, and apply the error policy."""
        return self.policy.records(self.batches())

    def batches(self, records_max: int = BATCH_RECORDS) -> Generator[Batch]:
        """Yield the matching records among those that are committed at the first call, or at `fix_start`."""
        check_open(self.cluster)
        with closing(LogFollower(self.cluster, self.topic)) as follower:
            if self._last is None:
                yield from self.decoded(self._all(follower), records_max)
            elif self._last:
                yield from self._last_readable(follower, self._last)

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
        if self.after is not None:
            return {number: range(self.after.offsets[number], ranges[number].stop) for number in ranges}
        if self._since_ms <= 0:
            return ranges
        firsts = follower.first_offsets(ranges, self._since_ms)
        return {number: range(first, ranges[number].stop) for number, first in firsts.items()}

    def _blocks(self, follower: LogFollower, number: int) -> Blocks:
        topic_id, views = self.fix_start()
        return topic_component_of(self.cluster, TimeBounds, self.topic).blocks(
            follower, topic_id, number, views[number]
        )

    def _trimmed(
        self, follower: LogFollower, ranges: dict[int, range], until: Position | None
    ) -> dict[int, range]:
        """Shorten the ranges of a scan by the offsets at which all records are after `until`."""
        if until is None:
            return ranges
        return {
            number: offsets and self._blocks(follower, number).trimmed(offsets, until[0])
            for number, offsets in ranges.items()
        }

    def _uses_index(self) -> bool:
        if self._keys is None or self._decoder.spelling.forms is None:
            return False
        return has_index(self.cluster, self.topic)

    def _indexed(
        self, unread: dict[int, range], start: Start, newest: int | None = None
    ) -> Iterator[Columns]:
        """Yield the key's records from the topic's index, and remove from `unread` what that has covered.

        With `newest`, each partition is read backward, that many records first, and the caller may shorten its range.
        """
        if not self._uses_index():
            return
        forms = self._decoder.spelling.forms
        assert self._keys is not None and forms is not None
        index = indexed_keys.IndexedKeys(self.cluster, self.topic)
        search = indexed_keys.search_for(self._keys, forms)
        topic_id, views = start
        for number in index.partitions_without(topic_id, views, search) if len(unread) > 1 else ():
            unread.pop(number, None)

        def pages_of(number: int) -> Iterator[Columns]:
            while unread[number]:
                for part, rest in index.pages(topic_id, number, unread[number], search, newest):
                    unread[number] = range(max(rest.start, unread[number].start), rest.stop)
                    yield part
                    if not unread[number] or unread[number].stop < rest.stop:
                        break
                else:
                    break
            del unread[number]

        for number in list(unread):
            with suppress(*indexed_keys.UNUSABLE):
                yield from pages_of(number)

    def _all(self, follower: LogFollower) -> Iterator[Columns]:
        ranges = self._ranges(follower)
        is_scan = self.after is None and self._until is None and not self._uses_index()
        if is_scan and not growths_of(self.cluster, self.topic):
            yield from self._alternating(follower, ranges)
            return
        parts = self.parts_in(follower, ranges, self.fix_start())
        yield from parts if self.after is None else self._without_losses(follower, parts, self.after)
        yield from self._replacements(follower, ranges)

    def _alternating(self, follower: LogFollower, ranges: dict[int, range]) -> Iterator[Columns]:
        """Yield the partitions' records in turns, so roughly in the order of time. A consumer adds the replacements."""
        consumer = follower.consumer
        consumer.assign([TopicPartition(self.topic, number) for number in ranges])
        for number, offsets in ranges.items():
            consumer.seek(TopicPartition(self.topic, number), offsets.start)
        while ranges and not consumer.at_end:
            yield from consumer.poll_columns(POLL_SECONDS, fields=FIELDS)

    def _without_losses(
        self, follower: LogFollower, parts: Iterable[Columns], cursor: Cursor
    ) -> Iterator[Columns]:
        """Yield the parts after a cursor. Raise OffsetOutOfRangeError at records or deletions lost since the call."""
        topic_id, views = self.fix_start()
        offsets = list(cursor.offsets)

        def check(numbers: Iterable[int]) -> None:
            check_topics(self.cluster, {self.topic: topic_id})
            check_retained(self.topic, offsets, follower.views()[1][: len(offsets)])
            for number in numbers:
                check_gap(follower, self.topic, number, offsets[number], cursor.harmless_ends.get(number, 0))

        check([])
        for part in parts:
            if has_gap(part, offsets[part.partition]):
                check([part.partition])
            offsets[part.partition] = part.offsets[-1] + 1
            yield part
        check(number for number, view in enumerate(views) if offsets[number] < view.last_stable_offset)

    def _replacements(self, follower: LogFollower, ranges: dict[int, range]) -> Iterable[Columns]:
        """Return the records after the read's end that compaction has kept in place of those in its ranges."""
        if self._is_followed or (follower.is_remote and not follower.has_met_gaps):
            return ()
        spans = [(number, offsets) for number, offsets in ranges.items() if offsets]
        return follower.replacements(spans, self.fix_start()[1])

    def _last_readable(self, follower: LogFollower, count: int) -> Iterator[Batch]:
        """Yield the newest `count` records that can be decoded, and the errors of the others among them."""
        page = Page(count, None)
        if self.policy.raises:
            records = self._newest(follower, page)
            decoded = self._decoder.decoded_records(records) if count <= tails.RECORDS_MAX else None
            yield from self._one_by_one(records) if decoded is None else [decoded]
            return
        found: list[Batch] = []
        while True:
            records = self._newest(follower, page)
            for batch in self._one_by_one(reversed(records)):
                if isinstance(batch, list):
                    found += [batch[:count][::-1]] if batch else []
                    count -= min(count, len(batch))
                elif page.end is None:
                    found.append(batch)
                else:
                    yield batch  # there can be any number of these, so they are not kept in order
                if not count:
                    break
            if not count or len(records) < page.size:
                break
            page = Page(max(count, min(2 * page.size, RETRIED_RECORDS_MAX)), position_of(records[0]))
        yield from reversed(found)

    def _newest(self, follower: LogFollower, page: Page) -> list[Record]:
        """Return the records of a page, from the topic's tail if there is no filter."""
        has_filter = self._keys is not None or self._since_ms > 0 or (page.end or self._until) is not None
        if has_filter or page.size > tails.RECORDS_MAX or follower.is_remote:
            return self._searched(follower, page)
        tail = topic_component_of(self.cluster, tails.Tail, self.topic)
        topic_id, views = self.fix_start()
        records = tail.records(
            follower, topic_id, views, page.size, lambda part: self._matching(part) is part
        )
        if records is None:
            records = self._searched(follower, page)
            # A feed's search omits replacements, and a resent copy counts as soon as its original is removed.
            if not (self._is_followed or self._has_met_duplicates):
                tail.keep(tails.Newest(topic_id, views, page.size, records))
        return records

    def _searched(self, follower: LogFollower, page: Page) -> list[Record]:
        """Fill a page. Each partition is read backward, until the time index shows that its rest is older."""
        ranges = self._ranges(follower)
        unread, whole = dict(ranges), dict(ranges)
        end = page.end or self._until
        for part in self._indexed(unread, self.fix_start(), page.size):
            page.add(self._matching(part))
            number = part.partition
            if end is not None and number in whole and _is_busy_after(part, end[0]):
                stop = self._blocks(follower, number).end_of_older(whole.pop(number), end[0])
                unread[number] = range(unread[number].start, min(unread[number].stop, stop))
            unread |= self._narrowed(follower, {part.partition: unread[part.partition]}, page.start)
        unread = self._trimmed(follower, unread, end)
        step = page.size
        while unread := {number: offsets for number, offsets in unread.items() if offsets}:
            if step > page.size and self._keys is None:
                self._search_blocks(follower, unread, step, page)
            else:
                for part in follower.read({number: offsets[-step:] for number, offsets in unread.items()}):
                    page.add(self._matching(part))
                unread = {number: offsets[:-step] for number, offsets in unread.items()}
            unread = self._narrowed(follower, unread, page.start)
            step *= 8
        for part in self._replacements(follower, ranges):
            page.add(self._matching(part))
        return page.records()

    def _search_blocks(self, follower: LogFollower, unread: dict[int, range], step: int, page: Page) -> None:
        """Remove the last blocks from `unread`, and read those that can improve a page, the most promising first."""
        end = page.end or self._until
        times = range(page.start[0] if page.start else NO_TIMESTAMP, end[0] + 1 if end else 2**63)
        candidates = []
        for number, offsets in unread.items():
            blocks, unread[number] = self._blocks(follower, number).last(offsets, step, times)
            candidates += [((highest, block[-1], number), block) for highest, block in blocks]
        for bound, block in sorted(candidates, reverse=True):
            if page.start is not None and bound < page.start:
                break
            for part in follower.read({bound[2]: block}):
                page.add(self._matching(part))

    def _narrowed(
        self, follower: LogFollower, ranges: dict[int, range], start: Position | None
    ) -> dict[int, range]:
        """Return the part of each range that can have a record after a position. Only late records leave any."""
        if start is None:
            return ranges
        time_ms, offset, _ = start
        later = follower.first_offsets([number for number in ranges if ranges[number]], time_ms + 1)
        stops = {
            number: min(later.get(number, offsets.stop), offsets.stop) for number, offsets in ranges.items()
        }
        # A record of the same time sorts after the position only if its offset is at least as high.
        may_tie = [number for number in ranges if ranges[number] and offset < stops[number]]
        for number, first in follower.first_offsets(may_tie, max(0, time_ms)).items():
            stops[number] = min(stops[number], max(first, offset))
        return {
            number: range(max(stops[number], offsets.start), offsets.stop)
            for number, offsets in ranges.items()
        }

    def _matching(self, part: Columns) -> Columns:
        if self._in_seconds:  # the topic was empty at first
            self._check_unit([part])
        if self._keys is not None:
            part = self._decoder.spelling.select(part, self._keys)
        if self._since_ms > 0:  # timestamps can be out of order
            part = selected_records(part, [time >= self._since_ms for time in part.timestamps or ()])
        part = records_before(part, self._until)
        distinct = without_duplicates(part, self.cluster.consumer)
        self._has_met_duplicates |= distinct is not part
        return distinct

    def _one_by_one(self, records: Iterable[Record]) -> Iterator[Batch]:
        remedy = 'to skip it, pass on_error="skip"'
        if self._decoder.formats.is_table:
            remedy += f"; to remove the rows that were replaced, run `streamlog topics compact {self._decoder.topic}`"
        return decoded_singly(self._decoder, records, remedy)


def _is_busy_after(part: Columns, time_ms: int) -> bool:
    """Return whether a key's records are after a time, and so close together that a search by time is faster."""
    is_busy = len(part) > 1 and part.offsets[-1] - part.offsets[0] < BUSY_OFFSETS_MAX * len(part)
    return is_busy and min(part.timestamps or ()) > time_ms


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


def check_selection(
    key: object, follow: object, until: object, after: object, since: object, last: object
) -> None:
    """Raise ConfigError for the invalid arguments of `Topic.read` that can be recognized without blocking."""
    selection("key", key)
    if not isinstance(follow, bool):
        raise invalid_argument("follow", follow, "True or False")
    if after is not None and (since is not None or last is not None):
        raise invalid_argument(
            "after", after, "None with since or last, because the cursor is the start of the read"
        )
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
        until = position_of(until)
    if isinstance(until, (tuple, list)) and len(until) == 3 and all(type(field) is int for field in until):
        return until[0], until[1], until[2]
    return _time_ms("until", until, now_ms, "a record, (timestamp, offset, partition), "), -1, -1
