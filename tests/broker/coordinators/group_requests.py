"""A broker with a manual clock, and the requests of group members."""

from pathlib import Path
from typing import Any

from streamlog.broker.turns.turn import Tick
from streamlog.cluster.cluster import BrokerCluster
from streamlog.core.group import group_events as events
from streamlog.record import TopicPartition
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from tests.broker.builders import opened

T0 = TopicPartition("t", 0)


def join(cluster: BrokerCluster, group: str, **options: Any) -> events.JoinGroupReply:
    options = {"session_timeout_ms": 10_000, "rebalance_timeout_ms": 30_000, **options}
    event = events.JoinGroup(token=0, protocols=(("range", b""),), incarnation=cluster.incarnation, **options)
    reply: events.JoinGroupReply = cluster.call_group(group, event)
    return reply


def sync(cluster: BrokerCluster, group: str, joined: events.JoinGroupReply) -> None:
    event = events.SyncGroup(
        token=0,
        member_id=joined.member_id,
        generation=joined.generation,
        assignments=((joined.member_id, b"all"),),
    )
    cluster.call_group(group, event)


class Clocked:
    """A cluster with a manual clock."""

    def __init__(self, path: Path, **options: Any) -> None:
        self.clock = ManualClock(1_000_000)
        self.cluster = opened(path, ThreadedRuntime(self.clock), **options)
        self.cluster.create_topic("t", 1, 1, {})

    def tick(self, ms: int) -> None:
        self.clock.advance(ms)
        self.cluster.broker.call(Tick())
