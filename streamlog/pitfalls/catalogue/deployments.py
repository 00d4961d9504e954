"""The declarations of the named warnings about changes to streams applications and persistent queries."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "aggregate-starts-empty",
        "An aggregate was added to a store that has results, so it covers only later records.",
        "To include earlier records, call `app.reset(store, publish=True)`, or `REBUILD` the query.",
    ),
    Pitfall(
        "output-keeps-old-rows",
        "A table's filter, map or join was edited, and its output keeps the old rows until their keys are updated.",
        "Correct the output with `app.reset(store, publish=True)`.",
    ),
    Pitfall(
        "insert-query-repeated",
        "An INSERT ... SELECT with the same sources and target already runs, so rows can be written twice.",
        "TERMINATE the copy, and write INSERT INTO IF NOT EXISTS. The rows that it has written remain.",
    ),
    Pitfall(
        "query-differs",
        "IF NOT EXISTS keeps what it found: a different query, a terminated one, or one that cannot run in this "
        "process.",
        "To apply the edit, write CREATE OR REPLACE instead.",
    ),
    Pitfall(
        "reset-loses-results",
        "A full reset deletes state whose input has been deleted, so the new results lack it.",
        "Keep the input that a reset may need with `alter_config(retention_ms=-1)`. `app.accept(topic)` "
        "accepts the loss in advance. If the application refuses to run because of that topic, the first call "
        "only lets it continue, and a second one accepts the loss.",
    ),
    Pitfall(
        "windows-not-rebuilt",
        "A rebuild leaves the windows alone whose input is partly or wholly deleted.",
        "Keep the input that a rebuild may need with `alter_config(retention_ms=-1)`.",
    ),
    Pitfall(
        "output-not-corrected",
        "Publishing cannot correct an output, because its records are events or its keys do not identify "
        "them.",
        "To write it again from the input that remains, delete that topic and call `app.reset()`, which also "
        "repeats the other outputs.",
    ),
)
