"""The declarations of the named warnings about stream processing."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "topics-not-copartitioned",
        "Topics that must be co-partitioned place their keys differently, so joins miss matches or the state "
        "of a key is split.",
        "Write them with the same partitioner, or add `.repartition(n)` after each input.",
    ),
    Pitfall(
        "keys-with-mixed-numbers",
        "Computed keys are equal numbers of different types or scales, such as 1 and 1.0, which can be "
        "different keys.",
        "Convert them to one type and scale, for example with `float()` or `Decimal.quantize()`, and add 0 to "
        "remove the sign of -0.0.",
    ),
    Pitfall(
        "keys-with-utc-offsets",
        "Computed keys are equal times with different UTC offsets, which are different keys.",
        "Convert them to UTC, for example with `astimezone(timezone.utc)`.",
    ),
    Pitfall(
        "computed-key-as-text",
        "A function gets a computed UUID, date, enum or number as text, which may include JSON's quotation marks.",
        'Pass the key\'s type to `group_by` or `rekey`, as in `format=UUID`. `format="str"` keeps the text.',
    ),
    Pitfall(
        "key-schema-ids-mixed",
        "A topic's keys have their schema ids both in headers and in prefixes, so equal keys can differ.",
        'Compare their values with `rekey(lambda key, _: key, "json", with_key=True)`.',
    ),
    Pitfall(
        "table-records-without-keys",
        "A table ignores the records of its topic that have no key.",
        "Write them with keys, or read the topic as a stream and key it with `rekey(col.id).to_table()`, or in "
        "SQL with `GROUP BY id` and `LATEST_BY_OFFSET`. Import files with `streamlog connect --key COLUMN`.",
    ),
    Pitfall(
        "records-without-keys",
        "A join, an aggregation or `to_table` drops records, because they have no keys.",
        'Choose a key first, as in `rekey(col.id)`. Give an optional field a default, as in `col.get("id", "none")`, '
        "or drop those records on purpose with `filter(~col.id.is_null())`.",
    ),
    Pitfall(
        "store-key-split",
        "A store of `process` has a separate value for one key in each of several partitions.",
        "Call `rekey(...)` before `process`, so that the records have the key under which they are stored.",
    ),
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
)
