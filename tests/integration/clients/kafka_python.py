"""The driver for kafka-python."""

import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import kafka
from kafka import TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, KafkaAdminClient, OffsetSpec
from kafka.errors import KafkaError
from kafka.structs import OffsetAndMetadata

from tests.integration.clients.client import ClientError, Message, NotInClientError, Place, Received

TIMEOUT_S = 30
JOINING_MS = 2_000


def telling[CallT: Callable[..., Any]](call: CallT) -> CallT:
    """Wrap a call to convert the library's errors to ClientError."""

    @functools.wraps(call)
    def told(*arguments: Any, **options: Any) -> Any:
        try:
            return call(*arguments, **options)
        except KafkaError as error:
            # Do not chain the error: it is unhashable, and pytest cannot display such a cause.
            raise ClientError(getattr(error, "errno", -1), repr(error)) from None

    return told  # type: ignore[return-value]


class Producer:
    def __init__(self, config: dict[str, Any]) -> None:
        self._producer = kafka.KafkaProducer(**config)
        if config["transactional_id"] is not None:
            self._start()

    @telling
    def _start(self) -> None:
        self._producer.init_transactions()

    @telling
    def send(self, topic: str, messages: Iterable[Message]) -> list[tuple[int, int]]:
        messages = list(messages)
        if any(value is None for message in messages for _, value in message.headers):
            raise NotInClientError("kafka-python wants bytes as the value of each header")
        futures = [
            self._producer.send(
                topic,
                value=message.value,
                key=message.key,
                headers=list(message.headers),
                partition=message.partition,
                timestamp_ms=message.timestamp,
            )
            for message in messages
        ]
        self._producer.flush(TIMEOUT_S)
        sent = [future.get(TIMEOUT_S) for future in futures]
        return [(one.partition, one.offset) for one in sent]

    @telling
    def begin(self) -> None:
        self._producer.begin_transaction()

    @telling
    def commit(self) -> None:
        self._producer.commit_transaction()

    @telling
    def abort(self) -> None:
        self._producer.abort_transaction()

    @telling
    def send_offsets(self, consumer: Consumer) -> None:
        inner = consumer.consumer
        positions = {place: OffsetAndMetadata(inner.position(place), "", -1) for place in inner.assignment()}
        self._producer.send_offsets_to_transaction(positions, inner.group_metadata())

    def close(self) -> None:
        self._producer.close(timeout=TIMEOUT_S)


class Consumer:
    """A consumer that uses long polls when it is a group member.

    In kafka-python 3.0.12, a poll that ends during a SyncGroup request loses the assignment permanently.
    """

    def __init__(self, config: dict[str, Any], topics: Iterable[str]) -> None:
        self._least_ms = JOINING_MS if topics else 0
        self.consumer = kafka.KafkaConsumer(*topics, **config)

    def assign(self, offsets: Mapping[Place, int]) -> None:
        self.consumer.assign([TopicPartition(*place) for place in offsets])
        for place, offset in offsets.items():
            self.consumer.seek(TopicPartition(*place), offset)

    @telling
    def poll(self, timeout_ms: int = 100) -> list[Received]:
        timeout_ms = timeout_ms and max(timeout_ms, self._least_ms)
        return [
            Received(r.topic, r.partition, r.offset, r.key, r.value, r.headers, r.timestamp)
            for records in self.consumer.poll(timeout_ms).values()
            for r in records
        ]

    def assignment(self) -> set[Place]:
        return {(one.topic, one.partition) for one in self.consumer.assignment()}

    @telling
    def commit(self) -> None:
        self.consumer.commit()

    @telling
    def committed(self, place: Place) -> int | None:
        return self.consumer.committed(TopicPartition(*place))  # type: ignore[no-any-return]

    @telling
    def offset_at(self, place: Place, timestamp: int) -> int | None:
        wanted = TopicPartition(*place)
        found = self.consumer.offsets_for_times({wanted: timestamp})[wanted]
        return None if found is None else found.offset

    def close(self) -> None:
        self.consumer.close(autocommit=False)


