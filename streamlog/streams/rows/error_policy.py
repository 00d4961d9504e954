"""Apply the failure policy to records that cannot be decoded or that make a function raise.

If a step processes many records in one call and cannot tell which of them failed, the engine retries with
smaller batches until a single record fails.
"""

import re
from typing import Final
lazy from collections.abc import Sequence

from streamlog import pitfalls
from streamlog.client.groups.error_policy import ErrorPolicy
from streamlog.client.groups.resent_copies import original_of
from streamlog.client.groups.worker import describe_record
from streamlog.client.services.internals import runtime_of
from streamlog.client.services.letters import STREAMS_PREFIX, LetterTopic
from streamlog.errors import SerializationError, StreamProcessingError
from streamlog.errors.redacting import describe_error
from streamlog.errors.schemas import is_fault_of_record
from streamlog.errors.wording import plural
from streamlog.record import NO_OFFSET, Record, TopicPartition
from streamlog.runtime.limited_log import LimitedLog
from streamlog.streams.rows.async_calls import resolved
from streamlog.streams.rows.batch import types_in
from streamlog.streams.rows.event_time import format_time
from streamlog.streams.rows.output_limits import OutputLimits
from streamlog.streams.rows.typedefs import OnError
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.rows.records import OutputRecords

CLOCK_SKEW_MS: Final = 300_000
"""A stream time that is further ahead of the wall clock comes from a wrong clock."""
READ_RECORDS: Final = 100
_ON_BYTES: Final = re.compile("^byte indices|^'bytes' object")


