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
    Pitfall(
        "untyped-join-key",
        "A join looks up numbers or bytes in a table whose key has the type ANY, and matches only keys that are "
        "spelled alike.",
        "Declare the type of the table's key.",
    ),
    Pitfall(
        "replaced-table-keeps-rows",
        "After CREATE OR REPLACE, a table has the rows of the earlier query until their keys are updated.",
        "Run `REBUILD name` to compute all rows again, or `ACCEPT name` to keep them.",
    ),
    Pitfall(
        "query-resumes-group",
        "A new query has the name of an existing consumer group, and skips the records that the group has read.",
        "To process all records, DROP the result with DELETE TOPIC, which also resets the group, and create it again.",
    ),
    Pitfall(
        "table-topic-has-rows",
        "A new table's query writes to a topic that already has rows, which the query did not compute.",
        "To start with an empty topic, DROP the table with DELETE TOPIC and create it again. "
        "Results whose input has been deleted are then lost.",
    ),
    Pitfall(
        "query-drops-zones",
        "A query writes aware times to a declared topic without their zones, as it does in keys.",
        "DROP the result with DELETE TOPIC, declare the topic, and create the query again.",
    ),
    Pitfall(
        "stream-topic-has-rows",
        "A new query starts from the beginning, and writes to a stream that has the rows of an earlier one.",
        "To have each row once, DROP the stream with DELETE TOPIC and create it again, from the input that "
        "remains.",
    ),
)
