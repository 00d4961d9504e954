"""The implementation of `Topic.read`. Records are selected as bytes, so only the results are decoded."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from inspect import iscoroutine
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from streamlog import pitfalls
from streamlog.client.cluster_core import check_open, runtime_of
from streamlog.client.reading.duplicates import without_duplicates
from streamlog.client.reading.latest import selected_records
from streamlog.client.reading.log_follower import LogFollower, stable_ranges
from streamlog.client.reading.record_decoder import RecordDecoder, records_in
from streamlog.columns import FIELDS, Columns
from streamlog.config.durations import AWARE_DATETIME, parse_duration, timestamp_ms
from streamlog.errors import DeserializationError
from streamlog.errors.wording import invalid_argument
from streamlog.record import Record, TopicPartition
from streamlog.runtime import INFO, Logger

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients

POLL_SECONDS: Final = 1.0
BATCH_RECORDS: Final = 160
"""The number of records that are decoded together. Their objects are too few to start a garbage collection."""
SECONDS_MAX: Final = 10**10
"""Above any present time in seconds, and below any in milliseconds."""
Batch = list[Record] | DeserializationError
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

    def records(self, batches: Iterable[Batch]) -> Iterator[Record]:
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
    """One call of `Topic.read`."""

    def __init__(
        self,
        cluster: ClusterClients,
        decoder: RecordDecoder,
        key: Any,
        since: object,
        last: int | None,
        on_error: str | Callable[[Record, Exception], Any],
    ) -> None:
        """Raise ConfigError or SerializationError if an argument is invalid."""
        from streamlog.client.topics.stale_reads import check_pending_outputs  # not needed to write

        self.policy = DecodingPolicy("read", on_error)
        if last is not None and (isinstance(last, bool) or not isinstance(last, int) or last < 0):
            raise invalid_argument("last", last, "an integer >= 0")
        self._cluster = cluster
        self._decoder = decoder
        self._last = last
        self._may_be_seconds = isinstance(since, int) and 0 < since < SECONDS_MAX
        self._keys = None if key is None else [decoder.canonical_key(key)]
        self._since_ms = 0 if since is None else _since_ms(since, runtime_of(cluster).clock.wall_ms())
        if last != 0:
            check_pending_outputs(cluster, decoder.topic, self._keys, decoder.spelling, self._since_ms)

    def records(self) -> Iterator[Record]:
        """Yield the records, and apply the error policy."""
        return self.policy.records(self.batches())

    def batches(self, records_max: int = BATCH_RECORDS) -> Generator[Batch, None, None]:
        """Yield the matching records among those that are committed at the first call."""
        check_open(self._cluster)
        with closing(LogFollower(self._cluster, self._decoder.topic)) as follower:
            if self._last is None:
                yield from self._all(follower, records_max)
            elif self._last:
                yield from self._one_by_one(self._newest(follower, self._last))

    def _ranges(self, follower: LogFollower) -> dict[TopicPartition, range]:
        """Return the offsets at which each partition can have matching records."""
        stable = stable_ranges(follower.views()[1])
        ranges = {TopicPartition(self._decoder.topic, number): offsets for number, offsets in stable.items()}
        if self._since_ms > 0:
            firsts = follower.consumer.offsets_for_times(dict.fromkeys(ranges, self._since_ms))
            return {
                tp: range(first.offset, ranges[tp].stop) for tp, first in firsts.items() if first is not None
            }
        return ranges

    def _all(self, follower: LogFollower, records_max: int) -> Iterator[Batch]:
        ranges = self._ranges(follower)
        consumer = follower.consumer
        consumer.assign(ranges)
        for tp, offsets in ranges.items():
            consumer.seek(tp, offsets.start)
        while ranges and not consumer.at_end:
            for part in map(self._matching, consumer.poll_columns(POLL_SECONDS, fields=FIELDS)):
                for start in range(0, len(part), records_max):
                    batch = part.between(start, start + records_max)
                    records = self._decoder.decoded_batch(batch)
                    yield from self._one_by_one(records_in(batch)) if records is None else [records]

    def _newest(self, follower: LogFollower, count: int) -> list[Record]:
        """Return the newest `count` among the last `count` matching records of each partition."""
        unread = {tp.partition: offsets for tp, offsets in self._ranges(follower).items()}
        tails: dict[int, list[Record]] = {number: [] for number in unread}
        step = count
        while unread:
            for part in follower.read({number: offsets[-step:] for number, offsets in unread.items()}):
                if part := self._matching(part):
                    records = tails[part.partition] + records_in(part.between(-count, len(part)))
                    tails[part.partition] = sorted(records, key=attrgetter("offset"))[-count:]
            unread = {
                number: offsets[:-step]
                for number, offsets in unread.items()
                if len(offsets) > step and len(tails[number]) < count
            }
            step *= 8
        records = [record for tail in tails.values() for record in tail]
        return sorted(records, key=attrgetter("timestamp", "offset", "partition"))[-count:]

    def _matching(self, part: Columns) -> Columns:
        if self._may_be_seconds and min(part.timestamps or [0]) > SECONDS_MAX:
            message = (
                f"read(since={self._since_ms}) starts in 1970, because a number counts milliseconds from then"
            )
            pitfalls.warn("since-in-seconds", f"topic {self._decoder.topic!r}", message, count=0)
        if self._keys is not None:
            part = self._decoder.spelling.select(part, self._keys)
        if self._since_ms > 0:  # timestamps can be out of order
            part = selected_records(part, [time >= self._since_ms for time in part.timestamps or ()])
        return without_duplicates(part, self._cluster.consumer)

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


def _since_ms(since: object, now_ms: int) -> int:
    if (duration_ms := parse_duration(since)) is not None:
        return now_ms - duration_ms
    if isinstance(time_ms := timestamp_ms(since), int) and not isinstance(time_ms, bool):
        return time_ms
    allowed = f"a timedelta, a duration such as '15m', milliseconds since the epoch, or {AWARE_DATETIME}"
    raise invalid_argument("since", since, allowed)
