r"""The Fetch handler, including long polling.

    Fetch --read--> enough data, an error, or max_wait_ms=0 --> respond
               \--> otherwise park --partition changes, or timeout--> read again

A parked fetch is one whose response is delayed until more data arrives.

Invariants:
 1. No notification is lost. A fetch is parked first and then reads again, so later changes find it parked.
 2. Each connection has one `Watches`, which keeps watching partitions between fetches, so repeated fetches do
    not have to register again.

Sources: KIP-74, KIP-320; Kafka DelayedFetch.
Not implemented: fetch sessions (KIP-227). Responses carry no session, which the protocol allows.
"""

from itertools import chain
from typing import Final, Protocol

from streamlog.broker.turns.watching import Watch, Watched, Watcher
from streamlog.cluster.remote_clients.replica_selection import nearest_replica
from streamlog.cluster.remote_clients.serving_clients import (
    CONVERTED_BYTES_MAX,
    EncodedRead,
    check_leader_epoch,
    read_encoded,
)
from streamlog.errors import FetchSessionIdNotFoundError, StreamlogError
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.metadata import hinted_leaders, leader_hint
from streamlog.wire.handlers.topic_ids import check_known
from streamlog.wire.protocol.codec import Message
lazy from streamlog.wire.server.connection import Connection
lazy from streamlog.wire.server.reactor import Timer

ISOLATION_LEVELS: Final = ("read_uncommitted", "read_committed")
NO_SESSION_EPOCHS: Final = (-1, 0)
"""The session epochs of a full fetch: -1 uses no session, and 0 requests a new one."""
FETCH_BYTES_MAX: Final = 55 * 1024 * 1024
"""The size limit of a response, which is built in memory. Kafka's brokers call it `fetch.max.bytes`."""
UNUSED_WATCHES_MAX: Final = 64
"""The number of watches that a connection may keep for partitions that it no longer fetches."""


def fetch(exchange: Exchange) -> Message | None:
    """Handle Fetch v4-18.

    Returns whole batches, even if the first one exceeds the requested size. The response is delayed for up to
    `max_wait_ms` until `min_bytes` are available, unless a partition has an error. A partition that is listed
    twice is returned once. Fetch sessions are not supported, so an incremental fetch fails with
    FETCH_SESSION_ID_NOT_FOUND.

    Versions: v5 adds the log start offset, v7 sessions (the ID is always 0, meaning none), v9 leader epochs
    (KIP-320) and v11 the rack (KIP-392). v12 is flexible, and v13 uses topic IDs. v16 returns the current
    leader with NOT_LEADER (KIP-951). v15, v17 and v18 concern followers, which do not use the listener.
    """
    if exchange.message["session_epoch"] not in NO_SESSION_EPOCHS:
        return {"error_code": FetchSessionIdNotFoundError.code, "responses": []}
    return Fetching(exchange, watches_of(exchange.connection)).begin()


def watches_of(connection: Connection) -> Watches:
    watches: Watches | None = connection.watches
    if watches is None:
        watches = connection.watches = Watches(connection)
    return watches


def fetch_bytes_max(exchange: Exchange) -> int:
    """Return the response size that the request and the client's quota allow."""
    bytes_max: int = min(exchange.message["max_bytes"], FETCH_BYTES_MAX)
    if exchange.cluster.metadata.image.client_quotas:
        return min(bytes_max, exchange.listener.throttle.fetch_bytes_max(exchange))
    return bytes_max


class Parked(Protocol):
    """A Fetch or ShareFetch that waits for records. `Fetching` documents the methods."""

    def fetch_positions(self) -> tuple[str, dict[tuple[str, int], int]]: ...
    def refetch(self) -> None: ...
    def finish_now(self) -> None: ...
    def stop(self) -> None: ...


