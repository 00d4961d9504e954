"""The driver for confluent-kafka (librdkafka)."""

import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import confluent_kafka
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
)

from tests.integration.clients.client import ClientError, Message, Place, Received

TIMEOUT_S = 30
FENCED_HERE = {-144: 90}
"""A mapping from librdkafka's own code for a fenced producer to Kafka's PRODUCER_FENCED."""


def telling[CallT: Callable[..., Any]](call: CallT) -> CallT:
    """Wrap a call to convert the library's errors to ClientError."""

    @functools.wraps(call)
    def told(*arguments: Any, **options: Any) -> Any:
        try:
            return call(*arguments, **options)
        except KafkaException as error:
            raise _failure(error.args[0]) from error

    return told  # type: ignore[return-value]


def _failure(error: Any) -> ClientError:
    return ClientError(FENCED_HERE.get(error.code(), error.code()), error.str())


class Producer:
    def __init__(self, config: dict[str, Any]) -> None:
        self._producer = confluent_kafka.Producer(config)
        if "transactional.id" in config:
            self._start()

    @telling
    def _start(self) -> None:
        self._producer.init_transactions(TIMEOUT_S)

    @telling
    def send(self, topic: str, messages: Iterable[Message]) -> list[tuple[int, int]]:
        results: list[Any] = []
        for number, message in enumerate(messages):
            results.append(None)

            def told(error: Any, sent: Any, number: int = number) -> None:
                results[number] = (error, sent)

            options = {"partition": message.partition, "timestamp": message.timestamp}
            self._producer.produce(
                topic,
                message.value,
                message.key,
                headers=list(message.headers),
                on_delivery=told,
                **{name: value for name, value in options.items() if value is not None},
            )
            self._producer.poll(0)
        self._producer.flush(TIMEOUT_S)
        for error, _ in results:
            if error is not None:
                raise _failure(error)
        return [(sent.partition(), sent.offset()) for _, sent in results]

    @telling
    def begin(self) -> None:
        self._producer.begin_transaction()

    @telling
    def commit(self) -> None:
        self._producer.commit_transaction(TIMEOUT_S)

    @telling
    def abort(self) -> None:
        self._producer.abort_transaction(TIMEOUT_S)

    @telling
    def send_offsets(self, consumer: Consumer) -> None:
        inner = consumer.consumer
        self._producer.send_offsets_to_transaction(
            inner.position(inner.assignment()), inner.consumer_group_metadata(), TIMEOUT_S
        )

    def close(self) -> None:
        try:
            self._producer.close()
        except KafkaException as error:
            if not error.args[0].fatal():  # a fenced producer raises its error again
                raise


class Consumer:
    def __init__(self, config: dict[str, Any], topics: Iterable[str]) -> None:
        self.consumer = confluent_kafka.Consumer(config)
        if topics:
            self.consumer.subscribe(list(topics))

    def assign(self, offsets: Mapping[Place, int]) -> None:
        self.consumer.assign([TopicPartition(*place, offset) for place, offset in offsets.items()])

    @telling
    def poll(self, timeout_ms: int = 100) -> list[Received]:
        found = []
        message = self.consumer.poll(timeout_ms / 1000)
        while message is not None:
            if message.error():
                raise _failure(message.error())
            found.append(
                Received(
                    message.topic(),
                    message.partition(),
                    message.offset(),
                    message.key(),
                    message.value(),
                    message.headers() or [],
                    message.timestamp()[1],
                )
            )
            message = self.consumer.poll(0)
        return found

    def assignment(self) -> set[Place]:
        return {(one.topic, one.partition) for one in self.consumer.assignment()}

    @telling
    def commit(self) -> None:
        self.consumer.commit(asynchronous=False)

    @telling
    def committed(self, place: Place) -> int | None:
        offset = self.consumer.committed([TopicPartition(*place)], TIMEOUT_S)[0].offset
        return None if offset < 0 else offset

    @telling
    def offset_at(self, place: Place, timestamp: int) -> int | None:
        offset = self.consumer.offsets_for_times([TopicPartition(*place, timestamp)], TIMEOUT_S)[0].offset
        return None if offset < 0 else offset  # librdkafka returns "end" if there is no match

    def close(self) -> None:
        self.consumer.close()


