"""`SharedCluster`, the value of the fixtures `streamlog_module` and `streamlog_session`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any

from streamlog.client.cluster.addresses import Addresses
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural
from streamlog.testing.fixtures import fresh_cluster
from streamlog.testing.moving_clock import MovingClock
from streamlog.testing.observing import observing
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.testing.emptying import empty
lazy from streamlog.testing.request_faults import Faults


class SharedCluster(Addresses):
    """An in-memory cluster for several tests, with a `kafka_bootstrap` and a `schema_registry_url`.

    Attributes:
        cluster: The cluster.
        clock: Its clock.
        options: The options that it was opened with.
    """

    def __init__(self, cluster: Cluster, clock: MovingClock, options: dict[str, Any]) -> None:
        super().__init__(cluster)
        self.clock, self.options = clock, options

    @cached_property
    def faults(self) -> Faults:
        """Fault injection for its clients."""
        return Faults(self.cluster)

    def reset(self, *, keep_topics: bool = False, keep_state: bool = False) -> None:
        """Delete all topics, groups, job queues, SQL definitions, schemas and faults, and restart stopped brokers.

        The addresses remain valid. So do the ids of schemas, which serializers cache.

        Args:
            keep_topics: Delete the records instead of the topics, and keep the schemas and the groups that have
                members. Use this while a service is running. Delayed jobs are cancelled.
            keep_state: Accept that a running service keeps its stores and periodic jobs.

        Raises:
            IllegalStateError: A consumer is still in its group, and `keep_topics` is false. Or a running service
                has stores or periodic jobs, and `keep_state` is false; then nothing has been deleted.
        """
        with suppress(KeyError):
            vars(self)["faults"].clear()
        empty(self.cluster, keep_topics, keep_state)


@contextmanager
def shared_cluster(options: dict[str, Any], seed: int) -> Iterator[SharedCluster]:
    """Open the cluster of a module or a session."""
    clock = MovingClock()
    with fresh_cluster(options, clock, seed) as cluster:
        yield SharedCluster(cluster, clock, options)


@contextmanager
def rejecting_mix_ups(exported: Cluster, own: Cluster, fail: Callable[[str], object]) -> Iterator[None]:
    """Fail a test that has a topic in its own cluster, if the application writes to that of `streamlog_env`."""
    before = _end_offsets(exported)
    yield
    own_topics = [] if own.closed else own.topics
    for topic, end in _end_offsets(exported).items():
        if topic in own_topics and (count := end - before.get(topic, 0)) > 0:
            fail(
                f"the application wrote {plural(count, 'record')} to topic {topic!r} in the cluster of "
                "streamlog_env, but streamlog_cluster is another cluster. Use streamlog_session.cluster in this test; "
                "if it needs two clusters, open the second with streamlog.open(':memory:')"
            )


def _end_offsets(cluster: Cluster) -> dict[str, int]:
    with observing(), suppress(StreamlogError):  # a test may have stopped its brokers
        return {name: sum(part.high_watermark for part in cluster.topic(name)) for name in cluster.topics}
    return {}
