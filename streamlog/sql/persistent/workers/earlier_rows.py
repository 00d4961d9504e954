"""Warn of the rows that a table keeps from before an edit of its query."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.sql.execution import warn_by_name

if TYPE_CHECKING:
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

_WARNING: Final = "replaced-table-keeps-rows"
_MESSAGE: Final = (
    "its topic keeps the rows of its earlier query until their keys are updated, and a SELECT can return them"
)


def warn_after_edit(entry: CatalogueEntry) -> None:
    """Log the warning for an edit that has left earlier rows."""
    pitfalls.warn(_WARNING, f"table {entry.name}", _MESSAGE, count=0, remedy=_remedy(entry))


def warn_in_select(entry: CatalogueEntry) -> None:
    """Attach the warning to a result that depends on a query's table, unless the user has accepted its rows."""
    if entry.has_earlier_rows and not entry.accepts_earlier_rows:
        warn_by_name(_WARNING, f"table {entry.name}", _MESSAGE, entry.declared.topic, _remedy(entry))


def _remedy(entry: CatalogueEntry) -> str:
    remedy = f"Run REBUILD {entry.name} to compute all rows again"
    return remedy if entry.accepts_earlier_rows else f"{remedy}, or ACCEPT {entry.name} to keep them"
