"""The error policy of persistent queries, for records that cannot be processed.

    Options                   SQL fails on a record        a user-defined function raises
    none                      dead letter                  the query stops
    dead_letters='topic'      dead letter                  dead letter
    on_error='skip'           dropped                      dropped
    on_error='raise'          the query stops              the query stops

SQL fails on the same record at every attempt, so stopping would block the query forever. A function can be
fixed, or may depend on a service that is temporarily down.
"""

from collections.abc import Callable, Sequence
from functools import wraps
from typing import Any, Final, NamedTuple

from streamlog import pitfalls
from streamlog.client.cancellation import check_cancelled
from streamlog.client.groups.error_policy import ErrorPolicy
from streamlog.client.groups.worker import describe_record
from streamlog.client.services.derived_topics import DerivedTopics
from streamlog.client.services.internals import runtime_of
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX
from streamlog.core.cluster.topic_changes import validate_topic_name
from streamlog.errors import InvalidTopicError, SerializationError
from streamlog.errors.redacting import without_passwords
from streamlog.errors.wording import plural
from streamlog.runtime.limited_log import LimitedLog
from streamlog.sql import syntax
from streamlog.sql.conversions import (
    CHANGED,
    IGNORED,
    UNDECODABLE,
    Problem,
    Problems,
    Reports,
    combined,
    null_warnings,
    report_nulls,
)
from streamlog.sql.functions.signatures import Implementation
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.catalogue.rules import STANDARD
from streamlog.sql.persistent.catalogue.status import (
    AFTER_FUTURE,
    DROPPED,
    LATE,
    MISSED,
    QueryStatus,
    recovery_advice,
)
from streamlog.streams.for_sql.programs import Faults
from streamlog.streams.for_sql.rows import copied
from streamlog.streams.for_sql.running import OUTPUT
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
lazy from streamlog.streams.for_sql.programs import OutputRecords

OPTIONS: Final = ("on_error", "dead_letters")
MESSAGE_CHARS_MAX: Final = 500
RECORD_OVERHEAD_BYTES: Final = 100
"""An upper bound for the headers of a batch and of its only record."""
_MARK: Final = "_streamlog_raised_by_function"


class ErrorOptions(NamedTuple):
    """The values of the options, with None for those that were omitted."""

    on_error: str | None = None
    dead_letters: str | None = None


def split_policy(
    text: str, node: syntax.Node, options: syntax.Options
) -> tuple[ErrorOptions, syntax.Options]:
    """Separate the error policy from the other options of a WITH clause.

    Raises:
        SqlError: An option of the policy is invalid.
    """
    given = [(name, value) for name, value in options if name in OPTIONS]
    policy = ErrorOptions(**dict(given))
    if isinstance(policy.on_error, str):
        policy = policy._replace(on_error=policy.on_error.lower())
    problem = "on_error or dead_letters is given twice" if len(given) > len(dict(given)) else _problem(policy)
    if problem is not None:
        raise error_at(text, node.at, node.width, problem)
    return policy, tuple(option for option in options if option[0] not in OPTIONS)


def _problem(policy: ErrorOptions) -> str | None:
    if policy.on_error not in (None, "raise", "skip"):
        return f"invalid on_error={policy.on_error!r}: expected 'raise' or 'skip'"
    if policy.dead_letters is None:
        return None
    if policy.on_error == "raise":
        return "dead_letters has no effect with on_error='raise'"
    try:
        validate_topic_name(policy.dead_letters)
    except InvalidTopicError:
        return f"invalid dead_letters={policy.dead_letters!r}: expected a topic name"
    return None


def dead_letters_of(entry: CatalogueEntry) -> str | None:
    """Return the topic for the records that a query skips, or None if it has none."""
    if entry.dead_letters is None and entry.on_error is None:
        return f"{entry.name}-dead-letters"
    return entry.dead_letters


def _longest(column: Sequence[bytes | None]) -> int:
    return max(map(len, filter(None, column)), default=0)


_CONTAINERS: Final = frozenset({list, dict})


