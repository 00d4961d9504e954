"""Simulated members of a group with the consumer protocol (KIP-848), which in-process consumers do not use.

They send heartbeats like a Kafka client. While faults are active, they also lose responses, release
partitions late, leave and die.

A member reports its partitions to `OneOwner`, together with the time before which the coordinator may not
remove it. The check thus depends on no coordinator's state, and holds across failovers.
"""

from typing import Final
lazy import random

from streamlog.backends.local.admin import brokers_of
from streamlog.core.group.consumer_members import JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH, PartitionId
from streamlog.core.group.group_events import ConsumerGroupHeartbeat, ConsumerGroupHeartbeatReply
from streamlog.errors import (
    FencedMemberEpochError,
    StreamlogError,
    UnknownMemberIdError,
)
from streamlog.testing.transaction_checkers import OneOwner
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.testing.checks import Checks

GROUP: Final = "consumer-protocol"
TOPIC: Final = "orders"
REQUEST_TIMEOUT_MS: Final = 1_000


class SimulatedMember:
    """One client process, which is restarted with a new member id whenever it stops."""

    def __init__(self, cluster: Cluster, checks: Checks, instance_id: str | None) -> None:
        self._brokers = brokers_of(cluster)
        self._simulation = checks.simulation
        self._checker: OneOwner = checks[OneOwner]
        self._instance_id = instance_id
        self._timeout_ms = self._brokers.config.group_consumer_session_timeout_ms
        self._member_id = ""
        self._epoch = JOIN_EPOCH
        self._must_send_all = True
        self._valid_until_ms = 0
        self._assigned: frozenset[PartitionId] = frozenset()
        self.owned: frozenset[PartitionId] = frozenset()

    def step(self, rng: random.Random, is_faulty: bool) -> None:
        """Send one heartbeat or stop, and then wait."""
        self._member_id = self._member_id or f"member-{rng.getrandbits(64):x}"
        if is_faulty and rng.random() < 0.05:
            self._release_all()
            if rng.random() < 0.8:  # otherwise the process was killed
                self._send(LEAVE_EPOCH if self._instance_id is None else STATIC_LEAVE_EPOCH)
            self._member_id = ""
        else:
            self._heartbeat(loses_response=is_faulty and rng.random() < 0.1)
        self._simulation.sleep(rng.uniform(0.2, 1.0))
        if not is_faulty or rng.random() < 0.4:
            self._own(self._assigned)

    def _heartbeat(self, loses_response: bool) -> None:
        sent_ms = self._simulation.now_ms
        reply = self._send(self._epoch)
        self._must_send_all = True
        if isinstance(reply, (FencedMemberEpochError, UnknownMemberIdError)):
            self._release_all()
        elif isinstance(reply, ConsumerGroupHeartbeatReply) and not loses_response:
            self._epoch, self._must_send_all = reply.member_epoch, False
            if reply.assignment is not None:
                self._assigned = frozenset(reply.assignment)
            if self.owned <= self._assigned:  # otherwise the timeout of a revocation is running
                self._valid_until_ms = sent_ms + self._timeout_ms
            self._own(self.owned | self._assigned)

    def _send(self, epoch: int) -> object:
        event = ConsumerGroupHeartbeat(
            token=0,
            member_id=self._member_id,
            member_epoch=epoch,
            group_instance_id=self._instance_id,
            rebalance_timeout_ms=self._timeout_ms,
            topic_names=(TOPIC,) if self._must_send_all else None,
            owned=frozenset((topic_id, number) for _, number, topic_id in self.owned),
        )
        try:
            reply = self._brokers.call_group(GROUP, event, REQUEST_TIMEOUT_MS)
        except StreamlogError as error:
            self._simulation.note(f"heartbeat with epoch {epoch}: {type(error).__name__}")
            return error
        self._simulation.note(f"heartbeat with epoch {epoch}: {reply}")
        return reply

    def _release_all(self) -> None:
        self._epoch, self._must_send_all, self._assigned = JOIN_EPOCH, True, frozenset()
        self._own(frozenset())

    def _own(self, partitions: frozenset[PartitionId]) -> None:
        self.owned = partitions
        self._checker.on_owned(self._member_id, partitions, self._simulation.now_ms, self._valid_until_ms)
