"""The declarations of the named warnings about the test helpers, benchmarks and replication."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "min-insync-above-replicas",
        "A topic has fewer replicas than its `min.insync.replicas`, so no write is stored that many times.",
        "Create it with a higher `replication_factor`, add replicas with `cluster.reassign()`, or lower "
        "`min_insync_replicas`.",
    ),
    Pitfall(
        "test-clock-ahead",
        "The cluster's clock is ahead of the application's or a Kafka client's, so a delayed job runs immediately "
        "or a new record expires.",
        "Schedule with `delay=` instead of `at=`. Give a Kafka client's record the timestamp "
        "`streamlog_clock.wall_ms()`.",
    ),
)
