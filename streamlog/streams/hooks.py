"""The interface through which SQL changes how an application runs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog.streams.rows.links import NO_LINKS, Links

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.streams.deployment.findings import Plan
    from streamlog.streams.rows.error_policy import Faults


class Hooks:
    """The rules and callbacks of a program. The defaults are those of an application written in Python.

    Attributes:
        faults: An error policy that replaces the options `on_error` and `dead_letters`.
        kind: The name of the program's kind in messages and in `Cluster.flow`.
        checks_keys: Whether steps watch for equal keys that have different bytes.
        accepts_gaps: Whether the program may resume although unread input has been deleted.
        publishes_errors: Whether `Cluster.flow` shows why the program cannot run or keeps retrying.
        is_sql: Whether the steps are compiled from a query. Its aggregates then have no names, it decodes only the
            columns in use, and only its `functions` are compared between runs.
        functions: The user-defined functions that the query calls, by their uppercase names.
        orders_tables: Whether an input that is declared as a table is repartitioned if it has gained partitions.
        reset_advice: A sentence that replaces the advice to call `app.reset()`.
    """

    kind = "application"
    checks_keys = publishes_errors = True
    accepts_gaps = is_sql = orders_tables = False
    reset_advice: str | None = None

    def __init__(self, faults: Faults | None = None) -> None:
        self.faults = faults
        self.functions: dict[str, object] = {}

    def links(self) -> Links:
        """Return the applications that the program is chained to. It is called before each batch."""
        return NO_LINKS

    def on_assigned(self) -> None:
        """Handle a rebalance, before any record is processed. An exception ends the run."""

    def on_read(self, columns: Columns) -> None:
        """Inspect the records that were read from one partition."""

    def on_retry(self, error: str | None) -> None:
        """Receive the error that the run keeps retrying, or None once it has recovered."""

    def explain_refusal(self, plan: Plan) -> str:
        """Return the error message for the findings that prevent a run."""
        return str(plan)
