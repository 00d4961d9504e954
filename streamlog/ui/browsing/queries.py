"""Run a SQL statement as a job, and keep a bounded part of its result."""

import re
from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager
from typing import Any, Final

from streamlog.errors import ReadOnlyError, SqlError
from streamlog.runtime import Runtime
from streamlog.ui.jobs import Job
lazy from streamlog import Cluster

ROWS_MAX: Final = 10_000
LIVE_ROWS_MAX: Final = 1_000
APPENDED_ROWS_MAX: Final = 100
_OPAQUE: Final = re.compile(r"""--[^\n]*|/\*.*?(?:\*/|$)|'[^']*'|"[^"]*"|`[^`]*`""", re.DOTALL)


def with_limit(text: str) -> str | None:
    """Add LIMIT to a final pull query that has none, so that it cannot fill the memory. Otherwise return None."""
    code = _OPAQUE.sub(lambda found: (" " if found[0][0] in "-/" else "_") * len(found[0]), text)
    code = code.rstrip("; \t\r\n")
    outer, depth = [], 0
    for word in re.findall(r"->\s*\w+|\w+|[()]", code.rpartition(";")[2].upper()):
        depth += (word == "(") - (word == ")")
        if depth == 0:
            outer.append(word)
    if outer[:1] not in (["SELECT"], ["WITH"]) or {"LIMIT", "FETCH", "EMIT"}.intersection(outer):
        return None
    clause = re.search(r"\bOFFSET\s+\d+(\s+ROWS?)?$", code, re.IGNORECASE)
    at = len(code) if clause is None else clause.start()
    return f"{text[:at]}\nLIMIT {ROWS_MAX + 1} {text[at : len(code)]}"


class Query(Job):
    """Executes statements. `changing` provides a writable cluster if they may change something."""

    def __init__(
        self,
        runtime: Runtime,
        cluster: Cluster,
        text: str,
        changing: Callable[[], AbstractContextManager[Cluster]] | None = None,
    ) -> None:
        super().__init__(runtime)
        self.text = text
        self.columns: tuple[str, ...] = ()
        self.key_columns: tuple[str, ...] = ()
        self.message = ""
        self.is_live = False
        self.is_truncated = False
        self.updates = 0
        """The number of rows that a push query has emitted."""
        self._cluster, self._changing = cluster, changing
        self._result: Any = None
        self._warnings: list[str] = []
        self._rows: dict[Hashable, tuple[Any, ...]] = {}
        self._is_keyed = False

    @property
    def rows(self) -> list[tuple[Any, ...]]:
        """The current rows. Those of a push query that only appends are newest first."""
        rows = list(self._rows.copy().values())
        return rows[::-1] if self.is_live and not self._is_keyed else rows

    @property
    def warnings(self) -> list[str]:
        return self._warnings if self._result is None else [str(warning) for warning in self._result.warnings]

    def work(self) -> None:
        try:
            rows = self._execute(self._cluster, read_only=True)
        except ReadOnlyError:
            if self._changing is None:
                raise
            with self._changing() as writable:
                rows = self._execute(writable, read_only=False)
                if not rows.is_finite and writable is not self._cluster:
                    rows.close()
                    self.message = "The changes were made. Run the push query on its own to see its rows."
                    return
        self.columns, self.message = rows.columns, rows.message
        if rows.is_finite:
            self._rows = dict(enumerate(map(tuple, rows[:ROWS_MAX])))
            self._warnings, self.is_truncated = (
                [str(warning) for warning in rows.warnings],
                len(rows) > ROWS_MAX,
            )
        else:
            self._follow(rows)

    def _execute(self, cluster: Cluster, read_only: bool) -> Any:
        limited = with_limit(self.text)
        try:
            return cluster.sql(limited or self.text, read_only=read_only, cancellation=self.cancellation)
        except SqlError as error:
            if limited is None or not read_only or f"LIMIT {ROWS_MAX + 1}" not in str(error):
                raise
        return cluster.sql(self.text, read_only=True, cancellation=self.cancellation)  # for the real error

    def _follow(self, changes: Any) -> None:
        self._result, self.key_columns, self.is_live = changes, tuple(changes.key_columns), True
        rows = self._rows
        for key, row in changes.updates():
            self.updates += 1
            if row is None:
                rows.pop(key, None)
                continue
            self._is_keyed = key is not None
            rows[self.updates if key is None else key] = tuple(row)
            if len(rows) > (APPENDED_ROWS_MAX if key is None else LIVE_ROWS_MAX):
                del rows[next(iter(rows))]
                self.is_truncated = True
