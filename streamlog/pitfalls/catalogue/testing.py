"""The declarations of the named warnings about the test helpers, benchmarks and replication."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "driver-topic-unused",
        "A `TopologyDriver` test reads a topic that the application does not write, or sends to an output, so its "
        "assertions prove nothing.",
        "Send to the application's inputs, and read its outputs.",
    ),
    Pitfall(
        "min-insync-above-replicas",
        "A topic has fewer replicas than its `min.insync.replicas`, so no write is stored that many times.",
        "Create it with a higher `replication_factor`, add replicas with `cluster.reassign()`, or lower "
        "`min_insync_replicas`.",
    ),
    Pitfall(
        "driver-hides-partitions",
        "`TopologyDriver` gives an input one partition, which hides a join that cannot start or windows that "
        "stay open on the real topic.",
        'Pass `partitions="declared"` to the driver, or state the counts, as in `partitions={topic: 1}`.',
    ),
    Pitfall(
        "test-clock-ahead",
        "The cluster's clock is ahead of the application's or a Kafka client's, so a delayed job runs immediately "
        "or a new record expires.",
        "Schedule with `delay=` instead of `at=`. Give a Kafka client's record the timestamp "
        "`streamlog_clock.wall_ms()`.",
    ),
    Pitfall(
        "reset-keeps-state",
        "`reset(keep_topics=True)` leaves a running service its stores and periodic jobs, which affect the next test.",
        "Stop the service before the reset, or pass `keep_state=True` if the tests expect this.",
    ),
    Pitfall(
        "benchmark-writes-real-topic",
        "A pipeline writes to one of the application's own topics during a benchmark, so its consumers get "
        "made-up records.",
        "Declare the handler's topics on the temporary cluster that `setup=` receives, or return its results and "
        "pass `output=`.",
    ),
)
