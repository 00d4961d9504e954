"""The declarations of the named warnings about imported and captured tables."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "imported-rows-expire",
        "A table is copied to an existing topic with the default retention, so later readers miss the rows that "
        "have not changed.",
        "Set the topic's `retention.ms`, to -1 to keep all rows, or set `cleanup.policy=compact`.",
    ),
    Pitfall(
        "cdc-slot-unlimited",
        "A new replication slot makes PostgreSQL retain WAL without limit while its connector is not running.",
        "Set `max_slot_wal_keep_size`, and run `streamlog connect delete NAME` when you no longer need the "
        "connector.",
    ),
    Pitfall(
        "query-waits-for-transaction",
        "A polling source holds back new rows, because an open PostgreSQL transaction may still add earlier ones.",
        "Commit or roll back that transaction. The next poll or run then copies the rows. With the privilege "
        "`pg_read_all_stats`, the source does not wait for transactions that began after those rows.",
    ),
    Pitfall(
        "query-key-not-unique",
        "The key of a polling source defaults to its column, such as a time, which does not identify a row.",
        "Poll into a new topic with `key=` (`--key`) set to a unique column. To keep the key, name the polled column.",
    ),
    Pitfall(
        "query-ids-reused",
        "The IDs of a polled table have fallen below the connector's position, so rows that reuse them are not "
        "copied.",
        "Import the table with `--table NAME` or `connectors.tables`, or reset the connector. In SQLite, "
        "`AUTOINCREMENT` prevents the reuse.",
    ),
    Pitfall(
        "import-misses-changes",
        "Polling misses deletes and backdated rows, and by ID also updates. Without `--table`, a table with an `id` "
        "column is polled.",
        "To copy all changes, import it into a new topic with `--table NAME` (`table` in a configuration file). "
        "If new rows are enough, use `--poll id --append`.",
    ),
    Pitfall(
        "import-starts-over",
        "A SQLite database is identified by its path, so a moved one or a dated snapshot is imported again.",
        "If it is the same database, import it into a new topic and always use the same relative path.",
    ),
    Pitfall(
        "import-keeps-old-rows",
        "The topic keeps the updated or deleted rows of an imported file, or of a table without a primary key.",
        "Delete the topic and its copies, and import the table again, preferably with a primary key.",
    ),
    Pitfall(
        "imported-table-missing",
        "A table was renamed or dropped after an import of all tables, and its topic keeps the old rows.",
        "Delete the topic if you no longer need those rows. A renamed table is imported under its new name.",
    ),
    Pitfall(
        "imported-column-missing",
        "A column of an imported table was renamed or dropped, and a persistent query still uses it.",
        "Define the query with the current columns: `CREATE OR REPLACE ... WITH (on_change='rebuild') AS SELECT ...`.",
    ),
    Pitfall(
        "query-column-changed",
        "A column of a polled table was renamed, or added with values. Rows that were copied earlier lack it.",
        "Poll the table into a new topic. An import with `--table NAME` instead of `--poll` follows such changes.",
    ),
    Pitfall(
        "table-mixes-sources",
        "A SQL table reads a topic that several captured tables share, and none of them has its name.",
        "Name it after one of them, or capture them with `topic_per_table=True`.",
    ),
    Pitfall(
        "table-ignores-truncation",
        "A captured table was truncated. Only pull queries of a topic with one partition apply that, and "
        "`to_arrow(latest=True)` does not.",
        "Capture the table again into a new topic, and empty it with `DELETE` in future.",
    ),
    Pitfall(
        "import-blocks-writers",
        "A very large SQLite table is imported from a database without WAL, whose writers may time out meanwhile.",
        "Run `PRAGMA journal_mode=WAL` in the database once.",
    ),
    Pitfall(
        "query-lacks-privilege",
        "An imported or polled PostgreSQL table has row-level security, which may hide rows from the connector's role.",
        "Give the role `BYPASSRLS`. If the visible rows are enough, poll a `SELECT` statement instead of the table.",
    ),
)
