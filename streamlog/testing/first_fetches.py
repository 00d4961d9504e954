"""Track the offsets at which Kafka clients start to read, so that `settle` knows which started at the end.

A group with `auto.offset.reset=latest` commits nothing until the first record arrives. A test must not send
that record before the consumer has resolved its position, or the consumer starts after the record and never
reads it.

Tracking inspects every Fetch, so only the fixtures' clusters enable it. A Fetch identifies its client but not
its group, so consumers of the same partition can be distinguished only by their `client.id`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    from streamlog.wire.handlers.exchange import Exchange
    from streamlog.wire.server.connection import Connection
    from streamlog.wire.server.listener import Listener

FETCH: Final = 1
TRACKER_ATTRIBUTE: Final = "first_fetches"
"""The listener attribute that holds the tracker, so that both have the same lifetime."""


class FirstFetches:
    """The first offset that each connection of a listener fetched from each partition."""

    def __init__(self, listener: Listener) -> None:
        """Start intercepting the listener's requests."""
        self._handle = listener.requests.handle
        self._first_offsets: WeakKeyDictionary[Connection, tuple[str, dict[tuple[str, int], int]]] = (
            WeakKeyDictionary()
        )
        listener.requests.handle = self.handle  # type: ignore[method-assign]
        vars(listener)[TRACKER_ATTRIBUTE] = self

    def handle(self, exchange: Exchange) -> None:
        """Record the offsets of a Fetch, then pass the request on. Replaces `Requests.handle`."""
        if exchange.api_key == FETCH:
            _, offsets = self._first_offsets.setdefault(exchange.connection, (exchange.client_id, {}))
            for topic in exchange.listener.topic_ids.name(exchange.message["topics"], "topic"):
                for requested in topic["partitions"]:
                    offsets.setdefault((topic["topic"], requested["partition"]), requested["fetch_offset"])
        self._handle(exchange)

    def of(self, client_id: str, partition: tuple[str, int]) -> list[int]:
        """Return the offsets at which a client's open connections started to read a partition."""
        return [
            offsets[partition]
            for connection, (name, offsets) in list(self._first_offsets.items())
            if name == client_id and partition in offsets and not connection.closed
        ]


def first_fetches(listeners: list[Listener], client_id: str, partition: tuple[str, int]) -> list[int] | None:
    """Return the offsets at which a client started to read a partition, or None if tracking is off."""
    trackers: list[FirstFetches] = [
        vars(listener)[TRACKER_ATTRIBUTE] for listener in listeners if TRACKER_ATTRIBUTE in vars(listener)
    ]
    if not trackers:
        return None
    return [offset for tracker in trackers for offset in tracker.of(client_id, partition)]