class Fetching:
    """A Fetch request that is in progress."""

    __slots__ = ("_exchange", "_watches", "_wanted", "_ids", "_bytes_min", "_bytes_max", "_timer")

    def __init__(self, exchange: Exchange, watches: Watches) -> None:
        request = exchange.message
        self._exchange = exchange
        self._watches = watches
        topics = exchange.listener.topic_ids.name(request["topics"], "topic")
        wanted = {
            (topic["topic"], part["partition"]): part for topic in topics for part in topic["partitions"]
        }
        self._wanted: list[tuple[str, Message]] = [(topic, part) for (topic, _), part in wanted.items()]
        self._ids = {topic["topic"]: topic["topic_id"] for topic in topics}
        self._bytes_max = fetch_bytes_max(exchange)
        self._bytes_min = min(request["min_bytes"], self._bytes_max)
        self._timer: Timer | None = None

    def begin(self) -> Message | None:
        """Return the response if enough data is available. Otherwise park the fetch and return None."""
        response, is_enough = self._read(is_new=True)
        wait_ms = self._exchange.message["max_wait_ms"]
        if is_enough or wait_ms <= 0:
            return response
        self._watches.park(self, [(topic, partition["partition"]) for topic, partition in self._wanted])
        response, is_enough = self._read()
        if is_enough:
            self._watches.unpark()
            return response
        self._timer = self._exchange.listener.reactor.later(wait_ms, self.finish_now)
        return None

    def fetch_positions(self) -> tuple[str, dict[tuple[str, int], int]]:
        """Return the client ID and the requested offsets."""
        offsets = {(topic, wanted["partition"]): wanted["fetch_offset"] for topic, wanted in self._wanted}
        return self._exchange.client_id, offsets

    def refetch(self) -> None:
        """Read again after a notification, and respond if there is enough data."""
        response, is_enough = self._read()
        if is_enough:
            self._finish(response)

    def finish_now(self) -> None:
        """Stop waiting and respond with the data that is available."""
        self._finish(self._read()[0])

    def stop(self) -> None:
        """Cancel the timeout."""
        if self._timer is not None:
            self._timer.cancel()

    def _finish(self, response: Message) -> None:
        self.stop()
        self._watches.unpark()
        self._exchange.answer(response)

    def _read(self, *, is_new: bool = False) -> tuple[Message, bool]:
        """Build the current response, and return it with a flag for whether to send it without waiting."""
        request = self._exchange.message
        level = ISOLATION_LEVELS[request["isolation_level"] == 1]
        left = min(self._bytes_max, self._exchange.listener.memory.response_bytes_max)
        found_bytes = 0
        has_errors = is_cut = False
        by_topic: dict[str, list[Message]] = {}
        for topic, wanted in self._wanted:
            try:
                read = self._read_one(topic, wanted, left, level, is_first=not found_bytes)
            except StreamlogError as error:
                has_errors = True
                response = _failed(wanted["partition"], error)
                if self._exchange.version >= 16:  # earlier versions cannot carry the leader's address
                    response |= leader_hint(self._exchange, topic, wanted["partition"], error)
            except _PreferredReplica as preferred:
                has_errors = True
                response = {**_failed(wanted["partition"]), "preferred_read_replica": preferred.broker_id}
            else:
                readers = self._exchange.listener.readers
                if is_new:
                    readers.on_fetch(self._exchange, (topic, wanted["partition"]), wanted["fetch_offset"])
                if read.size_bytes:
                    readers.on_records(self._exchange, (topic, wanted["partition"]))
                found_bytes += read.size_bytes
                left -= read.size_bytes
                is_cut = is_cut or read.is_cut
                if read.is_converted and found_bytes >= CONVERTED_BYTES_MAX:
                    left = 0
                response = _found(wanted["partition"], read)
            by_topic.setdefault(topic, []).append(response)
        responses = [
            {"topic": topic, "topic_id": self._ids[topic], "partitions": partitions}
            for topic, partitions in by_topic.items()
        ]
        # A truncated read has reached its size limit, so waiting would not add anything.
        is_enough = has_errors or is_cut or found_bytes >= self._bytes_min or not self._wanted
        leaders = hinted_leaders(self._exchange, chain.from_iterable(by_topic.values())) if has_errors else []
        return {"responses": responses, "node_endpoints": leaders}, is_enough

    def _read_one(self, topic: str, wanted: Message, left: int, level: str, *, is_first: bool) -> EncodedRead:
        check_known(topic)
        broker = self._exchange.broker
        partition = broker.partition(topic, wanted["partition"])
        check_leader_epoch(broker, partition, wanted["current_leader_epoch"])
        rack = self._exchange.message["rack_id"]
        if rack and partition.serves:
            nearest = nearest_replica(self._exchange.cluster, partition, rack, wanted["fetch_offset"])
            if nearest is not partition and nearest.home is not None:
                raise _PreferredReplica(nearest.home.id)
        bytes_max = max(0, min(left, wanted["partition_max_bytes"]))
        return read_encoded(broker, partition, wanted["fetch_offset"], bytes_max, level, is_first=is_first)


