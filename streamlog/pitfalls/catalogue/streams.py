"""The declarations of the named warnings about stream processing."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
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
