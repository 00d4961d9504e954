"""Reject or count the values that cannot be converted.

Code that converts values calls `reject`, which fails the statement or the record. In ksqlDB's dialect, and in a query
that 0.4.0 stored, it counts a NULL instead, as `report_nulls` always does. The statement or persistent query that is
running in the current thread collects the counts with `collecting`.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

import msgspec

from streamlog.client.rows import ResultWarning
from streamlog.errors import SqlError
from streamlog.errors.wording import plural
from streamlog.sql.provenance import tracing
from streamlog.sql.typedefs import SqlValue

VALUE_CHARS_MAX: Final = 60
CHANGED: Final = "changed in "
"""The prefix of a conversion that rounded or truncated values instead of turning them into NULL."""
MISREAD: Final = "may be matched wrongly in "
"""The prefix for keys that are not compared by their values."""
IGNORED: Final = "ignored "
"""The prefix for records that a persistent query leaves out under the rules of ksqlDB."""
UNDECODABLE: Final = "cannot be decoded"
TRY_CAST: Final = "To treat such values as NULL, use TRY_CAST"
TRY_CALL: Final = "To treat such values as NULL, put the call inside TRY_CAST"
type Position = tuple[str, int, int]
"""The topic, partition and offset of a record."""


class Problem(msgspec.Struct, frozen=True):
    """The number of occurrences of one problem, and the first occurrence."""

    count: int
    example: str
    position: Position | None = None

    def warning(self, summary: str) -> ResultWarning:
        """Build the warning that consists of `summary` and the first occurrence."""
        if self.position is None:
            return ResultWarning(f"{summary} (first: {self.example})", self.count)
        where = _place(self.position)
        return ResultWarning(f"{summary} (first at {where}: {self.example})", self.count, *self.position)


type Problems = dict[str, Problem]


class Reports(dict[str, Problem]):
    """The problems of a statement, or of the current batch of a persistent query."""

    def __init__(self, is_strict: bool = False, earlier_rules: Collection[str] = ()) -> None:
        self.earlier_rules = earlier_rules
        """That field of a stored query's catalogue entry."""
        self.is_strict: bool | Callable[[], bool] = is_strict
        """Whether `reject` raises an error, or a function that finds that out when it is first needed."""


_collected: Final[ContextVar[Reports | None]] = ContextVar("streamlog.sql.nulls", default=None)


def is_strict() -> bool:
    """Return whether `reject` raises an error in the current thread."""
    reports = _collected.get()
    if reports is None:
        return False
    if not isinstance(reports.is_strict, bool):
        reports.is_strict = reports.is_strict()
    return reports.is_strict


def is_strict_without(rule: str) -> bool:
    """Return whether the running query is strict, and does not keep one of `semantics.KEPT_RULES`."""
    reports = _collected.get()
    return reports is not None and rule not in reports.earlier_rules and is_strict()


def is_counted(conversion: str) -> bool:
    """Return whether a conversion has its first example already, so that the position of another is not needed."""
    return conversion in (_collected.get() or ())


def be_strict(condition: Callable[[], bool]) -> None:
    """Let `reject` raise an error for the rest of the current statement, if a condition holds."""
    if (reports := _collected.get()) is not None:
        reports.is_strict = condition


def reject(
    conversion: str,
    count: int,
    value: object,
    position: Position | None,
    problem: str,
    advice: str = TRY_CAST,
) -> None:
    """Raise SqlError for a value that cannot be converted, or else count it like `report_nulls`.

    `problem` continues a sentence about the value, as in "is not a number".
    """
    if is_strict():
        where = "" if position is None else f" at {_place(position)}"
        raise SqlError(f"{conversion}: {_abbreviated(value)}{where} {problem}{advice and '. '}{advice}")
    report_nulls(conversion, count, value, position)


def _place(position: Position) -> str:
    topic, partition, offset = position
    return f"offset {offset} of {topic}, partition {partition}"


def report_nulls(conversion: str, count: int, value: object, position: Position | None = None) -> None:
    """Report that a conversion turned values into NULL. Do nothing outside of `collecting`.

    Args:
        conversion: The cast or column, such as "CAST(ms AS INTEGER)" or "column ms INTEGER of clicks".
            Reports for the same conversion are added up.
        count: The number of values.
        value: The first of the values.
        position: The record that holds that value, if it is known.
    """
    problems = _collected.get()
    if problems is None or not count:
        return
    earlier = problems.get(conversion)
    if earlier is None:
        problems[conversion] = Problem(count, _abbreviated(value), position)
    else:
        problems[conversion] = Problem(earlier.count + count, earlier.example, earlier.position)


@contextmanager
def collecting(problems: Reports | None = None) -> Iterator[Reports]:
    """Collect the reports of the current thread in `problems`, or in a new collection."""
    collected = Reports() if problems is None else problems
    token = _collected.set(collected)
    try:
        with tracing():
            yield collected
    finally:
        _collected.reset(token)


def tolerant(function: Callable[..., SqlValue]) -> Callable[..., SqlValue]:
    """Wrap a function, so that the values which it cannot convert are neither rejected nor counted."""

    def call(*values: SqlValue) -> SqlValue:
        token = _collected.set(None)
        try:
            return function(*values)
        finally:
            _collected.reset(token)

    return call


def combined(earlier: Mapping[str, Problem], later: Mapping[str, Problem]) -> Problems:
    """Add up two collections of problems, keeping the earlier examples."""
    total = dict(earlier)
    for name, problem in later.items():
        first = total.get(name)
        total[name] = (
            problem if first is None else Problem(first.count + problem.count, first.example, first.position)
        )
    return total


def makes_nulls(conversion: str) -> bool:
    """Return whether the values that are counted under a name became NULL."""
    return not conversion.startswith((CHANGED, MISREAD, IGNORED))


def null_warnings(problems: Mapping[str, Problem], prefix: str = "") -> list[ResultWarning]:
    """Return a warning for each conversion."""
    return [_warning(conversion, problem, prefix) for conversion, problem in problems.items()]


def _warning(conversion: str, problem: Problem, prefix: str) -> ResultWarning:
    if not conversion.startswith(IGNORED):
        effect = "became NULL in " * makes_nulls(conversion)
        return problem.warning(f"{prefix}{plural(problem.count, 'value')} {effect}{conversion}")
    summary = (
        f"{prefix}{IGNORED}{plural(problem.count, 'record')} {conversion.removeprefix(IGNORED)}, as ksqlDB does; "
        "semantics='standard' includes such records"
    )
    return problem.warning(summary) if problem.position else ResultWarning(summary, problem.count)


def _abbreviated(value: SqlValue) -> str:
    text = repr(value[: VALUE_CHARS_MAX + 1] if isinstance(value, (str, bytes)) else value)
    return text if len(text) <= VALUE_CHARS_MAX else f"{text[:VALUE_CHARS_MAX]}..."
