"""The state of the statement that the current thread is executing: its warnings, its moment, and whether it may write."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from streamlog import pitfalls
from streamlog.client.rows import ResultWarning
from streamlog.errors import ReadOnlyError
lazy from streamlog.client.topics.moments import Moment

_warnings: Final[ContextVar[dict[ResultWarning, None] | None]] = ContextVar(
    "streamlog.sql.warnings", default=None
)
is_read_only: Final = ContextVar("streamlog.sql.read_only", default=False)
seen_revisions: Final[ContextVar[dict[str, int] | None]] = ContextVar("streamlog.sql.revisions", default=None)
"""The revision that the current SELECT has first seen of each query that feeds it, by uppercase name."""
current_moment: Final[ContextVar[Moment | None]] = ContextVar("streamlog.sql.moment", default=None)
"""The moment at which the current SELECT reads its sources."""


@contextmanager
def collecting_warnings() -> Iterator[dict[ResultWarning, None]]:
    """Collect the distinct warnings of the current thread, in order."""
    warnings: dict[ResultWarning, None] = {}
    token = _warnings.set(warnings)
    try:
        yield warnings
    finally:
        _warnings.reset(token)


def warn(warnings: Iterable[ResultWarning]) -> None:
    """Attach warnings to the result of the current statement."""
    if (collected := _warnings.get()) is not None:
        collected.update(dict.fromkeys(warnings))


def current_warnings() -> dict[ResultWarning, None]:
    """Return the warnings that the current statement has collected so far, in order."""
    collected = _warnings.get()
    return {} if collected is None else collected


def warn_by_name(name: str, subject: str, message: str, topic: str, remedy: str | None = None) -> None:
    """Attach a named warning about a topic to the result of the current statement, unless it is ignored."""
    if not pitfalls.is_ignored(name):
        pitfalls.record(name, subject, message, count=0, remedy=remedy)
        warn([ResultWarning(pitfalls.describe(name, subject, message, remedy), 0, topic)])


@contextmanager
def reading_only(is_enabled: bool) -> Iterator[None]:
    """Make the statements of the current thread read-only, if `is_enabled` is true."""
    token = is_read_only.set(is_enabled or is_read_only.get())
    try:
        yield
    finally:
        is_read_only.reset(token)


def check_may_change(statement: str) -> None:
    """Raise ReadOnlyError if the current statement, whose text is given, must not change anything."""
    if is_read_only.get():
        raise ReadOnlyError(
            f"{statement.split(None, 1)[0].upper()} is not allowed, because SQL is read-only here"
        )
