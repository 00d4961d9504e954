"""The state of share groups for read-only clusters, read from their log up to the high watermark."""

from collections.abc import Callable, Sequence
from typing import cast

from streamlog.broker.partitions.log_fold import LogFold, no_pause
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.share.share_events import DescribeShareGroup, ShareGroupView
from streamlog.core.share.share_machine import ShareMachine
from streamlog.core.share.share_records import decode_key
from streamlog.storage import guests
lazy from streamlog.cluster.readonly.reader import ClusterReader
lazy from streamlog.core.share.share_state import ShareMember


class _GroupsFold(LogFold):
    """The records in one partition of the state topic, by group."""

    __slots__ = ("groups",)

    def __init__(self, log_id: int) -> None:
        super().__init__(log_id)
        self.groups: dict[str, dict[bytes, bytes]] = {}

    def start(self, pieces: Sequence[bytes] | None, pause: Callable[[], object] = no_pause) -> bool:
        is_there = super().start(pieces, pause)
        for key, value in self.latest.copy().items():
            self.put(key, value)
        return is_there

    def put(self, key: bytes, value: bytes | None) -> None:
        group_id = decode_key(key).group_id
        records = self.groups.setdefault(group_id, {})
        if value is not None:
            records[key] = value
        else:
            records.pop(key, None)
            if not records:
                del self.groups[group_id]


class StoredShareGroups:
    """The groups of one read-only cluster. Kafka clients are not stored, so their records count as released."""

    def __init__(self, cluster: ClusterReader) -> None:
        self._cluster = cluster
        self._folds: dict[int, _GroupsFold] = {}
        self._lock = cluster.runtime.lock()

    def view(self, group_id: str) -> ShareGroupView | None:
        """Return one group, or None if nothing is stored for it."""
        number = coordinator_partition(group_id, len(self._cluster.topic(SHARE_STATE_TOPIC).partitions))
        records = self._records(number, group_id).get(group_id)
        return self._view(group_id, records, self._cluster.owner_incarnation()) if records else None

    def views(self) -> dict[str, ShareGroupView]:
        """Return all groups, sorted by id."""
        topic, owner = self._cluster.topics.get(SHARE_STATE_TOPIC), self._cluster.owner_incarnation()
        groups: dict[str, dict[bytes, bytes]] = {}
        for number in range(0 if topic is None else len(topic.partitions)):
            groups |= self._records(number, None)
        return {group_id: self._view(group_id, groups[group_id], owner) for group_id in sorted(groups)}

    def _records(self, number: int, only: str | None) -> dict[str, dict[bytes, bytes]]:
        with self._lock:
            partition = self._cluster.partition(SHARE_STATE_TOPIC, number)
            # An exception must not leave a fold that is partly updated.
            fold = self._folds[number] = partition.fold(_GroupsFold, self._folds.pop(number, None))
            names = fold.groups if only is None else fold.groups.keys() & {only}
            return {name: dict(fold.groups[name]) for name in names}

    def _view(self, group_id: str, records: dict[bytes, bytes], owner: str | None) -> ShareGroupView:
        cluster = self._cluster

        def is_alive(member: ShareMember) -> bool:
            return owner in ("", member.incarnation) or guests.member_survives(
                cluster.directory.location, member
            )

        machine = ShareMachine(group_id)
        for key, value in records.items():
            machine.replay(key, value, 0)
        machine.finish_loading(0, "", is_alive)
        [(_, view)] = machine.handle(
            DescribeShareGroup(with_spans=True), 0, cluster.runtime.clock.wall_ms()
        ).replies
        return cast(ShareGroupView, view)
