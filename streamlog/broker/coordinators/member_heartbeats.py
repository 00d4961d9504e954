"""The thread that sends heartbeats for in-process group members and detects those that stopped polling.

Source: Kafka HeartbeatThread. Kafka has one per consumer, and streamlog has one per cluster.
"""

from typing import Protocol

from streamlog.broker.coordinators.deadlines import LATE_MS_MAX
from streamlog.errors import StreamlogError
from streamlog.runtime import Runtime, Service


class Member(Protocol):
    """An in-process group member."""

    has_left: bool
    """Whether the member has left its group and only needs to resend LeaveGroup to a new coordinator."""

    @property
    def heartbeat_interval_ms(self) -> int: ...
    def heartbeat(self, now_ms: int) -> None:
        """Send a heartbeat, or leave the group if the consumer has not polled for too long."""

    def excuse(self, late_ms: int) -> None:
        """Extend the poll deadline by `late_ms`, the time for which the process was paused."""


class Heartbeats:
    """The heartbeat thread of one cluster. It starts when the first member is added."""

    def __init__(self, runtime: Runtime) -> None:
        self._members: dict[Member, int] = {}
        self._clock = runtime.clock
        self._lock = runtime.turn_lock()  # a turn run by a finalizer may call `leaders_changed`
        self._service = Service(runtime, "streamlog-heartbeats", self.serve)

    def __repr__(self) -> str:
        return f"Heartbeats({len(self._members)} members)"

    def add(self, membership: Member) -> None:
        with self._lock:
            self._members[membership] = self._clock.monotonic_ms() + membership.heartbeat_interval_ms
        self._service.wake()

    def remove(self, membership: Member) -> None:
        with self._lock:
            self._members.pop(membership, None)

    def leaders_changed(self) -> None:
        """Make members that have left resend LeaveGroup.

        Departures are not persisted until the next rebalance, so a new coordinator may still list them.
        """
        with self._lock:
            gone = self._gone()
            self._members.update(dict.fromkeys(gone, self._clock.monotonic_ms()))
        if gone:
            self._service.wake()

    def members(self) -> list[Member]:
        """Return the in-process group members."""
        with self._lock:
            return list(self._members)

    def wake(self) -> None:
        """Wake the thread so that it rereads the clock, which may have jumped."""
        self._service.wake()

    def stop(self) -> None:
        self._service.stop()

    def _due(self, now_ms: int) -> list[tuple[Member, int]]:
        return [(member, due_ms) for member, due_ms in self._members.items() if due_ms <= now_ms]

    def _gone(self) -> list[Member]:
        return [member for member in self._members if member.has_left]

    def serve(self, now_ms: int) -> int | None:
        with self._lock:
            due = self._due(now_ms)
            planned = {member: now_ms + member.heartbeat_interval_ms for member, _ in due}
            self._members.update(planned)
        for member, due_ms in due:
            if now_ms - due_ms > LATE_MS_MAX:  # the whole process was paused, including the members
                member.excuse(now_ms - due_ms)
            try:
                member.heartbeat(now_ms)
            except StreamlogError:
                continue  # closing or disk full; the next heartbeat or poll reports the error
        with self._lock:
            for member, due_ms in planned.items():
                if not member.has_left or self._members.get(member) != due_ms:
                    continue  # still a member, or rescheduled to run immediately
                # A departed member's interval depends on the result of its LeaveGroup, so read it again.
                self._members[member] = now_ms + member.heartbeat_interval_ms
            return min(self._members.values(), default=None)