class Admin:
    def __init__(self, config: dict[str, Any]) -> None:
        self._admin = AdminClient(config)

    @telling
    def create_topic(self, name: str, partitions: int, config: Mapping[str, str] | None = None) -> None:
        self._admin.create_topics([NewTopic(name, partitions, config=dict(config or {}))])[name].result()

    @telling
    def delete_topic(self, name: str) -> None:
        self._admin.delete_topics([name])[name].result()

    @telling
    def topics(self) -> set[str]:
        return set(self._admin.list_topics(timeout=TIMEOUT_S).topics)

    @telling
    def leaders(self, topic: str) -> dict[int, int]:
        found = self._admin.describe_topics(TopicCollection([topic]))[topic].result()
        return {partition.id: partition.leader.id for partition in found.partitions}

    @telling
    def brokers(self) -> set[int]:
        return {node.id for node in self._admin.describe_cluster().result().nodes}

    @telling
    def add_partitions(self, name: str, count: int) -> None:
        self._admin.create_partitions([NewPartitions(name, count)])[name].result()

    @telling
    def config(self, topic: str) -> dict[str, str]:
        resource = ConfigResource("topic", topic)
        entries = self._admin.describe_configs([resource])[resource].result()
        return {name: entry.value for name, entry in entries.items()}

    @telling
    def set_config(self, topic: str, name: str, value: str) -> None:
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", topic, incremental_configs=[entry])
        self._admin.incremental_alter_configs([resource])[resource].result()

    @telling
    def delete_records(self, place: Place, before: int) -> int:
        wanted = TopicPartition(*place, before)
        return self._admin.delete_records([wanted])[wanted].result().low_watermark  # type: ignore[no-any-return]

    @telling
    def groups(self) -> set[str]:
        return {group.group_id for group in self._admin.list_consumer_groups().result().valid}

    @telling
    def group(self, name: str) -> tuple[str, int]:
        found = self._admin.describe_consumer_groups([name])[name].result()
        return found.state.name.title(), len(found.members)

    @telling
    def delete_group(self, name: str) -> None:
        self._admin.delete_consumer_groups([name])[name].result()

    @telling
    def group_offset(self, name: str, place: Place) -> int | None:
        asked = ConsumerGroupTopicPartitions(name, [TopicPartition(*place)])
        offset = self._admin.list_consumer_group_offsets([asked])[name].result().topic_partitions[0].offset
        return None if offset < 0 else offset

    @telling
    def end_offset(self, place: Place) -> int:
        wanted = TopicPartition(*place)
        return self._admin.list_offsets({wanted: OffsetSpec.latest()})[wanted].result().offset  # type: ignore[no-any-return]


class Client:
    def __init__(self, servers: str) -> None:
        self._base = {"bootstrap.servers": servers, "log_level": 0}
        self.admin = Admin(self._base)
        self._open: list[Producer | Consumer] = []

    def producer(
        self, *, compression: str = "none", idempotent: bool = False, transactional_id: str | None = None
    ) -> Producer:
        config = {**self._base, "compression.type": compression, "enable.idempotence": idempotent}
        if transactional_id is not None:
            config |= {"transactional.id": transactional_id, "enable.idempotence": True}
        producer = Producer(config)
        self._open.append(producer)
        return producer

    def consumer(
        self,
        *topics: str,
        group: str | None = None,
        instance_id: str | None = None,
        read_committed: bool = False,
        protocol: str = "classic",
    ) -> Consumer:
        config = {
            **self._base,
            "group.id": group or "nobody",  # librdkafka requires one even with manual assignment
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "group.protocol": protocol,
            "isolation.level": "read_committed" if read_committed else "read_uncommitted",
        }
        if protocol == "classic":
            config |= {"heartbeat.interval.ms": 100, "session.timeout.ms": 6_000}
        if instance_id is not None:
            config["group.instance.id"] = instance_id
        consumer = Consumer(config, topics)
        self._open.append(consumer)
        return consumer

    def close(self) -> None:
        for one in reversed(self._open):
            one.close()


def client(servers: str) -> Client:
    return Client(servers)
