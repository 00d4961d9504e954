"""The interface through which SQL changes how an application runs."""

from streamlog.streams.rows.links import NO_LINKS, Links
lazy from streamlog.columns import Columns
lazy from streamlog.streams.deployment.findings import Plan
lazy from streamlog.streams.rows.error_policy import Faults


class Hooks:
    """The rules and callbacks of a program. The defaults are those of an application written in Python."""

    # -- running ---------------------------------------------------------------------------------------------

    checks_keys = True
    """Whether steps require keys, treat a computed None as a key, and give equal keys one spelling."""
    accepts_gaps = False
    """Whether the program may resume although unread input has been deleted."""
    publishes_errors = True
    """Whether `Cluster.flow` shows why the program cannot run or keeps retrying."""
    orders_tables = False
    """Whether an input that is declared as a table is repartitioned if it has gained partitions."""
    has_empty_totals = False
    """Whether an aggregate without groups has a row before its first input."""

    # -- comparing a program with its earlier versions -------------------------------------------------------

    compares_step_functions = True
    """Whether the manifest has digests of the steps' functions, with which a plan lists their edits."""
    decodes_used_columns = False
    """Whether a step decodes only the columns in use, so that an edit of later steps changes it too."""
    names_aggregates = True
    """Whether the name of an aggregate identifies it. Otherwise names are generated, and only the call counts."""
    has_independent_aggregates = True
    """Whether removing an aggregate of a table leaves the states of the others as they are."""
    keeps_from_window_end = True
    """Whether the user gives a window's retention from its end, although the store counts it from the start."""

    # -- rebuilding ------------------------------------------------------------------------------------------

    rebuilds_whole = False
    """Whether all stores are rebuilt together, because an edit can renumber them. Outputs are then corrected too."""
    owns_outputs = False
    """Whether nothing else writes to the outputs, so that any of their rows may be replaced or deleted."""
    table_output: str | None = None
    """The output that holds the program's table, if its steps do not show that."""
    converts_streams_to_tables = False
    """Whether every input starts as a stream, and is a table only from a `to_table` step or `declare_input` on."""

    # -- messages --------------------------------------------------------------------------------------------

    kind = "application"
    """The name of the program's kind in messages and in `Cluster.flow`."""
    reset_advice: str | None = None
    """A sentence that replaces the advice to call `app.reset()`."""
    rename_advice = "give the store and its outputs new names"
    """The way to keep new results apart from old ones."""
    current_rows_advice = "join app.global_table(topic) and rebuild again"
    """The way to join records with the current rows of a table, instead of those of their own time."""

    def __init__(self, faults: Faults | None = None) -> None:
        self.faults = faults
        """An error policy that replaces the options `on_error` and `dead_letters`."""

    def links(self) -> Links:
        """Return the applications that the program is chained to. It is called before each batch."""
        return NO_LINKS

    def on_assigned(self) -> None:
        """Handle a rebalance, before any record is processed. An exception ends the run."""

    def on_read(self, columns: Columns) -> None:
        """Inspect the records that were read from one partition."""

    def on_retry(self, error: str | None) -> None:
        """Receive the error that the run keeps retrying, or None once it has recovered."""

    def on_publish(self) -> None:
        """Prepare for a rebuild to write its results, which are complete."""

    def explain_refusal(self, plan: Plan) -> str:
        """Return the error message for the findings that prevent a run."""
        return str(plan)
