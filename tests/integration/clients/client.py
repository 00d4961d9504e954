"""The client interface that scenarios use. Each client library has a driver that implements it.

    scenario --Client, Producer, Consumer, Admin--> driver --library calls--> protocol --> listener

A driver adds no retries or waits to those of the library. Keys and values are bytes. An operation that the
library lacks raises NotInClientError, and the table in the documentation marks it as unsupported.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

Place = tuple[str, int]
"""(topic, partition)"""


class Message(NamedTuple):
    """A record to send."""

    value: bytes | None
    key: bytes | None = None
    headers: Sequence[tuple[str, bytes | None]] = ()
    partition: int | None = None
    timestamp: int | None = None


class Received(NamedTuple):
    """A record that was consumed."""

    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]]
    timestamp: int


class ClientError(Exception):
    """An error reported by a client library, with its Kafka error code."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(code, text)
        self.code = code


class NotInClientError(Exception):
    """The client library does not support the operation."""


class Producer(Protocol):
    """A producer created by `Client.producer`."""

    def send(self, topic: str, messages: Iterable[Message]) -> list[tuple[int, int]]:
        """Send messages and return their partitions and offsets once acknowledged, or raise ClientError."""

    def begin(self) -> None: ...

    def commit(self) -> None: ...

    def abort(self) -> None: ...

    def send_offsets(self, consumer: Any) -> None:
        """Add the consumer's positions to the transaction."""

    def close(self) -> None: ...


class Consumer(Protocol):
    """A consumer created by `Client.consumer`. It resets to the earliest offset and has no auto commit."""

    def assign(self, offsets: Mapping[Place, int]) -> None: ...

    def poll(self, timeout_ms: int = 100) -> list[Received]: ...

    def assignment(self) -> set[Place]: ...

    def commit(self) -> None: ...

    def committed(self, place: Place) -> int | None: ...

    def offset_at(self, place: Place, timestamp: int) -> int | None:
        """Return the offset of the first record at or after the timestamp, or None."""

    def close(self) -> None: ...


class Admin(Protocol):
    """The admin client, available as `Client.admin`."""

    def create_topic(self, name: str, partitions: int, config: Mapping[str, str] | None = None) -> None: ...

    def delete_topic(self, name: str) -> None: ...

    def topics(self) -> set[str]: ...

    def leaders(self, topic: str) -> dict[int, int]:
        """Map each partition to its leader."""

    def brokers(self) -> set[int]: ...

    def add_partitions(self, name: str, count: int) -> None:
        """Increase the number of partitions to `count`."""

    def config(self, topic: str) -> dict[str, str]: ...

    def set_config(self, topic: str, name: str, value: str) -> None: ...

    def delete_records(self, place: Place, before: int) -> int:
        """Delete the records before an offset and return the new log start offset."""

    def groups(self) -> set[str]: ...

    def group(self, name: str) -> tuple[str, int]:
        """Return the group's state in Kafka's spelling ("Stable", "Empty") and its member count."""

    def delete_group(self, name: str) -> None: ...

    def group_offset(self, name: str, place: Place) -> int | None: ...

    def end_offset(self, place: Place) -> int: ...


class Client(Protocol):
    """One client library connected to one cluster. `close` closes all clients created from it."""

    admin: Admin

    def producer(
        self, *, compression: str = "none", idempotent: bool = False, transactional_id: str | None = None
    ) -> Producer: ...

    def consumer(
        self,
        *topics: str,
        group: str | None = None,
        instance_id: str | None = None,
        read_committed: bool = False,
    ) -> Consumer:
        """Create a consumer that subscribes to `topics` in `group`. Without topics, use `assign`."""

    def close(self) -> None: ...
