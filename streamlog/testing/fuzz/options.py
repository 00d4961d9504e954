"""The random configuration of a simulation run: cluster size, cluster options and client timeouts."""

import random
from contextlib import contextmanager
from typing import Any
lazy from collections.abc import Iterator

import msgspec

from streamlog.broker.partitions import deletion


class Options(msgspec.Struct, frozen=True):
    """The configuration of one run, derived from its seed."""

    brokers: int
    replication_factor: int
    min_insync_replicas: int
    partitions: int
    acks: tuple[str | int, ...]
    cluster: dict[str, Any]
    sync: str
    request_timeout_ms: int
    delivery_timeout_ms: int
    session_timeout_ms: int
    loose_topic: bool
    deletion: tuple[int, int]
    """The number of batches that a log deletion removes at a time, and the pause in between, in ms."""
    consumer_protocol: bool = False
    """Whether the run includes a group with the consumer protocol (KIP-848)."""
    job_queue: bool = False
    """Whether the run includes a share group (KIP-932)."""
    event_store: bool = False
    """Whether the run includes an event store."""


def draw(seed: int) -> Options:
    """Derive the options for a seed."""
    rng = random.Random(f"options {seed}")
    brokers = rng.choice((1, 2, 3, 3, 3, 3, 4, 5))
    factor = rng.randint(min(2, brokers), min(3, brokers))
    lag_ms = rng.choice((500, 1_000, 2_000, 5_000, 10_000))
    broker_session_ms = rng.choice((1_500, 3_000, 6_000, 9_000))
    options = Options(
        brokers,
        factor,
        rng.randint(1, factor),
        rng.randint(1, 3),
        ("all", rng.choice(("all", 1)), rng.choice((0, 1, "all"))),
        {
            "broker_session_timeout_ms": broker_session_ms,
            "broker_heartbeat_interval_ms": broker_session_ms // 3,
            "replica_lag_time_max_ms": lag_ms,
            "replica_fetch_wait_max_ms": min(500, lag_ms),
            "replica_fetch_backoff_ms": rng.choice((100, 1_000)),
            "replica_fetch_max_bytes": rng.choice((1, 1 << 20)),
            "num_replica_fetchers": rng.choice((1, 1, 2)),
            "replica_high_watermark_checkpoint_interval_ms": rng.choice((500, 5_000)),
            "flush_ms": rng.choice((200, 1_000, 5_000)),
            "offsets_topic_num_partitions": rng.randint(1, 3),
            "group_consumer_session_timeout_ms": 6_000,
            "transaction_state_log_num_partitions": 2,
            "auto_leader_rebalance_enable": rng.random() < 0.5,
            "leader_imbalance_check_interval_seconds": 10,
            "eligible_leader_replicas": False,
        },
        rng.choice(("off", "off", "normal", "full")),
        rng.choice((500, 1_000, 3_000)),
        rng.choice((4_000, 10_000, 20_000)),
        rng.choice((6_000, 10_000)),
        rng.random() < 0.5 and brokers > 1,
        rng.choice(((1024, 1), (3, 50), (20, 1_000))),
        rng.random() < 0.4,
        seed % 3 == 1,
        seed % 10 == 9,
    )
    return _with_elr(options) if seed % 8 >= 5 else options


def _with_elr(options: Options) -> Options:
    """Enable eligible leader replicas, with the options under which they prevent a loss of records."""
    min_isr = min(2, options.replication_factor)
    return msgspec.structs.replace(
        options,
        min_insync_replicas=max(min_isr, options.min_insync_replicas),
        cluster={**options.cluster, "eligible_leader_replicas": True, "min_insync_replicas": min_isr},
        sync="off",
    )


@contextmanager
def deleting(batches: int, pause_ms: int) -> Iterator[None]:
    """Temporarily change how fast logs are deleted, so that a broker can crash during a deletion."""
    before = deletion.SLICE_BATCHES, deletion.SLICE_PAUSE_MS
    deletion.SLICE_BATCHES, deletion.SLICE_PAUSE_MS = batches, pause_ms
    try:
        yield
    finally:
        deletion.SLICE_BATCHES, deletion.SLICE_PAUSE_MS = before