def marking_errors(function: Implementation) -> Implementation:
    """Wrap a user-defined function, so that its exceptions can be distinguished from those of SQL.

    The function may be slow, so a query can also be cancelled between two calls. It gets copies of arrays,
    maps and structs, which stored rows and other columns share.
    """

    @wraps(function)
    def call(*values: Any) -> Any:
        check_cancelled()
        try:
            return function(*(values if _CONTAINERS.isdisjoint(map(type, values)) else map(copied, values)))
        except Exception as error:
            vars(error)[_MARK] = True
            raise

    return call


def _is_from_function(error: BaseException | None) -> bool:
    while error is not None and _MARK not in vars(error):
        error = error.__cause__
    return error is not None


def summary(error: BaseException) -> str:
    """Describe an error in one short line."""
    first_line = str(error).partition("\n")[0]
    return f"{type(error).__name__}: {first_line[:MESSAGE_CHARS_MAX]}".encode(errors="replace").decode()


class QueryFaults(Faults):
    """Applies a query's error policy, and counts the problems of each batch.

    Attributes:
        nulls: The values of the current batch that became NULL. Pass this to `conversions.collecting`.
    """

    late_remedy = "Increase the GRACE PERIOD to include late records"

    def __init__(
        self,
        cluster: Cluster,
        entry: CatalogueEntry | None,
        inputs: Sequence[str],
        on_commit: Callable[[QueryStatus], None],
        size_limit: Callable[[str], int] = lambda topic: RECORD_BYTES_MAX,
    ) -> None:
        """Create the policy.

        Args:
            cluster: The cluster that the query runs on.
            entry: The persistent query, or None for a push query, which has no dead letters.
            inputs: The topics that the query reads.
            on_commit: Receives the counts of each committed batch that had problems.
            size_limit: Returns the current size limit of a topic that the query writes to.
        """
        name, topic = ("", None) if entry is None else (entry.name, dead_letters_of(entry))
        super().__init__(cluster, name, "skip", topic)
        self.subject = f"query {name}" if name else "a push query"
        self.log = LimitedLog("streamlog.sql", self.subject, runtime_of(cluster).clock)
        self.future_remedy = (
            "To reject such records, repeat the input's definition with CREATE OR REPLACE, and add "
            "max_ahead='5 MINUTES' to the options in its WITH clause"
        )
        self.future_remedy += recovery_advice(entry, AFTER_FUTURE)
        self.late_remedy += recovery_advice(entry, LATE)
        statement = f"run RESUME {name}" if name else "create a persistent query"
        self.idle_remedy = (
            f"To release them, {statement} WITH (skip_idle_partitions=true); older records that the partition "
            "receives afterwards are late" + (". To keep waiting, set it to false" if name else "")
        )
        self._entry = entry
        self._inputs = inputs
        self._on_commit = on_commit
        if entry is None or (entry.on_error is None and entry.dead_letters is None):
            self._policy = ErrorPolicy("skip", may_skip=self._may_skip)
        elif entry.on_error == "raise":
            self._policy = ErrorPolicy("raise")
        self._skipped: Problems = {}
        self._has_letter_topic = False
        self.nulls = Reports() if entry is None else Reports(entry.is_strict, entry.earlier_rules)
        self._size_limit = size_limit
        self._bytes_max: dict[str, int] = {}
        """The last known limit of each topic whose records are checked before they are written."""

    def _may_skip(self, error: Exception) -> bool:
        """Apply the default policy. A push query has no dead letters, so it fails where a pull query would."""
        fails = self._entry is None and self.nulls.is_strict and not str(error).endswith(UNDECODABLE)
        return not fails and not _is_from_function(error)

    def start_batch(self) -> None:
        super().start_batch()
        self._skipped = {}
        self.nulls.clear()

    def finish_batch(self) -> None:
        super().finish_batch()
        if self._skipped or self.nulls:
            self._on_commit(QueryStatus(skipped=self._skipped, nulls=dict(self.nulls)))
        ignored = {name: problem for name, problem in self.nulls.items() if name.startswith(IGNORED)}
        has_notice = self._entry is not None and (self._entry.is_ksqldb or self._entry.rules != STANDARD)
        for warning in null_warnings(ignored) if has_notice else ():
            pitfalls.warn("ksqldb-dialect", self.subject, warning.message, count=0)
        # Unlike a NULL, a changed value looks right to the sinks and consumers, which get no result's warnings.
        changed = {name: problem for name, problem in self.nulls.items() if name.startswith(CHANGED)}
        for warning in null_warnings(changed) if self._entry is not None else ():
            pitfalls.warn("ksqldb-dialect", f"values of {self.subject}", warning.message, count=0)

    def watch_size(self, topic: str) -> bool:
        """Check a topic's records against its current limit from now on. Return False if that is so already."""
        known = self._bytes_max.get(topic)
        self._bytes_max[topic] = self._size_limit(topic)
        return known != self._bytes_max[topic]

    def check_output(self, sends: Sequence[OutputRecords]) -> None:
        for send in sends if self._bytes_max else ():
            limit = self._bytes_max.get(send.topic)
            if limit is None or _longest(send.keys) + _longest(send.values) + RECORD_OVERHEAD_BYTES <= limit:
                continue
            pairs = zip(send.keys, send.values, strict=True)
            size = max((len(key or b"") + len(value or b"") for key, value in pairs), default=0)
            if size + RECORD_OVERHEAD_BYTES > limit:
                self.watch_size(send.topic)  # the limit may have been raised
            if size + RECORD_OVERHEAD_BYTES > self._bytes_max[send.topic]:
                raise SerializationError(
                    f"the result has {plural(size, 'byte')}, which exceeds max.message.bytes of {send.topic}"
                )

    def drop_late(
        self, count: int, windows: str, stream_ms: int, topic: str | None, grace_ms: int = 0
    ) -> None:
        super().drop_late(count, windows, stream_ms, topic, grace_ms)
        problem = Problem(
            count, f"stream time was {stream_ms} ms" + (f", and they are in {topic}" if topic else ""), None
        )
        self._skipped = combined(
            self._skipped, {AFTER_FUTURE if self.is_in_future(stream_ms - grace_ms) else LATE: problem}
        )

    def leave_ungrouped(self, count: int) -> None:
        report_nulls(f"{IGNORED}with NULL in GROUP BY", count, None)

    def miss(self, count: int) -> None:
        self._on_commit(QueryStatus(skipped={MISSED: Problem(count, "the result lacks them", None)}))

    def _advice(self, error: Exception, topic: str) -> str:
        if self._entry is None:
            return ""
        resume = f"RESUME {self._entry.name} WITH (on_error='skip')"
        return f"; to skip such records, run {resume} or WITH (dead_letters='topic')"

    def _tick_failure(self, partition: int, now_ms: int, step: str, reason: str) -> str:
        return f"a result of partition {partition} failed in {step}: {reason}"

    def _report_skipped(self, record: Record, error: Exception, step: str, topic: str | None) -> None:
        """Count a skipped record. A persistent query also logs it, and creates its dead-letter topic if needed."""
        place = (record.topic, record.partition, record.offset) if record.topic else None
        if self._entry is not None:
            if topic is not None and not self._has_letter_topic:
                if topic not in self.cluster.topics:
                    topics = DerivedTopics(self.cluster, self._inputs)
                    topics.create(topic, 1, topics.for_letters(OUTPUT))
                self._has_letter_topic = True
            self.log.error(
                "skipped records",
                "skipped %s: %s. SHOW QUERIES EXTENDED counts such records",
                describe_record(record) if place else f"a result of partition {record.partition}",
                without_passwords(summary(error)),
                exc_info=error if _is_from_function(error) else None,  # SQL's own frames would not help
            )
        kind = DROPPED if place is None else self.dead_letters or DROPPED
        self._skipped = combined(self._skipped, {kind: Problem(1, summary(error), place)})
