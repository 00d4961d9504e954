"""Collect the warnings of the statement that the current thread is executing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from streamlog.client.rows import ResultWarning

_warnings: Final[ContextVar[dict[ResultWarning, None] | None]] = ContextVar(
    "streamlog.sql.warnings", default=None
)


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
