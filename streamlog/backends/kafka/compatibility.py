"""Support versions of confluent-kafka before 2.13, which Quix Streams requires."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from confluent_kafka import libversion

from streamlog.backends.kafka.handles import Consumer, Producer

_CONSUME_IS_SAFE: Final = libversion()[1] >= 0x02_0D_00_00  # librdkafka 2.13


def ready_messages(consumer: Consumer, count_max: int) -> Iterator[Any]:
    """Yield the messages and events that a consumer has already fetched, without waiting.

    Before librdkafka 2.13, `consume` counts an end-of-partition event as a record. After a pause or a
    cooperative rebalance, fetching would then resume one offset too far. `poll` is slower but does not have
    this bug.
    """
    if _CONSUME_IS_SAFE:
        yield from consumer.consume(count_max, 0)
        return
    for _ in range(count_max):
        message = consumer.poll(0)
        if message is None:
            return
        yield message


class _ClosableProducer:
    """Adds `close` to a producer that releases its threads and sockets only when it is deallocated."""

    def __init__(self, options: dict[str, Any]) -> None:
        self._producer: Producer | None = Producer(options)

    def __getattr__(self, name: str) -> Any:
        if self._producer is None:
            raise RuntimeError("Producer has been closed")  # as in later versions
        return getattr(self._producer, name)

    def close(self) -> None:
        self._producer = None


def closable_producer(options: dict[str, Any]) -> Any:
    """Create a confluent-kafka producer that has a `close` method."""
    return Producer(options) if hasattr(Producer, "close") else _ClosableProducer(options)
