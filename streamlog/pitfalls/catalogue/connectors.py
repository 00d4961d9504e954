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
)
