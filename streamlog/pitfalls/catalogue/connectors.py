"""The declarations of the named warnings about connectors."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "sink-topic-restored",
        "A sink's target has records that its topic has lost, usually in a restore.",
        "Check the target: it keeps the lost records, and may receive older ones twice.",
    ),
    Pitfall(
        "sink-topic-recreated",
        "A topic was deleted and created again, and a sink's target still has rows from the deleted one.",
        "For an exact copy, drop the table or delete the output, and run the sink again. A search or webhook sink "
        "also needs `streamlog connect reset`, or `--append` if the server should keep the old records.",
    ),
    Pitfall(
        "sink-has-binary-keys",
        "A sink stores binary keys as text, because it does not know their format.",
        'Declare the topic with its format, such as `key="int64"`, or convert the keys with `transform=`. Then write '
        "to a new target with a new connector.",
    ),
    Pitfall(
        "input-skipped",
        "A source could not read a file, or a line is too large for its topic.",
        "Repair the file, which is then read again. If a line is too large, raise `max.message.bytes`.",
    ),
    Pitfall(
        "file-not-read",
        "A path of the file source matches nothing, or a file that probably belongs to it is not read to its end.",
        "Check the source's paths and the file.",
    ),
    Pitfall(
        "file-misread",
        "The file source had to guess how to read a file, or met lines that do not fit its format.",
        "Check the records, and the source's options for this format.",
        unit="read",
    ),
    Pitfall(
        "file-is-copy",
        "A file repeats content that the file source has read from another file, so that content is not read again.",
        "If it is separate data, copy it with another connector.",
    ),
    Pitfall(
        "file-copied-twice",
        "Two connectors copy the same file to one topic, which receives its records twice.",
        "Use one connector for these files, and keep its name when you change its paths.",
    ),
    Pitfall(
        "file-options-changed",
        "A file source has another `format`, `items` or `key` than before, but does not read copied data again.",
        "To apply the options to all data, copy the files to a new topic, or first delete this topic and its copies.",
    ),
    Pitfall(
        "log-not-parsed",
        "A log line's layout or date order is unknown, or its values do not fit the columns of a sink or query.",
        "Load the files with `--pattern`, and with `--date-order` if the dates need it.",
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
        "parquet-names-differ",
        "Two Parquet columns have names that differ only in letter case. A reader that ignores case finds only one.",
        "If they are one field, combine them when reading, or rename it in the input and import that into a new topic.",
    ),
    Pitfall(
        "parquet-types-differ",
        "A topic's Parquet files have different types for one column, and cannot be converted without loss.",
        "Read them with `union_by_name=true`, or export the topic to a new directory.",
    ),
    Pitfall(
        "query-reads-history",
        "A query reads the earlier versions of a table's rows, for example because it names `rowtime`.",
        "Declare the source table with `CREATE TABLE name (id BIGINT PRIMARY KEY, ...) WITH (kafka_topic='topic')`. "
        "For the history, write `FROM TOPIC 'topic'`.",
    ),
    Pitfall(
        "export-keeps-history",
        "File and Parquet sinks cannot update or delete rows.",
        'For the current rows, run `streamlog sql "SELECT * FROM name" --format csv` with the name of the topic.',
    ),
    Pitfall(
        "export-mixes-spellings",
        "The file sink keeps the spelling of imported CSV cells, and a column's spellings contradict each other.",
        'For one spelling, run `streamlog sql "SELECT * FROM name" --format csv` with the name of the topic.',
    ),
    Pitfall(
        "export-omits-key",
        "The file sink omits keys that the values do not repeat, such as the grouping columns of a table.",
        "Export to a new file with `--include-keys`. Alternatively, create a SQL table `WITH (key_in_value=true)`, or "
        'run `streamlog sql "SELECT * FROM name" --format csv`.',
    ),
    Pitfall(
        "sink-replaces-rows",
        "A database or search sink keeps one row per key, but its topic seems to hold events, such as orders keyed "
        "by customer.",
        "Set `key=` to a unique field, or `key_ignore=True`. If replacing is intended, set `key=` to the key "
        "column, or `key_ignore=False`.",
    ),
    Pitfall(
        "dated-index-with-keys",
        "A search index is named after the date, so one key can have a document in several indexes.",
        "Remove the date to keep one document per key, or set `key_ignore` to keep every record.",
    ),
    Pitfall(
        "http-items-missed",
        "The HTTP source cannot follow a server's pages or cursor to the end, or a field that it needs is missing.",
        "Check the options `next_page`, `cursor` and `id` against the server's responses.",
    ),
    Pitfall(
        "key-spellings-differ",
        "Equal keys are spelled in several ways, so a sink's target can hold one key twice.",
        "Write all keys in one form.",
    ),
    Pitfall(
        "unknown-schema-id",
        "A record names a schema that the registry does not have, so a sink writes it undecoded.",
        "To decode such records, reset the sink's offsets when the registry has the schema.",
    ),
    Pitfall(
        "time-out-of-range",
        "A date or timestamp is outside the years 1 to 9999, so a sink writes NULL.",
        "Check the unit that the producer uses for this field.",
        unit="value",
    ),
    Pitfall(
        "converter-registry-ignored",
        "A Kafka Connect sink configuration names a schema registry for its converter, which is not used.",
        "Select the registry with the cluster's `schema.registry.url`.",
    ),
    Pitfall(
        "obsolete-dead-letter",
        "A dead letter was not resent, because its key has a later record, its original was aborted or is gone, "
        "or its queue no longer reads its topic.",
        "Send the record yourself if it is still needed.",
    ),
    Pitfall(
        "resend-reaches-others",
        "Dead letters are resent to a topic that other groups read too, which may process them twice.",
        "Make those readers idempotent, or resend to a separate topic.",
    ),
    Pitfall(
        "log-times-are-local",
        "A query mixes log times that have no zone with times in UTC, such as `NOW()` or those of another log.",
        "Name the log's zone, as in `CONVERT_TZ(time, 'America/New_York', 'UTC')`.",
    ),
    Pitfall(
        "import-lacks-key",
        "Files are imported into a declared table without a key column.",
        "Name the column with `--key` (`key=`).",
    ),
    Pitfall(
        "import-repeats-key",
        "The keys of imported files were unique until a later file repeated one, probably to correct its row.",
        "If each file is the whole table, import the latest with `--replace`. Otherwise declare the topic in SQL: with "
        "`CREATE TABLE` and a `PRIMARY KEY` for the latest rows, or with `CREATE STREAM` for all of them. If no row "
        "was deleted, `--append` confirms that. With `declare_topic`, corrections need `table=True`.",
    ),
)
