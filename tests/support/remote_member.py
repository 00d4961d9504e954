"""A group member whose requests a test sends manually, like a client in another process."""

from typing import Any

from streamlog import TopicPartition
from streamlog.broker.turns.pending import Pending
from streamlog.core.group import consumer_protocol, group_events

COOPERATIVE = "cooperative-sticky"


class RemoteMember:
    """The first member and therefore the leader of its group. Other members wait for its assignment."""

    def __init__(self, backend: Any, group_id: str, topic: str) -> None:
        self._backend = backend
        self._group_id = group_id
        self._topic = topic
        self._joined = self.join("")

    @property
    def has_joined(self) -> bool:
        return self._joined.done

    def join(self, member_id: str = "remote") -> Pending:
        subscription = consumer_protocol.Subscription(topics=(self._topic,))
        self._joined = self._post(
            group_events.JoinGroup(
                token=0,
                member_id=member_id,
                new_member_id="remote",
                client_id="remote",
                group_instance_id=None,
                session_timeout_ms=30_000,
                rebalance_timeout_ms=30_000,
                protocols=((COOPERATIVE, consumer_protocol.encode_subscription(subscription)),),
            )
        )
        return self._joined

    def give_others(self, *partitions: TopicPartition) -> None:
        """Assign the given partitions to the other member."""
        reply = self._joined.reply
        assert isinstance(reply, group_events.JoinGroupReply) and reply.leader == "remote"
        [other] = [member.member_id for member in reply.members if member.member_id != "remote"]
        assigned = consumer_protocol.Assignment(partitions=partitions)
        self._post(
            group_events.SyncGroup(
                token=0,
                member_id="remote",
                generation=reply.generation,
                group_instance_id=None,
                protocol_type="consumer",
                protocol=COOPERATIVE,
                assignments=(
                    (other, consumer_protocol.encode_assignment(assigned)),
                    ("remote", consumer_protocol.encode_assignment(consumer_protocol.Assignment())),
                ),
            )
        )

    def _post(self, event: Any) -> Pending:
        pending: Pending = self._backend.post_group(self._group_id, event)
        return pending
