"""Send the requests of the consumer group protocol (KIP-848), and summarize their responses."""

from collections.abc import Iterable
from typing import Any

from streamlog.wire.protocol.codec import Message
from tests.support.waiting import until
from tests.wire.wire_client import WireClient

COORDINATOR_ERRORS = (14, 15, 16)


class WireGroup:
    """A group whose members read one topic, so that partitions can be given by number."""

    def __init__(self, client: WireClient, name: str = "billing", topic: str = "orders") -> None:
        self.client, self.name, self.topic = client, name, topic
        self.topic_id = client.call("Metadata", 12, topics=[{"name": topic}])["topics"][0]["topic_id"]
        until(lambda: client.call("FindCoordinator", 3, key=name)["error_code"] == 0)
        until(lambda: self.describe() not in COORDINATOR_ERRORS)

    def join(self, member: str, epoch: int = 0, owned: Iterable[int] | None = (), **fields: Any) -> Any:
        """Send a heartbeat with all the fields that joining requires."""
        required = {"rebalance_timeout_ms": 300_000, "subscribed_topic_names": [self.topic]}
        return self.heartbeat(member, epoch, owned, **required | fields)

    def heartbeat(
        self, member: str, epoch: int, owned: Iterable[int] | None = None, version: int = 1, **fields: Any
    ) -> Any:
        """Return the error code, or the member's epoch and its partitions (None if they are unchanged)."""
        if owned is not None:
            fields["topic_partitions"] = (
                [{"topic_id": self.topic_id, "partitions": [*owned]}] if owned else []
            )
        fields = {"group_id": self.name, "member_id": member, "member_epoch": epoch} | fields
        response = self.client.call("ConsumerGroupHeartbeat", version, **fields)
        assignment = response["assignment"]
        return response["error_code"] or (response["member_epoch"], assignment and _numbers(assignment))

    def describe(self) -> Any:
        """Return the error code, or the state, both epochs, and each member's epoch, assignment and target."""
        [group] = self.client.call("ConsumerGroupDescribe", 1, group_ids=[self.name])["groups"]
        members = {
            m["member_id"]: (m["member_epoch"], _numbers(m["assignment"]), _numbers(m["target_assignment"]))
            for m in group["members"]
        }
        return group["error_code"] or (
            group["group_state"],
            group["group_epoch"],
            group["assignment_epoch"],
            members,
        )

    def commit(self, member: str, epoch: int, partition: int, offset: int = 1, version: int = 9) -> Any:
        """Return the error code."""
        fields = {"group_id": self.name, "member_id": member, "generation_id_or_member_epoch": epoch}
        response = self.client.call(
            "OffsetCommit", version, topics=self._offsets(partition, offset), **fields
        )
        return response["topics"][0]["partitions"][0]["error_code"]

    def commit_in_transaction(self, member: str, epoch: int, partition: int, offset: int = 1) -> Any:
        """Commit an offset and its transaction, and return the error code of the former."""
        call, responses = self.client.call, []

        def has_producer_id() -> bool:
            call("FindCoordinator", 3, key=self.name, key_type=1)
            responses.append(
                call("InitProducerId", 4, transactional_id=self.name, transaction_timeout_ms=60_000)
            )
            return not responses[-1]["error_code"]

        until(has_producer_id)
        producer = {field: responses[-1][field] for field in ("producer_id", "producer_epoch")}
        producer["transactional_id"] = self.name
        fields = {"group_id": self.name, "member_id": member, "generation_id": epoch}
        response = call("TxnOffsetCommit", 5, topics=self._offsets(partition, offset), **producer, **fields)
        assert call("EndTxn", 5, committed=True, **producer)["error_code"] == 0
        return response["topics"][0]["partitions"][0]["error_code"]

    def offsets(self, member: str | None = None, epoch: int = -1) -> Any:
        """Return the error code, or the committed offset of each partition."""
        wanted = {"group_id": self.name, "member_id": member, "member_epoch": epoch, "topics": None}
        [group] = self.client.call("OffsetFetch", 9, groups=[wanted])["groups"]
        partitions = [partition for topic in group["topics"] for partition in topic["partitions"]]
        return group["error_code"] or {p["partition_index"]: p["committed_offset"] for p in partitions}

    def _offsets(self, partition: int, offset: int) -> list[Message]:
        return [
            {"name": self.topic, "partitions": [{"partition_index": partition, "committed_offset": offset}]}
        ]


def _numbers(assignment: Message) -> list[int]:
    return sorted(number for topic in assignment["topic_partitions"] for number in topic["partitions"])
