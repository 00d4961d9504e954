"""Keep a leader's `min.insync.replicas` in step with its role, as eligible leader replicas (KIP-966) require.

The controller relies on a leader to commit nothing while its ISR is below the minimum. A Kafka broker reads
options and roles from one log, in order. Here they reach a broker as separate requests, so two rules restore
that order. Neither applies without eligible leader replicas, where no election depends on the minimum.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

if TYPE_CHECKING:
    from streamlog.broker.broker import Broker
    from streamlog.broker.partitions.partition import Partition
    from streamlog.config import TopicConfig
    from streamlog.core.cluster.cluster_image import TopicImage


def config_to_apply(
    broker: Broker, topic: TopicImage, partition: Partition, config: TopicConfig
) -> TopicConfig:
    """Return a topic's changed options for one replica. A deposed leader does not lower its minimum.

    It does not know yet that it was deposed. With a lower minimum it would commit records that its successor,
    an eligible replica, does not have.
    """
    leadership = partition.leadership
    minimum = broker.metadata.min_isr_for_elr(topic)
    if leadership is None or minimum is None:
        return config
    if leadership.leader_epoch != topic.partitions[partition.number].leader_epoch:
        minimum = partition.config.min_insync_replicas
    return replace(config, min_insync_replicas=max(minimum, config.min_insync_replicas))


def adopt_minimum(broker: Broker, topic: TopicImage, partition: Partition) -> None:
    """Apply the controller's current minimum to a leader that is about to learn its role or its ISR.

    The controller may have made replicas eligible under a higher minimum that has not reached this broker yet.
    """
    minimum = broker.metadata.min_isr_for_elr(topic)
    if minimum is not None and minimum != partition.config.min_insync_replicas:
        partition.configure(replace(partition.config, min_insync_replicas=minimum))
