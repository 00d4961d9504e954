"""Leaving a group in a way that survives a coordinator failover.

A coordinator persists the members of each generation, but not their departures. If it fails before the group
has rebalanced, the next coordinator still counts the departed member, and the others would have to wait for
its session to expire (as they do in Kafka). A departed member therefore repeats its LeaveGroup whenever
leaders change, for as long as its session would have lasted.
"""

from typing import Final

from streamlog import pitfalls
from streamlog.client.retrying import call_any_coordinator
from streamlog.config import ConsumerConfig
from streamlog.core.group.group_events import LeaveGroup, LeavingMember
from streamlog.errors import ClosedError
lazy from streamlog.broker.turns.turn import Pending
lazy from streamlog.client.backend import WritableBackend

RETRY_BACKOFF_MS: Final = 50
"""Initial backoff before a rejected LeaveGroup is resent. It doubles up to the heartbeat interval."""


def leave_group(
    backend: WritableBackend, group_id: str, member_id: str, config: ConsumerConfig, *, wait: bool
) -> None:
    """Send LeaveGroup to the coordinator. Raises a retriable error if none is available in time."""
    event = LeaveGroup(token=0, members=(LeavingMember(member_id),))
    departed = Departed(backend, group_id, event, config)
    departed.is_leaving = wait
    if backend.is_replicated:
        backend.heartbeats.add(departed)
    try:
        if wait:
            call_any_coordinator(backend, group_id, event, config.default_api_timeout_ms)
        else:
            departed.send()
    except ClosedError:
        pass  # the cluster was closed first, which ended the membership
    finally:
        departed.is_leaving = False


def warn_poll_timeout(group_id: str, config: ConsumerConfig) -> None:
    """Log Kafka's "consumer poll timeout has expired" warning for a member that is being removed."""
    pitfalls.warn(
        "poll-interval-exceeded",
        f"group {group_id!r}",
        f"a member is removed because it did not poll within max_poll_interval_ms={config.max_poll_interval_ms}; "
        "the records that it is processing will be delivered again, possibly to the same consumer",
    )


class Departed:
    """A member that has left its group. The heartbeat thread repeats its LeaveGroup when necessary."""

    has_left = True

    def __init__(
        self, backend: WritableBackend, group_id: str, event: LeaveGroup, config: ConsumerConfig
    ) -> None:
        self._interval_ms = config.heartbeat_interval_ms
        self._backend = backend
        self._group_id = group_id
        self._event = event
        self._session_ms = config.session_timeout_ms
        self._since_ms = backend.runtime.clock.monotonic_ms()
        self._leaders_seen = backend.leaders_version
        self._request: Pending | None = None
        self._backoff_ms = RETRY_BACKOFF_MS
        # Always resend once, because the first LeaveGroup may have overtaken a JoinGroup.
        self._was_resent = False
        self.is_leaving = False  # true while a caller is sending the LeaveGroup itself and waiting for it

    @property
    def heartbeat_interval_ms(self) -> int:
        """The retry interval. It is short until the LeaveGroup succeeds, as other members are waiting."""
        request = self._request
        return (
            self._interval_ms
            if request is None or (request.done and request.error is None)
            else self._backoff_ms
        )

    def send(self) -> None:
        self._request = self._backend.post_group(self._group_id, self._event)

    def heartbeat(self, now_ms: int) -> None:
        request = self._request
        if self.is_leaving:
            return
        if self._leaders_seen != self._backend.leaders_version:
            self._leaders_seen = self._backend.leaders_version
            # A new coordinator restarts the members' sessions when it loads the group.
            self._since_ms = now_ms
            self._backoff_ms = RETRY_BACKOFF_MS
        elif now_ms - self._since_ms > self._session_ms:
            self._backend.heartbeats.remove(self)
            return
        elif request is not None and (not request.done or (self._was_resent and request.error is None)):
            return
        elif request is not None and request.error is not None:
            self._backoff_ms = min(2 * self._backoff_ms, self._interval_ms)
        self._was_resent = True
        self.send()

    def excuse(self, late_ms: int) -> None:
        """Do nothing, because a departed member has no poll deadline."""
