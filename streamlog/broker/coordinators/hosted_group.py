"""A group's state machine, together with the coordinator's bookkeeping for it.

In-process members read the group's state from `view`, without sending a request to the broker. Watchers are
notified when the group's state or generation changes.
"""

from streamlog.broker.coordinators.coordinator_shard import CoordinatorShard, HostedMachine
from streamlog.core.group.group_state import State
lazy from streamlog.core.group.group_machine import GroupMachine
lazy from streamlog.core.group.group_state import GroupState, GroupView


class HostedGroup(HostedMachine):
    """A group on the broker that coordinates it."""

    __slots__ = ("_published", "_notified", "is_idle", "stable_generation")

    machine: GroupMachine

    def __init__(self, group_id: str, machine: GroupMachine, shard: CoordinatorShard) -> None:
        super().__init__(group_id, machine, shard)
        self._published: GroupState = machine.last_changed
        self._notified: tuple[State, int] = machine.state, machine.generation
        self.stable_generation = machine.generation  # the last generation counted in the rebalance metric
        self.is_idle = False  # True if unused since the last offset expiry check

    @property
    def group_id(self) -> str:
        return self.name

    @property
    def view(self) -> GroupView:
        """A snapshot of the group's state, built only on demand because that is slow for a large group."""
        return self.machine.view()

    def publish(self) -> None:
        last_changed = self.machine.last_changed
        if last_changed is self._published:
            return  # only offsets or sessions changed: no earlier deadline, and nothing to notify
        if last_changed.state is State.DEAD:  # deleted, so later requests get a new group
            self.machine = self.shard.coordinator.new_machine(self.name)
            last_changed = self.machine.last_changed
        self.shard.deadlines.note(self)
        now = last_changed.state, last_changed.generation
        if now != self._notified:
            self.notify()
            self._notified = now
        self._published = last_changed  # last, so that an interrupted call repeats every step
