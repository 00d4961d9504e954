"""The driver for aiokafka, which runs its event loop in a separate thread."""

import asyncio
import threading
from collections.abc import Coroutine, Iterable, Mapping
from typing import Any, TypeVar

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import KafkaError, ProducerFenced, for_code

from tests.integration.clients.client import ClientError, Message, NotInClientError, Place, Received

TIMEOUT_S = 30
ResultT = TypeVar("ResultT")


class Loop:
    """An event loop that runs coroutines for other threads."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="aiokafka")
        self._thread.start()

    def run(self, work: Coroutine[Any, Any, ResultT]) -> ResultT:
        try:
            return asyncio.run_coroutine_threadsafe(work, self._loop).result(TIMEOUT_S)
        except ProducerFenced as error:  # the only broker error without a code in aiokafka
            raise ClientError(90, str(error)) from error
        except KafkaError as error:
            raise ClientError(getattr(error, "errno", -1), str(error)) from error

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(TIMEOUT_S)
        self._loop.close()


def _check(errors: Iterable[tuple[Any, ...]]) -> None:
    """Raise for error codes, which aiokafka returns as (name, code, ...) for some responses."""
    for _, code, *_ in errors:
        if code:
            raise for_code(code)


class Producer:
    def __init__(self, loop: Loop, config: dict[str, Any]) -> None:
        self._loop = loop
        self._producer = loop.run(self._start(config))

    async def _start(self, config: dict[str, Any]) -> AIOKafkaProducer:
        producer = AIOKafkaProducer(**config)
        try:
            await producer.start()
        except BaseException:
            await producer.stop()
            raise
        return producer

    def send(self, topic: str, messages: Iterable[Message]) -> list[tuple[int, int]]:
        async def sent() -> list[tuple[int, int]]:
            futures = [
                await self._producer.send(
                    topic,
                    value=message.value,
                    key=message.key,
                    headers=list(message.headers),
                    partition=message.partition,
                    timestamp_ms=message.timestamp,
                )
                for message in messages
            ]
            return [(one.partition, one.offset) for one in await asyncio.gather(*futures)]

        return self._loop.run(sent())

    def begin(self) -> None:
        self._loop.run(self._producer.begin_transaction())

    def commit(self) -> None:
        self._loop.run(self._producer.commit_transaction())

    def abort(self) -> None:
        self._loop.run(self._producer.abort_transaction())

    def send_offsets(self, consumer: Consumer) -> None:
        async def sent() -> None:
            inner = consumer.consumer
            positions = {place: await inner.position(place) for place in inner.assignment()}
            await self._producer.send_offsets_to_transaction(positions, consumer.group)

        self._loop.run(sent())

    def close(self) -> None:
        self._loop.run(self._producer.stop())


class Consumer:
    def __init__(self, loop: Loop, config: dict[str, Any], topics: Iterable[str]) -> None:
        self.group = config["group_id"]
        self._loop = loop

        async def started() -> AIOKafkaConsumer:
            consumer = AIOKafkaConsumer(*topics, **config)
            await consumer.start()
            return consumer

        self.consumer = loop.run(started())

    def assign(self, offsets: Mapping[Place, int]) -> None:
        async def assigned() -> None:
            self.consumer.assign([TopicPartition(*place) for place in offsets])
            for place, offset in offsets.items():
                self.consumer.seek(TopicPartition(*place), offset)

        self._loop.run(assigned())

    def poll(self, timeout_ms: int = 100) -> list[Received]:
        found = self._loop.run(self.consumer.getmany(timeout_ms=timeout_ms))
        return [
            Received(r.topic, r.partition, r.offset, r.key, r.value, r.headers, r.timestamp)
            for records in found.values()
            for r in records
        ]

    def assignment(self) -> set[Place]:
        return {(one.topic, one.partition) for one in self.consumer.assignment()}

    def commit(self) -> None:
        self._loop.run(self.consumer.commit())

    def committed(self, place: Place) -> int | None:
        return self._loop.run(self.consumer.committed(TopicPartition(*place)))  # type: ignore[no-any-return]

    def offset_at(self, place: Place, timestamp: int) -> int | None:
        wanted = TopicPartition(*place)
        found = self._loop.run(self.consumer.offsets_for_times({wanted: timestamp}))[wanted]
        return None if found is None else found.offset

    def close(self) -> None:
        self._loop.run(self.consumer.stop())


class Admin:
    def __init__(self, loop: Loop, servers: str) -> None:
        self._loop = loop

        async def started() -> AIOKafkaAdminClient:
            admin = AIOKafkaAdminClient(bootstrap_servers=servers)
            await admin.start()
            return admin

        self._admin = loop.run(started())

    def create_topic(self, name: str, partitions: int, config: Mapping[str, str] | None = None) -> None:
        async def created() -> None:
            topic = NewTopic(name, partitions, 1, topic_configs=dict(config or {}))
            _check((await self._admin.create_topics([topic])).topic_errors)

        self._loop.run(created())

    def delete_topic(self, name: str) -> None:
        async def deleted() -> None:
            _check((await self._admin.delete_topics([name])).topic_error_codes)

        self._loop.run(deleted())

    def topics(self) -> set[str]:
        return set(self._loop.run(self._admin.list_topics()))

    def leaders(self, topic: str) -> dict[int, int]:
        (found,) = self._loop.run(self._admin.describe_topics([topic]))
        return {partition["partition"]: partition["leader"] for partition in found["partitions"]}

    def brokers(self) -> set[int]:
        return {broker["node_id"] for broker in self._loop.run(self._admin.describe_cluster())["brokers"]}

    def add_partitions(self, name: str, count: int) -> None:
        self._loop.run(self._admin.create_partitions({name: NewPartitions(count)}))

    def config(self, topic: str) -> dict[str, str]:
        resource = ConfigResource(ConfigResourceType.TOPIC, topic)
        (response,) = self._loop.run(self._admin.describe_configs([resource]))
        (_, _, _, _, entries) = response.resources[0]
        return {name: value for name, value, *_ in entries}

    def set_config(self, topic: str, name: str, value: str) -> None:
        async def altered() -> None:
            resource = ConfigResource(ConfigResourceType.TOPIC, topic, configs={name: value})
            for response in await self._admin.alter_configs([resource]):
                _check([(None, code) for code, *_ in response.resources])

        self._loop.run(altered())

    def delete_records(self, place: Place, before: int) -> int:
        wanted = TopicPartition(*place)
        return self._loop.run(self._admin.delete_records({wanted: RecordsToDelete(before)}))[wanted]

    def groups(self) -> set[str]:
        return {group for group, *_ in self._loop.run(self._admin.list_consumer_groups())}

    def group(self, name: str) -> tuple[str, int]:
        (response,) = self._loop.run(self._admin.describe_consumer_groups([name]))
        (_, _, state, _, _, members, *_) = response.groups[0]
        return state, len(members)

    def delete_group(self, name: str) -> None:
        raise NotInClientError("aiokafka's admin client has no call that deletes a group")

    def group_offset(self, name: str, place: Place) -> int | None:
        found = self._loop.run(self._admin.list_consumer_group_offsets(name)).get(TopicPartition(*place))
        return None if found is None else found.offset

    def end_offset(self, place: Place) -> int:
        raise NotInClientError("aiokafka's admin client has no call that lists offsets")

    def close(self) -> None:
        self._loop.run(self._admin.close())


class Client:
    def __init__(self, servers: str) -> None:
        self._servers = servers
        self._loop = Loop()
        self.admin = Admin(self._loop, servers)
        self._open: list[Producer | Consumer | Admin] = [self.admin]

    def producer(
        self, *, compression: str = "none", idempotent: bool = False, transactional_id: str | None = None
    ) -> Producer:
        config = {
            "bootstrap_servers": self._servers,
            "compression_type": None if compression == "none" else compression,
            "enable_idempotence": idempotent or transactional_id is not None,
            "transactional_id": transactional_id,
        }
        producer = Producer(self._loop, config)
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
        consumer = Consumer(self._loop, config, topics)
        self._open.append(consumer)
        return consumer

    def close(self) -> None:
        try:
            for one in reversed(self._open):
                one.close()
        finally:
            self._loop.close()


def client(servers: str) -> Client:
    return Client(servers)