class Admin:
    def __init__(self, servers: str) -> None:
        self._admin = KafkaAdminClient(bootstrap_servers=servers)

    @telling
    def create_topic(self, name: str, partitions: int, config: Mapping[str, str] | None = None) -> None:
        self._admin.create_topics({name: {"num_partitions": partitions, "configs": dict(config or {})}})

    @telling
    def delete_topic(self, name: str) -> None:
        self._admin.delete_topics([name])

    @telling
    def topics(self) -> set[str]:
        return set(self._admin.list_topics())

    @telling
    def leaders(self, topic: str) -> dict[int, int]:
        (found,) = self._admin.describe_topics([topic])
        return {partition["partition_index"]: partition["leader_id"] for partition in found["partitions"]}

    @telling
    def brokers(self) -> set[int]:
        return {broker["broker_id"] for broker in self._admin.describe_cluster()["brokers"]}

    @telling
    def add_partitions(self, name: str, count: int) -> None:
        self._admin.create_partitions({name: count})

    @telling
    def config(self, topic: str) -> dict[str, str]:
        resource = ConfigResource(ConfigResourceType.TOPIC, topic)
        found = self._admin.describe_configs([resource], config_filter="all")["topic"][topic]
        return {name: entry["value"] for name, entry in found.items()}

    @telling
    def set_config(self, topic: str, name: str, value: str) -> None:
        resource = ConfigResource(ConfigResourceType.TOPIC, topic, {name: value})
        said = self._admin.alter_configs([resource])["topic"][topic]
        if said != "OK":  # "[Error 40] InvalidConfigurationError: ..."
            raise ClientError(int(said.partition("]")[0].removeprefix("[Error ")), said)

    @telling
    def delete_records(self, place: Place, before: int) -> int:
        wanted = TopicPartition(*place)
        return self._admin.delete_records({wanted: before})[wanted]["low_watermark"]  # type: ignore[no-any-return]

    @telling
    def groups(self) -> set[str]:
        return {group["group_id"] for group in self._admin.list_groups()}

    @telling
    def group(self, name: str) -> tuple[str, int]:
        found = self._admin.describe_groups([name])[name]
        return found["group_state"], len(found["members"])

    @telling
    def delete_group(self, name: str) -> None:
        said = self._admin.delete_groups([name])[name]
        if said != "OK":  # "NonEmptyGroupError"
            raise ClientError(getattr(kafka.errors, said).errno, said)

    @telling
    def group_offset(self, name: str, place: Place) -> int | None:
        found = self._admin.list_group_offsets([name])[name].get(TopicPartition(*place))
        return None if found is None else found.offset

    @telling
    def end_offset(self, place: Place) -> int:
        wanted = TopicPartition(*place)
        return self._admin.list_partition_offsets({wanted: OffsetSpec.LATEST})[wanted].offset  # type: ignore[no-any-return]

    def close(self) -> None:
        self._admin.close()


class Client:
    def __init__(self, servers: str) -> None:
        self._servers = servers
        self.admin = Admin(servers)
        self._open: list[Producer | Consumer | Admin] = [self.admin]

    def producer(
        self, *, compression: str = "none", idempotent: bool = False, transactional_id: str | None = None
    ) -> Producer:
        producer = Producer(
            {
                "bootstrap_servers": self._servers,
                "compression_type": None if compression == "none" else compression,
                "enable_idempotence": idempotent or transactional_id is not None,
                "transactional_id": transactional_id,
            }
        )
        self._open.append(producer)
        return producer

    def consumer(
        self,
        *topics: str,
        group: str | None = None,
        instance_id: str | None = None,
        read_committed: bool = False,
    ) -> Consumer:
        config = {
            "bootstrap_servers": self._servers,
            "group_id": group,
            "group_instance_id": instance_id,
            "auto_offset_reset": "earliest",
            "enable_auto_commit": False,
            "heartbeat_interval_ms": 100,
            "session_timeout_ms": 6_000,
            "isolation_level": "read_committed" if read_committed else "read_uncommitted",
        }
        consumer = Consumer(config, topics)
        self._open.append(consumer)
        return consumer

    def close(self) -> None:
        for one in reversed(self._open):
            one.close()


def client(servers: str) -> Client:
    return Client(servers)
