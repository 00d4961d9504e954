"""The immutable values that describe a group of the consumer protocol (KIP-848).

`group_records` stores them as they are, so their field names are part of the storage format, and a new field
needs a default.

Sources: Kafka ConsumerGroupMember, ConsumerGroup; KIP-1251 (assignment epochs).
"""

from typing import Final, NamedTuple

import msgspec

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2
"""The epoch of a static member that has stopped. It keeps its partitions until its session expires."""


class PartitionId(NamedTuple):
    """A partition. The topic id distinguishes it from the same partition of a recreated topic."""

    topic: str
    number: int
    topic_id: str


class ConsumerMember(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member's subscription, its current partitions and its target assignment."""

    member_id: str
    group_instance_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    rack: str | None = None
    rebalance_timeout_ms: int = -1
    assignor: str | None = None
    topic_names: tuple[str, ...] = ()
    pattern: str = ""
    matched_topics: tuple[str, ...] = ()
    """The topics that match `pattern`."""
    epoch: int = JOIN_EPOCH
    previous_epoch: int = JOIN_EPOCH
    """The epoch that the member still sends if the last response was lost."""
    assigned: dict[PartitionId, int] = {}
    """The partitions that the member may read, each with the epoch in which it was assigned."""
    revoking: dict[PartitionId, int] = {}
    """The partitions that were removed from `assigned`, until the member confirms that it released them."""
    target: tuple[PartitionId, ...] = ()
    must_revoke_all: bool = False
    """Whether a forced rebalance takes all partitions from the member before it gets its target."""

    @property
    def topics(self) -> tuple[str, ...]:
        """The sorted topics that the member subscribes to, by name or by pattern."""
        return tuple(sorted({*self.topic_names, *self.matched_topics}))

    @property
    def held(self) -> dict[PartitionId, int]:
        """The partitions that no other member may be given."""
        return self.assigned | self.revoking

    def is_reconciled(self, target_epoch: int) -> bool:
        """Return whether the member has exactly its target assignment."""
        return self.epoch == target_epoch and not self.revoking and self.assigned.keys() == set(self.target)


class TargetMetadata(msgspec.Struct, frozen=True):
    """The inputs from which the members' target assignments were computed."""

    epoch: int
    """The group epoch at that time, which Kafka calls the assignment epoch."""
    topics: dict[str, tuple[str, int]] = {}
    """The id and partition count of each subscribed topic that existed."""
