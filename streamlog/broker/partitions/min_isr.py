"""Warn of a topic that can never have as many in-sync replicas as it requires."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Protocol

from streamlog import pitfalls
from streamlog.config import ClusterConfig
from streamlog.core.cluster.cluster_image import TopicImage
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural


class Metadata(Protocol):
    """The part of a client's backend, or of a cluster's brokers, that the check reads."""

    @property
    def config(self) -> ClusterConfig: ...

    def topic(self, name: str) -> TopicImage: ...


def check_min_isr(backend: Metadata, topic: str, given: Mapping[str, object]) -> None:
    """Warn if a topic has fewer replicas than its `min.insync.replicas`.

    `given` has the options that were just set, since the images of a Kafka cluster have none.
    """
    with suppress(StreamlogError):  # another process may have deleted the topic
        image = backend.topic(topic)
        default = 1 if image.is_hidden else backend.config.min_insync_replicas
        minimum = int(str({**image.config, **given}.get("min.insync.replicas") or default))
        replicas = min(len(partition.replicas) - len(partition.removing) for partition in image.partitions)
        if replicas < minimum:
            message = f"min.insync.replicas is {minimum}, but it has only {plural(replicas, 'replica')}"
            pitfalls.warn("min-insync-above-replicas", f"topic {topic!r}", message, count=0)
