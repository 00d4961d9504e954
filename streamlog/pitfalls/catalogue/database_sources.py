"""The declarations of the named warnings about imported and captured tables."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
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
        "imported-table-missing",
        "A table was renamed or dropped after an import of all tables, and its topic keeps the old rows.",
        "Delete the topic if you no longer need those rows. A renamed table is imported under its new name.",
    ),
    Pitfall(
        "import-blocks-writers",
        "A very large SQLite table is imported from a database without WAL, whose writers may time out meanwhile.",
        "Run `PRAGMA journal_mode=WAL` in the database once.",
    ),
)
