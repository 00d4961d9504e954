"""A member of the share group "jobs" that reads "orders", with direct control of each request."""

from typing import Any

from streamlog.wire.protocol.codec import Message
from tests.wire.wire_client import WireClient


class Member:
    def __init__(self, client: WireClient, member_id: str = "a") -> None:
        self.client, self.epoch = client, 0
        self.ids = {"group_id": "jobs", "member_id": member_id}
        self.joined = self.heartbeat(0, subscribed_topic_names=["orders"])
        self.topic_id = self.joined["assignment"]["topic_partitions"][0]["topic_id"]

    def heartbeat(self, epoch: int, **fields: Any) -> Message:
        return self.client.call("ShareGroupHeartbeat", 1, **self.ids, member_epoch=epoch, **fields)

    def send(self, name: str, **fields: Any) -> None:
        self.client.send(name, 2, **{**self.ids, "share_session_epoch": self.epoch, **fields})
        self.epoch += 1

    def send_fetch(self, partitions: tuple[int, ...] = (0, 1), **fields: Any) -> None:
        """Send a fetch, which names the partitions only if it opens the session."""
        topic = {"topic_id": self.topic_id, "partitions": [{"partition_index": n} for n in partitions]}
        self.send("ShareFetch", **{"max_records": 100, "topics": [] if self.epoch else [topic], **fields})

    def receive(self) -> Any:
        """Return the error code, or each partition's error code or (first, last, delivery count) ranges."""
        response = self.client.receive()
        return response["error_code"] or {
            part["partition_index"]: result
            for topic in response["responses"]
            for part in topic["partitions"]
            if (result := part["error_code"] or [tuple(a.values()) for a in part.get("acquired_records", ())])
        }

    def fetch(self, **fields: Any) -> Any:
        self.send_fetch(**fields)
        return self.receive()

    def acknowledge(self, partition: int, first: int, last: int, types: list[int], **fields: Any) -> int:
        given = {"first_offset": first, "last_offset": last, "acknowledge_types": types}
        part = {"partition_index": partition, "acknowledgement_batches": [given]}
        self.send("ShareAcknowledge", topics=[{"topic_id": self.topic_id, "partitions": [part]}], **fields)
        result = self.receive()
        return result if isinstance(result, int) else result.get(partition, 0)


def configure(client: WireClient, name: str, value: str | None, **fields: Any) -> int:
    entry = {"name": name, "value": value, "config_operation": int(value is None)}
    resource = {"resource_type": 32, "resource_name": "jobs", "configs": [entry]}
    return client.call("IncrementalAlterConfigs", 1, resources=[resource], **fields)["responses"][0][
        "error_code"
    ]


def offsets(client: WireClient) -> list[tuple[int, int]]:
    """Return the start offset and the lag of each partition."""
    [group] = client.call("DescribeShareGroupOffsets", 1, groups=[{"group_id": "jobs", "topics": None}])[
        "groups"
    ]
    return [(part["start_offset"], part["lag"]) for topic in group["topics"] for part in topic["partitions"]]
