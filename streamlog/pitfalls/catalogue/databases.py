"""The declarations of the named warnings about databases."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "sink-starts-late",
        "A new sink reads a topic whose first records have been deleted, so its copy is incomplete.",
        "If it needs them, load them into the topic again. To keep records, set `retention_ms=-1` or "
        '`cleanup_policy="compact"` on the topic.',
    ),
    Pitfall(
        "sink-table-incomplete",
        "A sink resumes with a table that another program has emptied, which gets only new records.",
        "To copy all records, drop the table, or run `streamlog connect reset` and start the connector again.",
    ),
    Pitfall(
        "column-became-text",
        "A sink has changed a column to text because no other type holds all its values, which changes how they "
        "compare.",
        "Give the field one type, for example with `transform=`.",
    ),
    Pitfall(
        "foreign-keys-unchecked",
        "Captured changes arrive in an order that violates a constraint, so the sink skips the checks.",
        "Make sure that the source has the same constraints, since only it has checked them.",
    ),
    Pitfall(
        "query-keeps-utc-offset",
        "The rows of a MySQL query depend on the time zone, so the source keeps the UTC offset of its position.",
        "Select times in UTC, or reset the position with `alter_offsets`.",
    ),
    Pitfall(
        "cdc-publication",
        "Your own publication omits some operations, or includes updates of a table without a replica identity, "
        "which PostgreSQL then rejects for all clients.",
        "Unless that is intended, alter the publication or give the table a primary key.",
    ),
    Pitfall(
        "cdc-generated-columns",
        "Records omit generated columns. PostgreSQL 18 includes stored ones if the publication has them, as a new "
        "connector's does.",
        "Define them in the copy.",
    ),
    Pitfall(
        "cdc-synchronous-standby",
        "The connector counts as a synchronous standby, so the application's commits may wait for it.",
        "List the standbys by name instead of `*`.",
    ),
    Pitfall(
        "sequence-not-advanced",
        "A database sink copies IDs into a PostgreSQL column, but may not advance its sequence.",
        "Advance it with `setval`, and grant the sink's role SELECT and UPDATE on it.",
    ),
)
