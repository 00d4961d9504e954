"""Log the warnings of a SQL result if the program discards it, or exits, without having read them."""

from __future__ import annotations

import atexit
import sys
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.runtime import holds_lock

if TYPE_CHECKING:
    from weakref import finalize

    from streamlog.client.rows import ResultWarning

_STATEMENT_CHARS_MAX: Final = 200


class ResultWarnings:
    """The warnings of a result, which its slices share."""

    def __init__(self, warnings: tuple[ResultWarning, ...] = ()) -> None:
        self._warnings = warnings
        self._unread: finalize[..., ResultWarnings] | None = None

    def log_unless_read(self, statement: str) -> None:
        """Arrange for the warnings to be logged when this object is freed."""
        from weakref import finalize

        if not pitfalls.is_ignored("unread-sql-warnings"):  # The cluster may be closed by then.
            subject = f"statement {' '.join(statement.split())[:_STATEMENT_CHARS_MAX]!r}"
            self._unread = finalize(self, _log, subject, "; ".join(map(str, self._warnings)))

    def read(self) -> tuple[ResultWarning, ...]:
        """Return the warnings, which are then not logged."""
        if self._unread is not None:
            self._unread.detach()
        return self._warnings

    def log_if_interactive(self) -> None:
        """Log unread warnings now in a notebook or at a prompt, where a variable keeps the result indefinitely."""
        if self._unread is not None and hasattr(sys, "ps1"):
            self._unread()


def _log(subject: str, message: str) -> None:
    if holds_lock():  # The garbage collector can run inside a turn, where log handlers must not.
        atexit.register(_log, subject, message)
    else:
        pitfalls.warn("unread-sql-warnings", subject, message)
