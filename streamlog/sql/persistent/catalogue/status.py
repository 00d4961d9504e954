"""The status of each persistent query, which is stored in `_sql` so that every client can read it.

    key: status:PER_PAGE     value: {"error": "...", "skipped": {"count": 2, ...}}

A query that has had no problems has no status record.
"""

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.errors.wording import plural
from streamlog.sql.conversions import Problem, combined, null_warnings
from streamlog.sql.persistent.catalogue.entries import STATUS_PREFIX, CatalogueEntry
lazy from streamlog.client.rows import ResultWarning
lazy from streamlog.sql.persistent.catalogue.log import CatalogueLog

DROPPED: Final = ""
"""The key in `QueryStatus.skipped` for records that were not written to a dead-letter topic."""
LATE: Final = "(late)"
"""The key in `QueryStatus.skipped` for rows that arrived after their window had closed. No topic has this name."""
AFTER_FUTURE: Final = "(late after a future time)"
"""The key for late rows whose window was closed by a record from a wrong clock."""
LATE_KINDS: Final = (LATE, AFTER_FUTURE)
MISSED: Final = "(missed)"
"""The key for input records that were deleted before the query read them."""
_REASONS: Final = {
    MISSED: " that retention deleted before the query read them",
    DROPPED: "",
    LATE: " that arrived too late; increase GRACE PERIOD",
    AFTER_FUTURE: " that arrived too late, because a record had a time in the future; add max_ahead='5 MINUTES' "
    "to the options of the input stream",
}


def recovery_advice(entry: CatalogueEntry | None, kind: str) -> str:
    """Return the last step of the advice about one of `LATE_KINDS`. Only the rows of a table can be corrected."""
    if entry is None or entry.into is not None or entry.declared.kind != "TABLE":
        return ""
    if kind == LATE:
        return f". To count the dropped ones, run REBUILD {entry.name} WITH (include_late=true)"
    return f". Then run REBUILD {entry.name} to recover the dropped ones"


class QueryStatus(msgspec.Struct, frozen=True, omit_defaults=True):
    """The problems of a query since it was created, and the requests to the processes that run it."""

    error: str | None = None
    """The error that stopped the query, until it is restarted."""
    skipped: dict[str, Problem] = {}
    """The records that the query has skipped, by the dead-letter topic that received them."""
    nulls: dict[str, Problem] = {}
    """The values that became NULL, by conversion."""
    requested: int = 0
    """The number of requests to emit the results that only wait for idle partitions."""
    released: dict[str, int] = {}
    """The latest such request that was executed, by partition."""

    def plus(self, later: QueryStatus) -> QueryStatus:
        """Return this status with the counts of `later` added."""
        return replace(
            self, skipped=combined(self.skipped, later.skipped), nulls=combined(self.nulls, later.nulls)
        )

    def warnings(self, entry: CatalogueEntry | None = None) -> list[ResultWarning]:
        """Return the warnings for a result that depends on a persistent query, or for a push query."""
        prefix = "" if entry is None else f"query {entry.name}: "
        skipped = [
            problem.warning(
                f"{prefix}skipped {plural(problem.count, 'record')}"
                + _REASONS.get(topic, f", see topic {topic}")
                + (recovery_advice(entry, topic) if topic in LATE_KINDS else "")
            )
            for topic, problem in self.skipped.items()
        ]
        return skipped + null_warnings(self.nulls, prefix)


HEALTHY: Final = QueryStatus()


class QueryStatuses:
    """Reads and updates the status records."""

    def __init__(self, log: CatalogueLog) -> None:
        self._log = log

    def get(self, name: str) -> QueryStatus:
        return _decoded(self._log.read().values.get(_key(name)))

    def existed(self, name: str) -> bool:
        """Return whether a query had a status record when the topic was last read."""
        return _key(name) in self._log.latest.values

    def update(self, name: str, change: Callable[[QueryStatus], QueryStatus]) -> None:
        """Atomically change a status. Nothing is written if it stays the same."""

        def changed(value: bytes | None) -> bytes | None:
            status = change(_decoded(value))
            return None if status == HEALTHY else msgspec.json.encode(status)

        self._log.update(_key(name), changed)

    def delete(self, name: str) -> None:
        self.update(name, lambda status: HEALTHY)


def _key(name: str) -> str:
    return STATUS_PREFIX + name.upper()


def _decoded(value: bytes | None) -> QueryStatus:
    return HEALTHY if value is None else msgspec.json.decode(value, type=QueryStatus)
