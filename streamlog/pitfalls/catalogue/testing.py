"""The declarations of the named warnings about the test helpers, benchmarks and replication."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "driver-topic-unused",
        "A `TopologyDriver` test reads a topic that the application does not write, or sends bytes to one of "
        "its outputs. Its assertions then hold whatever the application does.",
        "Send to the application's inputs, and read its outputs.",
    ),
    Pitfall(
        "min-insync-above-replicas",
        "A topic has fewer replicas than its `min.insync.replicas`, so no write is stored that many times.",
        "Create it with a higher `replication_factor`, add replicas with `cluster.reassign()`, or lower "
        "`min_insync_replicas`.",
    ),
)
