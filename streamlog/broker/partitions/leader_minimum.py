"""Keep a leader's `min.insync.replicas` in step with its role, as eligible leader replicas (KIP-966) require.

The controller relies on a leader to commit nothing while its ISR is below the minimum. A Kafka broker reads
options and roles from one log, in order. Here they reach a broker as separate requests, so two rules restore
that order. Neither applies without eligible leader replicas, where no election depends on the minimum.
"""

from msgspec.structs import replace

lazy from streamlog.config import TopicConfig
lazy from streamlog.core.cluster.cluster_image import PartitionImage
lazy from streamlog.core.replica.leadership import Leadership


def config_to_apply(
    config: TopicConfig,
    minimum: int | None,
    former: TopicConfig,
    leadership: Leadership | None,
    image: PartitionImage,
) -> TopicConfig:
    """Return a topic's changed options for one replica. A deposed leader does not lower its minimum.

    It does not know yet that it was deposed. With a lower minimum it would commit records that its successor,
    an eligible replica, does not have.
    """
    if leadership is None or minimum is None:
        return config
    if leadership.leader_epoch != image.leader_epoch:
        minimum = former.min_insync_replicas
    return replace(config, min_insync_replicas=max(minimum, config.min_insync_replicas))


def with_minimum(config: TopicConfig, minimum: int | None) -> TopicConfig:
    """Return the options of a leader that is about to learn its role or its ISR, given the controller's minimum.

    The controller may have made replicas eligible under a higher minimum that has not reached this broker yet.
    """
    if minimum is None or minimum == config.min_insync_replicas:
        return config
    return replace(config, min_insync_replicas=minimum)
