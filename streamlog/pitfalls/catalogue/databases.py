"""The declarations of the named warnings about databases."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "sink-in-memory",
        "A database sink has the URL of an in-memory SQLite database.",
        "Use `sqlite:///FILE`.",
    ),
    Pitfall(
        "sink-starts-late",
        "A new sink reads a topic whose first records have been deleted, so its copy is incomplete.",
        "If it needs them, load them into the topic again. To keep records, set `retention_ms=-1` or "
        '`cleanup_policy="compact"` on the topic.',
    ),
    Pitfall(
        "sink-missed-deletes",
        "Compaction removed tombstones while a database sink was stopped, so deleted rows remain in its table.",
        "Empty the table and run `streamlog connect reset`. To allow longer stops, raise the topic's "
        "`delete_retention_ms`.",
    ),
    Pitfall(
        "sink-erases-column",
        "A table has a column that another program fills, and the sink sets it to NULL because records lack it.",
        "To keep its values, give the column a default other than NULL, or move it to another table.",
    ),
    Pitfall(
        "sink-table-incomplete",
        "A sink resumes with an empty or missing table, which gets only new records, or cannot add a column for "
        "`parse_logs`.",
        "To copy all records, empty the table, run `streamlog connect reset` and start the connector again.",
    ),
    Pitfall(
        "output-format-differs",
        "An output does not have the format that its name suggests.",
        "To get the format in its name, delete the output and run the connector again.",
    ),
    Pitfall(
        "invalid-utf8-replaced",
        "A database or Parquet sink stores U+FFFD for bytes that are not UTF-8, or for NUL on PostgreSQL.",
        "To keep them, convert the records with `transform=`.",
    ),
    Pitfall(
        "column-became-text",
        "A sink has changed a column to text because no other type holds all its values, which changes how they "
        "compare.",
        "Give the field one type, for example with `transform=`.",
    ),
    Pitfall(
        "literal-table-name",
        "A name with a dot refers to a table with that whole name, rather than to a table in a schema.",
        "To use the schema, make sure that it exists, and drop the table with the literal name.",
    ),
    Pitfall(
        "table-has-no-key",
        "Records with the same key become separate rows, and tombstones delete nothing.",
        "Add a primary key, or set `key=` to a unique column.",
    ),
    Pitfall(
        "key-option-not-a-field",
        "The sink's `key=` resembles a field but names none, so records with the same record key share a row.",
        "Check `key=` or `--key`, drop the table and run the sink again.",
    ),
    Pitfall(
        "key-option-not-unique",
        "The sink's `key=` does not name a unique column, so it is ignored.",
        "Add a unique index on the column, or remove `key=`.",
    ),
    Pitfall(
        "key-differs-from-fields",
        "Record keys differ from the fields of the key columns, so all tombstones are rejected.",
        "To delete rows, set `key=` to a unique column that holds the record key. If the keys are the row numbers "
        "of files, import those with `--key` into a new topic and table.",
    ),
    Pitfall(
        "key-does-not-fit",
        "The key columns cannot hold a record key, so tombstones with such keys are rejected.",
        "To delete rows, set `key=` to a unique column that holds the record key.",
    ),
    Pitfall(
        "key-has-extra-field",
        "A record key has a field that is not in the primary key, so different keys share a row.",
        "Add the field to the primary key, or name the key columns with `key=`.",
    ),
    Pitfall(
        "key-in-several-partitions",
        "A key has records in several partitions that arrive out of order, so its row may be outdated or may "
        "reappear after it was deleted.",
        "To correct a row, send its latest record again.",
    ),
    Pitfall(
        "written-keys-unchecked",
        "A sink cannot check the keys of records that it wrote earlier, because the topic no longer has them.",
        "If record keys have differed from the key columns, send no tombstones.",
    ),
    Pitfall(
        "generated-column-ignored",
        "A record has a field for a generated column, which the sink cannot set.",
        "Remove the field with `transform=`, or make it an ordinary column.",
    ),
    Pitfall(
        "foreign-keys-unchecked",
        "Captured changes arrive in an order that violates a constraint, so the sink skips the checks.",
        "Make sure that the source has the same constraints, since only it has checked them.",
    ),
    Pitfall(
        "foreign-keys-need-grant",
        "Captured changes arrive in an order that violates a constraint, and the sink may not skip the checks.",
        "To copy them without checking foreign keys again, run `GRANT SET ON PARAMETER session_replication_role TO`"
        " the sink's user.",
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
        "cdc-column-changed",
        "A column was renamed, or added with a default that cannot be applied, so earlier rows lack its values.",
        "Update every row, or take a new snapshot.",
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
