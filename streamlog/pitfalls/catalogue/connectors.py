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
        "query-reads-history",
        "A query reads the earlier versions of a table's rows, for example because it names `rowtime`.",
        "Declare the source table with `CREATE TABLE name (id BIGINT PRIMARY KEY, ...) WITH (kafka_topic='topic')`. "
        "For the history, write `FROM TOPIC 'topic'`.",
    ),
    Pitfall(
        "http-items-missed",
        "The HTTP source cannot follow a server's pages or cursor to the end, or a field that it needs is missing.",
        "Check the options `next_page`, `cursor` and `id` against the server's responses.",
    ),
    Pitfall(
        "obsolete-dead-letter",
        "A dead letter was not resent, because its key has a later record, its original was aborted or is gone, "
        "or its queue no longer reads its topic.",
        "Send the record yourself if it is still needed.",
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