class _PreferredReplica(Exception):
    """Raised when another replica is closer to the client (KIP-392)."""

    def __init__(self, broker_id: int) -> None:
        super().__init__(broker_id)
        self.broker_id = broker_id


def _found(index: int, read: EncodedRead) -> Message:
    view = read.view
    return {
        "partition_index": index,
        "high_watermark": view.high_watermark,
        "last_stable_offset": view.last_stable_offset,
        "log_start_offset": view.log_start_offset,
        "aborted_transactions": None
        if read.aborted is None
        else [
            {"producer_id": aborted.producer_id, "first_offset": aborted.first_offset}
            for aborted in read.aborted
        ],
        "preferred_read_replica": -1,
        "records": read.batches,
    }


def _failed(index: int, error: StreamlogError | None = None) -> Message:
    return {
        "partition_index": index,
        "error_code": 0 if error is None else error.code,
        "high_watermark": -1,
        "last_stable_offset": -1,
        "log_start_offset": -1,
        "aborted_transactions": None,
        "preferred_read_replica": -1,
        "records": [],
    }


class Watches:
    """The partitions that a connection watches. A change to one makes its parked fetch read again."""

    def __init__(self, connection: Connection) -> None:
        cluster = connection.listener.cluster
        self._reactor = connection.listener.reactor
        self._broker = connection.endpoint.broker
        self._watcher = Watcher(cluster.runtime, cluster.watch_lock, cluster.waiting_fetches)
        self._watcher.waiter = self  # the watcher calls `self.set` when a partition changes
        self._watches: dict[tuple[str, int], Watch] = {}
        self._parked: Parked | None = None
        self._is_due = False

    def __repr__(self) -> str:
        return f"Watches({len(self._watches)} partitions, {'a' if self._parked else 'no'} fetch parked)"

    def parked_positions(self) -> tuple[str, dict[tuple[str, int], int]]:
        """Return the client ID and the offsets of the parked fetch. Can be called from any thread."""
        parked = self._parked
        return ("", {}) if parked is None else parked.fetch_positions()

    def park(self, fetching: Parked, wanted: list[tuple[str, int]]) -> None:
        """Park a fetch until one of these partitions changes. The caller must read again afterwards."""
        self._parked = fetching
        self._watcher.waiting.append(None)  # adds this fetch to the cluster's count of waiting fetches
        watches = self._watches
        if len(watches) > len(wanted) + UNUSED_WATCHES_MAX:
            keep = set(wanted)
            for key in [key for key in watches if key not in keep]:
                self._watcher.unwatch(watches.pop(key))
        broker = self._broker()
        for key in wanted:
            try:
                source = None if broker is None else broker.partition(*key)
            except StreamlogError:
                continue  # the next read reports the error
            if source is not None:
                self.watch(key, source)

    def watch(self, key: tuple[str, int], source: Watched) -> None:
        """Watch a partition, which may belong to another broker."""
        known = self._watches.get(key)
        if known is None or known.source is not source:
            if known is not None:  # the topic was recreated, or the broker was restarted
                self._watcher.unwatch(known)
            self._watches[key] = self._watcher.watch(source, key)

    def unpark(self) -> None:
        """Remove the parked fetch, if there is one."""
        if self._parked is not None:
            self._parked = None
            self._watcher.waiting.pop()

    def finish_now(self) -> None:
        """Finish the parked fetch immediately, because the client has disconnected."""
        if self._parked is not None:
            self._parked.finish_now()

    def set(self) -> None:
        """Schedule another read for the parked fetch. Any thread may call this, even inside a broker."""
        if self._parked is not None and not self._is_due:
            try:
                self._is_due = True
                self._reactor.soon(self._on_change)
            except BaseException:  # raised by a signal handler; the broker then calls `set` again
                self._is_due = False
                raise

    def wait(self, timeout_ms: float | None) -> bool:
        raise NotImplementedError("a connection is notified through set() and never blocks")

    def _on_change(self) -> None:
        self._is_due = False
        self._watcher.ready.clear()
        if self._parked is not None:
            self._parked.refetch()

    def close(self) -> None:
        """Cancel the parked fetch and remove all watches."""
        if self._parked is not None:
            self._parked.stop()
            self.unpark()
        for watch in self._watches.values():
            self._watcher.unwatch(watch)
        self._watches.clear()
