"""Consumer groups for read-only clusters, built by incrementally replaying `__consumer_offsets`.

State that is not in the log, such as pending joins and session deadlines, is not available. A group shows the
members in its last record only if they belong to the directory's current owner (the process that has it open
for writing) or to a live guest. Members of a killed process are omitted, because the next owner would drop them.
"""

from collections.abc import Callable, Sequence
from typing import NoReturn

import msgspec

from streamlog.broker.partitions.log_fold import LogFold, no_pause
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.core.group.group_records import decode_key
from streamlog.core.group.group_state import GroupLimits, GroupView, Member
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.cluster.readonly.reader import ClusterReader
lazy from streamlog.core.coordinator_partition import coordinator_partition
lazy from streamlog.core.group.group_machine import GroupMachine
lazy from streamlog.storage import guests


class StoredGroup(msgspec.Struct, frozen=True):
    """The current state of a group according to its log."""

    group_id: str
    machine: "GroupMachine"
    view: GroupView


class GroupsFold(LogFold):
    """The groups stored in one partition of `__consumer_offsets`."""

    __slots__ = ("machines",)

    def __init__(self, log_id: int) -> None:
        super().__init__(log_id)
        self.machines: dict[str, GroupMachine] = {}

    def start(self, pieces: Sequence[bytes] | None, pause: Callable[[], object] = no_pause) -> bool:
        is_there = super().start(pieces, pause)
        for key, value in self.latest.items():
            self._replay(key, value)
        return is_there

    def put(self, key: bytes, value: bytes | None) -> None:
        super().put(key, value)
        self._replay(key, value)

    def _replay(self, key: bytes, value: bytes | None) -> None:
        decoded = decode_key(key)
        if decoded is None:
            return  # a record type that this version does not know
        machine = self.machines.get(decoded.group_id)
        if machine is None:
            machine = self.machines[decoded.group_id] = GroupMachine(
                decoded.group_id, GroupLimits(), "", _no_new_member
            )
        machine.replay(key, value, 0)


def _no_new_member(client_id: str) -> str:
    raise AssertionError("members cannot join a group in a read-only cluster")


class StoredGroups:
    """The lookup methods of a group coordinator, for read-only clusters."""

    def __init__(self, cluster: ClusterReader) -> None:
        self._cluster = cluster
        self._folds: dict[int, GroupsFold] = {}
        self._lock = cluster.runtime.lock()

    def group(self, group_id: str) -> StoredGroup | None:
        """Return the group, or None if it has never had a member or a commit."""
        topic = self._cluster.topics.get(CONSUMER_OFFSETS_TOPIC)
        if topic is None:
            return None
        with self._lock:
            fold = self._follow(coordinator_partition(group_id, len(topic.partitions)))
            machine = fold.machines.get(group_id)
            return None if machine is None else self._without_stale_members(machine)

    def groups(self) -> list[StoredGroup]:
        """Return all groups, sorted by id."""
        topic = self._cluster.topics.get(CONSUMER_OFFSETS_TOPIC)
        if topic is None:
            return []
        with self._lock:
            machines: dict[str, GroupMachine] = {}
            for number in range(len(topic.partitions)):
                machines.update(self._follow(number).machines)
            return [self._without_stale_members(machines[group_id]) for group_id in sorted(machines)]

    def committed(
        self, group_id: str, partitions: Sequence[TopicPartition] | None
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the committed offsets of these partitions (None for all), omitting those without one."""
        group = self.group(group_id)
        return {} if group is None else group.machine.current_offsets(partitions, self._cluster.topics)

    def get_or_create(self, group_id: str) -> NoReturn:
        self._cluster.refuse_write(f"joining group {group_id!r}")

    def _follow(self, number: int) -> GroupsFold:
        partition = self._cluster.partition(CONSUMER_OFFSETS_TOPIC, number)
        fold = self._folds[number] = partition.fold(GroupsFold, self._folds.get(number))
        return fold

    def _survives(self, member: Member) -> bool:
        return guests.is_alive(self._cluster.directory.location, member.incarnation)

    def _without_stale_members(self, machine: GroupMachine) -> StoredGroup:
        """Return the group without the members that joined under an earlier owner of the directory."""
        fork = machine.fork()
        if fork.view().members:
            incarnation = self._cluster.owner_incarnation()
            if incarnation != "":  # if a live owner's incarnation is unknown, trust the stored members
                fork.incarnation = incarnation or "nobody"
                decision = fork.finish_loading(0, None, self._survives)
                fork.apply(decision)
        return StoredGroup(machine.group_id, fork, fork.view())
