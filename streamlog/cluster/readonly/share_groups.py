"""The state of share groups for read-only clusters, read from their log up to the high watermark."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from streamlog.broker.partitions.log_fold import LogFold
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.core.share.share_events import DescribeShareGroup, ShareGroupView
from streamlog.core.share.share_machine import ShareMachine
from streamlog.core.share.share_records import decode_key
from streamlog.storage import guests

if TYPE_CHECKING:
    from streamlog.cluster.readonly.reader import ClusterReader
    from streamlog.core.share.share_state import ShareMember


def stored_share_groups(cluster: ClusterReader) -> dict[str, ShareGroupView]:
    """Return all groups, sorted by id. Kafka clients are not stored, so their records count as released."""
    topic, owner = cluster.topics.get(SHARE_STATE_TOPIC), cluster.owner_incarnation()
    machines: dict[str, ShareMachine] = {}
    for number in range(0 if topic is None else len(topic.partitions)):
        for key, value in cluster.partition(SHARE_STATE_TOPIC, number).fold(LogFold).latest.items():
            group_id = decode_key(key).group_id
            machines.setdefault(group_id, ShareMachine(group_id)).replay(key, value, 0)

    def is_alive(member: ShareMember) -> bool:
        return owner in ("", member.incarnation) or guests.member_survives(cluster.directory.location, member)

    views = {}
    for group_id, machine in sorted(machines.items()):
        machine.finish_loading(0, "", is_alive)
        [(_, view)] = machine.handle(
            DescribeShareGroup(with_spans=True), 0, cluster.runtime.clock.wall_ms()
        ).replies
        views[group_id] = cast(ShareGroupView, view)
    return views
