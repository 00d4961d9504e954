"""The catalogue of named warnings. The manual's page *Pitfalls* is generated from it."""

from typing import Final

import msgspec


class Pitfall(msgspec.Struct, frozen=True):
    """A way in which a program loses, repeats or misreads data, and which a warning reports."""

    name: str
    """The stable name that ends the message. Programs pass it to `ignore_warnings`, so it never changes."""
    explanation: str
    """The problem, in a sentence, for the manual."""
    remedy: str
    """The advice, in a sentence, for the message and the manual."""
    unit: str = "record"
    """The noun for the things that the warning counts."""


_DECLARED: Final = (
    # Topics and clusters
    Pitfall(
        "description-unavailable",
        "A topic's description or a subject of its schemas cannot be read or stored. Its formats, column types and "
        "kind are then inferred, or versions of its schemas are not compared.",
        "Allow this user to read the topic `_streamlog_flow`, and allow writers to create and write it.",
    ),
    # Reading by key and time
    Pitfall(
        "hold-stalled",
        "A group, queue or lookup join that has made no progress for a week keeps compaction from removing a "
        "table's replaced rows.",
        "Run it again, or release its hold by deleting it. The message has the command.",
    ),
    Pitfall(
        "table-too-large",
        "A table's rows exceed the memory limit, so each lookup reads the whole topic.",
        "Declare the table with `index=True`, or set the environment variable STREAMLOG_TABLE_MEMORY_MB to a higher "
        "limit, or to 0 to scan on purpose.",
    ),
    # Producers
    Pitfall(
        "expired-on-arrival",
        "A record that is older than its topic's retention is acknowledged and then deleted.",
        "To keep old records, call `alter_config(retention_ms=-1)` on the topic. To date them by their arrival, "
        "omit the timestamp.",
    ),
    # Consumers
    Pitfall(
        "records-missed",
        "Retention or `delete_records` removed records before a consumer or queue had finished them, or "
        "compaction did so where no hold prevented it.",
        'Keep records for longer. A consumer of your own can pass `auto_offset_reset="none"` to stop at a gap.',
    ),
    Pitfall(
        "poll-interval-exceeded",
        "A group member took too long between two polls, so its records are processed again.",
        "Increase `max_poll_interval_ms`, or reduce `max_poll_records`.",
        "member",
    ),
    Pitfall(
        "jobs-after-open-transaction",
        "With `stop_at_end`, a queue stopped before jobs that follow an open transaction.",
        "Run the queue again when the transaction has ended.",
    ),
    # Workers
    Pitfall(
        "late-records",
        "Records arrive after their windows have closed. They go to NAME-late, or are dropped under a grace period.",
        "Increase grace to include late records, or set late='topic' to keep them. To count the dropped ones, call "
        "app.reset(store, include_late=True), or run REBUILD name WITH (include_late=true).",
    ),
    Pitfall(
        "failed-jobs-kept",
        "Dead letters hold up `delete_finished` in a queue that reads them, or failed jobs are left in a former "
        "`dead_letters` topic.",
        "Resend the letters. For a queue, run `streamlog queues retry NAME`, or `streamlog queues purge NAME --failed`.",
    ),
    # Stream processing
    Pitfall(
        "upstream-query-stalled",
        "The windows or lookups of a query wait for another query that writes its input and no longer advances.",
        "Run that query and those that it reads from, give it newer records, or TERMINATE it.",
    ),
    Pitfall(
        "internal-topic-under-replicated",
        "An internal topic has fewer replicas than its inputs, so the loss of a broker can destroy its records.",
        "Add replicas with kafka-reassign-partitions.sh or `cluster.reassign()`.",
    ),
    Pitfall(
        "results-held-back",
        "Final results or unmatched records wait for an input partition without new records, or for a grace "
        "period that is longer than the input so far.",
        "To release them, pass `skip_idle_partitions=True` to `Streams`; older records that the partition "
        "receives afterwards are late. To keep waiting, pass False.",
    ),
    # Changes to applications and queries
    Pitfall(
        "query-differs",
        "IF NOT EXISTS keeps what it found: a different query, a terminated one, or one that cannot run in this "
        "process.",
        "To apply the edit, write CREATE OR REPLACE instead.",
    ),
    Pitfall(
        "windows-not-rebuilt",
        "A rebuild leaves the windows alone whose input is partly or wholly deleted.",
        "Keep the input that a rebuild may need with `alter_config(retention_ms=-1)`.",
    ),
    # SQL
    Pitfall(
        "ksqldb-dialect",
        "A query in ksqlDB's dialect ignores records or changes values as ksqlDB does, so it differs from its SELECT.",
        "For the result of the SELECT, repeat the query with `CREATE OR REPLACE` and `WITH (semantics='standard')`.",
    ),
    Pitfall(
        "query-behind",
        "A reader gets outdated results, because the persistent query that writes them has unprocessed input, "
        "and the reader cannot start it.",
        "Run the query with `streamlog sql --run` or `cluster.sql.run()`, or first SELECT from its stream or table.",
    ),
    # Schemas
    Pitfall(
        "mixed-event-types",
        "Records of several event types are copied to one topic, whose subject describes only one.",
        "Write each event type to its own topic.",
    ),
    # Connectors
    Pitfall(
        "sink-topic-restored",
        "A sink's target has records that its topic has lost, usually in a restore.",
        "Rebuild the target: it keeps the lost changes, and may receive older records twice.",
    ),
    Pitfall(
        "input-skipped",
        "The file source could not read a file to its end. A run that stops at the end then fails.",
        "Once the cause is removed, the file is read from where it has stopped.",
    ),
    Pitfall(
        "log-lines-lost",
        "A log file was deleted or replaced, and the file source found no rotated file with its last lines.",
        "Rotate logs by renaming them, and keep rotated files until the source has read them. For files that are "
        "finished when they appear, pass `--complete` (`complete=True`).",
        unit="file",
    ),
    Pitfall(
        "output-file-changed",
        "Another program changed the file that a sink appends to.",
        "Edit a copy instead, or delete the file to have all records written again.",
        unit="write",
    ),
    Pitfall(
        "obsolete-dead-letter",
        "A dead letter was not resent, because its key has a later record, its original was aborted or is gone, "
        "or its queue no longer reads its topic.",
        "Send the record yourself if it is still needed.",
    ),
    # Databases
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
        "Your own publication omits some operations, so a copy misses those changes.",
        "Unless that is intended, alter the publication.",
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
    # Imported and captured tables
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
    # Testing
    Pitfall(
        "min-insync-above-replicas",
        "A topic has fewer replicas than its `min.insync.replicas`, so no write is stored that many times.",
        "Create it with a higher `replication_factor`, add replicas with `cluster.reassign()`, or lower "
        "`min_insync_replicas`.",
    ),
    Pitfall(
        "test-clock-ahead",
        "The cluster's clock is ahead of the application's, so a job that is scheduled for later runs immediately.",
        "Schedule with `delay=` instead of `at=`.",
    ),
)

PITFALLS: Final = {pitfall.name: pitfall for pitfall in _DECLARED}
