"""The share group methods of `Cluster`. Their implementation builds on this package, so its import is lazy."""

from typing import Any, cast
lazy from collections.abc import Mapping

from streamlog.client import signatures
from streamlog.client.cluster_core import ClusterCore, check_open
from streamlog.client.handles import (
    TopicList,
)
from streamlog.client.signatures import typed_as
lazy from streamlog.client.queues.share_group import ShareGroup, open_group
lazy from streamlog.client.services.cluster_clients import ClusterClients


class ShareGroupsMixin(ClusterCore):
    """The `share_group` method and the `share_groups` property of `Cluster`."""

    @typed_as(signatures.share_group)
    def share_group(
        self,
        group_id: str,
        topics: TopicList | None = None,
        *,
        config: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> ShareGroup:
        """Return a job queue: a share group, whose consumers take and acknowledge single records (KIP-932).

        The group is created if necessary. Group options are stored, and apply until they are given another
        value. `None` resets one.

        Args:
            group_id: The name of the group.
            topics: A topic name or several. They can be omitted if you only inspect or manage the group.
            config: Options under Kafka's names.
            **options: Options as keywords: those of `ShareGroupConfig` and `ShareConsumerConfig`, and for
                `ShareGroup.schedule` the producer's serializers, `partitioner` and `max_request_size`.

        Returns:
            The group.

        Raises:
            InvalidGroupIdError: `group_id` is empty or is not a string.
            ConfigError: An option is unknown or has an invalid value.
        """
        check_open(self)
        return open_group(cast("ClusterClients", self), group_id, topics, config, options)
