"""The evidence for `settle` of the members that a coordinator does not list: joining ones and former ones."""

from collections.abc import Iterator

from streamlog.backends.local.membership import Membership
from streamlog.broker.coordinators.read_history import Start, history_of
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.services.internals import backend_of, consumers_of
from streamlog.core.cluster.cluster_image import SCHEDULE_PREFIX
from streamlog.record import TopicPartition
from streamlog.testing.leaks import listeners_of
lazy from streamlog.client.cluster.cluster import Cluster


def unfinished_joins(cluster: Cluster) -> Iterator[tuple[str, bool]]:
    """Yield the group of each consumer that has begun to join, and whether that consumer is still trying.

    A consumer that has never polled does not count, because a test may keep it to read the results later.
    """
    for listener in listeners_of(cluster):
        yield from listener.readers.unfinished_joins()
    for engine in map(engine_of, consumers_of(cluster)):
        membership, name = engine.membership, str(engine.config.group_id)
        if membership is None or engine.assignment.is_known or name.startswith(SCHEDULE_PREFIX):
            continue
        if isinstance(membership, Membership):
            has_joined = membership.known_as[1] >= 0
        else:
            has_joined = bool(cluster.consumer_group(name).members())
        if not has_joined and (engine.traffic.last_poll_ms is not None or engine.caller is not None):
            yield name, True


def known_starts(cluster: Cluster, group: str) -> dict[TopicPartition, Start]:
    """Return a start for each partition of the topics that a group has subscribed to. It is 0 if unknown."""
    backend = backend_of(cluster)
    topics = dict(backend.topics)
    # In a shared directory, the listeners have another backend than the consumers.
    backends = dict.fromkeys([backend, *(listener.cluster for listener in listeners_of(cluster))])
    return {
        TopicPartition(name, number): starts.get(number, Start(0, False))
        for history in map(history_of, backends)
        for name, starts in history.starts(group, topics).items()
        for number in range(len(topics[name].partitions))
    }


def with_unchecked_timers(cluster: Cluster, since_us: int) -> Iterator[str]:
    """Yield the groups of streams applications that have not looked at the clock since a time, and wake them."""
    for consumer in consumers_of(cluster):
        engine = engine_of(consumer)
        if (checked_us := engine.traffic.timers_checked_us) is not None and checked_us < since_us:
            consumer.wakeup()
            yield str(engine.config.group_id)