class Faults:
    """An application's error policy, its error counters, and the dead letters of the current batch."""

    needs_keys = True
    """Whether a record without a key fails, and None is a group. SQL has its own rules for NULL."""
    late_remedy = (
        "Increase grace to include late records, or set late='topic' to keep those of a window. To count the "
        "dropped ones, call app.reset(store, include_late=True, publish=True)"
    )
    warns_of_late = True
    idle_remedy: str | None = None
    future_remedy = (
        "To reject such records, pass max_ahead='5m' to app.stream() and on_error='skip' to Streams. Then call "
        "app.reset(store, publish=True) to recover the dropped ones"
    )

    def __init__(
        self, cluster: Cluster, application: str, on_error: OnError, dead_letters: str | None
    ) -> None:
        self.cluster = cluster
        self.application = application
        self.subject = f"application {application!r}"
        self.log = LimitedLog("streamlog.streams", self.subject, runtime_of(cluster).clock)
        self._policy = ErrorPolicy(on_error, dead_letters=dead_letters)
        self.dead_letters = dead_letters
        self.late_topic: str | None = None
        """The topic for the records that are late under a default limit. The engine sets it."""
        self.limits = OutputLimits(cluster, self.stops)
        self._letter_topic = (
            None if dead_letters is None else LetterTopic(cluster, dead_letters, STREAMS_PREFIX)
        )
        self.letters: list[Record] = []
        """The records to write to the dead-letter topic."""
        self.culprits: dict[tuple[TopicPartition, int], tuple[Exception, str]] = {}
        """Records that failed in a batch of their own. The policy is applied when they are read again."""
        self.skipped = 0
        """The total number of records that failed and were skipped."""
        self.dropped = 0
        """The number of records dropped because an aggregation, table or join requires a key."""
        self.late = 0
        """The number of records that arrived after all their windows had closed."""
        self.has_matched: dict[object, bool] = {}
        """For each join with a table that has got records, whether any of them has found a row."""
        self.has_missing_versions = False
        """Whether a lookup has failed because compaction may have removed the row of its time."""
        self._dropped_late: dict[str, tuple[int, int, int, str | None]] = {}
        """The number of late records that the current batch has dropped, and the stream time, by step."""

    def start_batch(self) -> None:
        """Discard the dead letters and late records of the previous batch, which was committed or abandoned."""
        self.letters = []
        self._dropped_late = {}

    def finish_batch(self) -> None:
        """Note that the current batch has been committed."""
        self.culprits.clear()
        self.log.flush_if_due()
        for windows, (count, stream_ms, grace_ms, topic) in self._dropped_late.items():
            message = (
                f"{'dropped' if topic is None else 'set aside'} {plural(count, 'record')} that arrived too late for "
                f"{windows}: stream time is already {stream_ms} ms"
            )
            message += "" if topic is None else f". They are in the topic {topic!r}"
            remedy = self.late_remedy
            if self.is_in_future(stream_ms - grace_ms):  # a grace period that grows moves stream time
                message += f" ({format_time(stream_ms)}), because a record had a time in the future"
                remedy = self.future_remedy
            pitfalls.warn("late-records", self.subject, message, count=count, remedy=remedy)

    def is_in_future(self, stream_ms: int) -> bool:
        """Return whether a stream time must have come from a wrong clock."""
        return stream_ms > runtime_of(self.cluster).clock.wall_ms() + CLOCK_SKEW_MS

    def finish_run(self) -> None:
        """Log the totals of the messages that were left out."""
        self.log.flush()
        pitfalls.log_totals()

    def check_output(self, sends: Sequence[OutputRecords]) -> None:
        """Check a task's output before it is written. A subclass may raise to fail the responsible record."""

    def judge(
        self,
        partition: TopicPartition,
        offset: int,
        error: Exception,
        step: str,
        has_letter: bool = True,
        branch: str = "",
    ) -> None:
        """Apply the error policy to a failed record, and return if the record is to be skipped.

        The record is also written to the dead-letter topic, if there is one, unless `has_letter` is false.
        `branch` describes the part of the program that a resent copy must reach.

        Raises:
            StreamProcessingError: The policy is `"raise"`. Exceptions from an `on_error` callable propagate.
        """
        if self.stops(error):
            raise StreamProcessingError(
                f"record {offset} of {partition} failed in {step}: {type(error).__name__}: {error}"
                + self._advice(error, partition.topic),
                topic=partition.topic,
                partition=partition.partition,
                offset=offset,
                step=step,
            ) from error
        record = self._record(partition, offset)
        self._skip(record, error, step, self.dead_letters if has_letter else None)
        if self._letter_topic is not None and has_letter:
            about = [
                ("topic", partition.topic),
                ("partition", str(partition.partition)),
                ("offset", str(offset)),
                ("group", self.application),
                ("step", step),
                *([("branch", branch)] if branch else []),
                ("exception", type(error).__name__),
                ("message", str(error)[:1000]),
            ]
            headers = tuple(
                (STREAMS_PREFIX + name, text.encode(errors="backslashreplace")) for name, text in about
            )
            self.letters.append(self._letter_topic.dated(record, headers, error, 1))

    def judge_tick(self, partition: int, now_ms: int, error: Exception, step: str) -> None:
        """Apply the error policy to a failed timer. A callable gets a record with no topic."""
        if self.stops(error):
            message = self._tick_failure(partition, now_ms, step, f"{type(error).__name__}: {error}")
            raise StreamProcessingError(message, partition=partition, step=step) from error
        self._skip(Record("", partition, NO_OFFSET, now_ms, None, None), error, step, None)

    def stops(self, error: Exception) -> bool:
        """Return whether the run ends. An error that is not the record's fault is raised as it is."""
        if not is_fault_of_record(error):
            raise error
        return self._policy.stops(error)

    def _advice(self, error: Exception, topic: str) -> str:
        """Return the end of the message for a record that ends the run."""
        hint = ""
        if isinstance(error, (AttributeError, TypeError)) and _ON_BYTES.search(str(error)):
            hint = f". Values are bytes unless a format is given, as in app.stream({topic!r}, value='json')"
        elif isinstance(error, (AttributeError, TypeError, SerializationError)) and "coroutine" in str(error):
            hint = ". A function returned a coroutine that was not awaited; declare it with `async def`"
        return f"{hint}; to skip such records, set on_error='skip' or dead_letters='topic'"

    def _tick_failure(self, partition: int, now_ms: int, step: str, reason: str) -> str:
        return (
            f"timer {step} failed at {now_ms} ms, in partition {partition}: {reason}; "
            "to ignore such failures, set on_error='skip'"
        )

    def _skip(self, record: Record, error: Exception, step: str, topic: str | None) -> None:
        if callable(self._policy.on_error):
            resolved(self._policy.on_error(record, error))
        self.skipped += 1
        self._report_skipped(record, error, step, topic)

    def _report_skipped(self, record: Record, error: Exception, step: str, topic: str | None) -> None:
        """Report a record that is skipped, before its letter is written to `topic`. A timer's has no topic."""
        what = describe_record(record) if record.topic else f"a timer of partition {record.partition}"
        outcome = "is skipped" if topic is None else f"goes to {topic!r}"
        message = "%s failed in %s and %s: %s"
        self.log.error("skipped records", message, what, step, outcome, describe_error(error), exc_info=error)

    def miss(self, count: int) -> None:
        """Take note of input records that were deleted before they were read. The consumer has logged them."""

    def leave_ungrouped(self, count: int) -> None:
        """Take note of new rows that an aggregation ignores because their group is None."""

    def note_lookups(self, join: object, rows: Sequence[object]) -> None:
        """Take note of the row, or None, that each of some lookups has found."""
        if rows and not self.has_matched.get(join):
            self.has_matched[join] = types_in(rows) != {type(None)}

    def drop(self, count: int) -> None:
        self.dropped += count

    def drop_late(
        self, count: int, windows: str, stream_ms: int, topic: str | None, grace_ms: int = 0
    ) -> None:
        """Count late records. Unless they go to a `topic` of the program's choice, warn once the batch is committed."""
        self.late += count
        if self.warns_of_late and topic in (None, self.late_topic):
            count += self._dropped_late.get(windows, (0,))[0]
            self._dropped_late[windows] = count, stream_ms, grace_ms, topic

    def read(self, places: Sequence[tuple[TopicPartition, int]]) -> list[Record]:
        """Read the records at some offsets, which ascend within each partition."""
        records: dict[tuple[TopicPartition, int], Record] = {}
        last_offsets = dict(places)
        for tp, offset in places:
            if (tp, offset) not in records:
                log = self.cluster.topic(tp.topic)[tp.partition]
                count = min(last_offsets[tp] - offset + 1, READ_RECORDS)
                some = log.read(offset, count, isolation_level="read_uncommitted")
                records |= {(tp, record.offset): original_of(record) for record in some}
        return [records[place] for place in places]

    def _record(self, partition: TopicPartition, offset: int) -> Record:
        """Read the original record, including its headers."""
        log = self.cluster.topic(partition.topic)[partition.partition]
        return original_of(log.read(offset, 1, isolation_level="read_uncommitted")[0])
