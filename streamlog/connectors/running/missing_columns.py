"""Warn of the columns of log lines that a sink leaves out, because it cannot add them to its target."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from streamlog import pitfalls

FILE: Final = "file"
"""The column that is left out without a warning. A target that was created for JSON lines may never have had it."""


class MissingColumns:
    """The columns that one sink has reported."""

    def __init__(self) -> None:
        self._reported: dict[str, set[str]] = {}

    def report(self, target: str, names: Iterable[str], remedy: str) -> None:
        """Report the fields that have values but no column, unless they were reported before."""
        reported = self._reported.setdefault(target, {FILE})
        if new := [name for name in dict.fromkeys(names) if name not in reported]:
            reported.update(new)
            subject = f"{target} has no column {', '.join(map(repr, new)):.200}"
            pitfalls.warn(
                "sink-table-incomplete", subject, "those values are left out", count=0, remedy=remedy
            )
