"""The declarations of the named warnings about SQL, and about exporting a topic."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "ksqldb-dialect",
        "A query in ksqlDB's dialect ignores records or changes values as ksqlDB does, so it differs from its SELECT.",
        "For the result of the SELECT, repeat the query with `CREATE OR REPLACE` and `WITH (semantics='standard')`.",
    ),
    Pitfall(
        "query-behind",
        "A reader gets outdated results, because the persistent query that writes them is stopped and has "
        "unprocessed input.",
        "Run the query with `streamlog sql --run` or `cluster.sql.run()`, or first SELECT from its stream or table.",
    ),
)
