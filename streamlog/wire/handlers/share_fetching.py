r"""The ShareFetch and ShareAcknowledge handlers (KIP-932).

    session --> acknowledge --> plan --> acquire --> read --> respond
                                 ^  \--> nothing: park --a log or the group changes, or a retry is due--+
                                 +----------------------------------------------------------------------+

Everything runs in the reactor thread. A fetch never responds while the coordinator is deciding on its
request, because the records would stay locked. Topics are authorized here, as a session outlasts its ACLs.

Not implemented: `min_bytes` and `batch_size`. A fetch responds as soon as it has a record.
"""

from collections.abc import Callable
from functools import partial
from itertools import groupby
from typing import Any, Final

from streamlog.broker.requests.coordinator_api import share_events as events
from streamlog.cluster.remote_clients.access_control import Operation, ResourceType
from streamlog.cluster.remote_clients.share_reading import Plan, ShareRead, machine_of
from streamlog.cluster.share_groups import start_event, state_partition
from streamlog.config.share_config import ShareGroupConfig
from streamlog.errors import (
    InvalidRecordStateError,
    InvalidRequestError,
    InvalidShareSessionEpochError,
    StreamlogError,
    TopicAuthorizationError,
    UnknownTopicIdError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
from streamlog.runtime.clock import connection_clock
from streamlog.wire.handlers.authorized_operations import is_authorized
from streamlog.wire.handlers.consumer_groups import error_fields
from streamlog.wire.handlers.fetching import fetch_bytes_max, watches_of
from streamlog.wire.handlers.share_groups import submit_share_event
from streamlog.wire.handlers.share_sessions import CLOSE_EPOCH, OPEN_EPOCH, PartitionKey, session_for
lazy from streamlog.wire.handlers.exchange import Exchange
lazy from streamlog.wire.protocol.codec import Message
lazy from streamlog.wire.server.reactor import Timer

SHARE_FETCH: Final = 78
RECORD_LIMIT_MODE: Final = 1
CHECK_MS: Final = 250
"""The longest time between two attempts, because a new coordinator sends no notification."""
NO_LEADER: Final = {"leader_id": -1, "leader_epoch": -1}


def handle(exchange: Exchange) -> Message | None:
    """Handle ShareFetch and ShareAcknowledge v1-2. The latter is a ShareFetch that acquires nothing.

    Versions: v2 adds the renewal of locks (KIP-1222) and the acquire mode (KIP-1206).
    """
    request = exchange.message
    named: dict[PartitionKey, list[Message]] = {}
    for topic in request["topics"]:
        for part in topic["partitions"]:
            key = topic["topic_id"], part["partition_index"]
            named.setdefault(key, []).extend(part["acknowledgement_batches"])
    try:
        if request["share_session_epoch"] == OPEN_EPOCH:
            if exchange.api_key != SHARE_FETCH:
                raise InvalidShareSessionEpochError("only a ShareFetch can open a share session")
            if any(named.values()):
                raise InvalidRequestError("the request that opens a share session cannot acknowledge records")
        fetching = ShareFetching(exchange)
    except StreamlogError as error:
        return error_fields(error)
    fetching.begin(named)
    return None


def _acknowledgements(
    tp: TopicPartition, topic_id: bytes, batches: list[Message], may_renew: bool
) -> list[events.Acknowledgement]:
    """Validate the acknowledgements of a partition. A batch has one type, or one for each offset."""
    found, offset, type_max = [], 0, events.RENEW if may_renew else events.REJECT
    for batch in batches:
        first, end, types = batch["first_offset"], batch["last_offset"] + 1, batch["acknowledge_types"]
        if not offset <= first < end or len(types) not in (1, end - first):
            raise InvalidRequestError("acknowledged ranges must ascend, and have one type or one per offset")
        for outcome, run in groupby(types):
            if not events.GAP <= outcome <= type_max:
                raise InvalidRequestError(f"invalid acknowledgement type {outcome}: expected 0 to {type_max}")
            offset = end if len(types) == 1 else first + len(list(run))
            found.append(events.Acknowledgement(tp, topic_id.hex(), first, offset, outcome))
            first = offset
    return found


class ShareFetching:
    """A request that is in progress."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange, self._session = exchange, session_for(exchange)
        self._watches = watches_of(exchange.connection)
        self._clock = exchange.cluster.runtime.clock
        self._now_ms = connection_clock(self._clock).monotonic_ms
        self._deadline_ms = self._now_ms() + exchange.message.get("max_wait_ms", 0)
        self._config = ShareGroupConfig()
        self._results: dict[PartitionKey, Message] = {}
        self._timer: Timer | None = None
        self._is_deciding = self._has_changed = False

    def begin(self, named: dict[PartitionKey, list[Message]]) -> None:
        """Update the session's partitions, and submit the acknowledgements."""
        request, session = self._exchange.message, self._session
        given: list[events.Acknowledgement] = []
        keys: dict[TopicPartition, PartitionKey] = {}
        for key, batches in named.items():
            self._results[key] = {}
            if self._exchange.api_key == SHARE_FETCH and self._resolve(key) is not None:
                session.partitions[key] = None
            try:
                if batches:
                    tp = self._authorized(self._find(key))
                    given += _acknowledgements(tp, key[0], batches, request["is_renew_ack"])
                    keys[tp] = key
            except StreamlogError as error:
                self._reject(key, error)
        for topic in request.get("forgotten_topics_data", ()):
            for number in topic["partitions"]:
                session.partitions.pop((topic["topic_id"], number), None)
        if given:
            self._submit(events.ShareFetch(session.member_id, given), partial(self._on_acknowledged, keys))
        else:
            self._after_acknowledgements()

    def _on_acknowledged(
        self, keys: dict[TopicPartition, PartitionKey], reply: events.ShareFetchReply | StreamlogError
    ) -> None:
        if isinstance(reply, StreamlogError):
            for key in keys.values():
                self._reject(key, reply)
        else:
            self._config = self._config.with_stored(reply.options)
            for tp in reply.rejected:
                message = f"the member does not hold all of these records of {tp}; a lock may have expired"
                self._reject(keys[tp], InvalidRecordStateError(message))
        self._after_acknowledgements()

    def _after_acknowledgements(self) -> None:
        request = self._exchange.message
        if request["share_session_epoch"] == CLOSE_EPOCH:
            self._session.close()
        if request.get("max_records", 0) > 0 and not request["is_renew_ack"]:
            self.refetch()
        else:
            self._respond()

    # -- the parked fetch (see `fetching.Parked`) ------------------------------------------------------------

    def refetch(self) -> None:
        self._has_changed = self._is_deciding
        if self._is_deciding:
            return
        self.stop()
        if not (self._session.is_open and self._session.partitions):
            return self._respond()
        try:
            self._acquire()
        except Exception as error:
            if isinstance(error, StreamlogError) and error.retriable:
                self._wait()
            else:
                self._exchange.fail(error)

    def finish_now(self) -> None:
        self._deadline_ms = 0
        if not self._is_deciding:
            self._respond()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def fetch_positions(self) -> tuple[str, dict[tuple[str, int], int]]:
        return self._exchange.client_id, {}

    # -- acquiring -------------------------------------------------------------------------------------------

    def _acquire(self) -> None:
        exchange, session = self._exchange, self._session
        cluster, request = exchange.cluster, exchange.message
        keys = {}
        for key in list(session.partitions):
            if (tp := self._resolve(key)) is not None:
                try:
                    keys[self._authorized(tp)] = key
                except TopicAuthorizationError as error:
                    self._set_result(key, error_fields(error))
        self._watches.unpark()
        self._watches.park(self, list(keys))
        home = state_partition(cluster, session.group_id)
        self._watches.watch(home, cluster.partition(*home))
        machine = machine_of(cluster, session.group_id)
        self._config = machine.config
        if any(progress.dying for progress in machine.state.partitions.values()):
            exchange.listener.dead_letters.watch(session.group_id)
        start = start_event(cluster, machine.state.settings, sorted({tp.topic for tp in keys}))
        if start is not None:
            return self._submit(start, self._on_started)
        is_exact = request["share_acquire_mode"] == RECORD_LIMIT_MODE
        plan = Plan(machine, request["max_records"], self._bytes_max(), is_exact)
        for tp, key in keys.items():
            try:
                plan.add(exchange.broker, exchange.broker.partition(*tp), self._clock.wall_ms())
            except StreamlogError as error:
                self._set_result(key, error_fields(error))
        if not plan.ranges:
            return self._wait(plan.next_due_ms)
        event = events.ShareFetch(session.member_id, [], plan.ranges, plan.count)
        return self._submit(event, partial(self._on_acquired, plan))

    def _on_started(self, error: StreamlogError | None) -> None:
        return self.refetch() if error is None else self._on_failed(error)

    def _on_failed(self, error: StreamlogError) -> None:
        """Handle an error of the coordinator. Clients would treat even a retriable one as fatal in a fetch."""
        for key in () if error.retriable else self._session.partitions:
            self._set_result(key, error_fields(error))
        self._wait()

    def _on_acquired(self, plan: Plan, reply: events.ShareFetchReply | StreamlogError) -> None:
        if isinstance(reply, StreamlogError):
            return self._on_failed(reply)
        exchange, session = self._exchange, self._session
        exchange.listener.dead_letters.watch(session.group_id)
        bytes_max = self._bytes_max() if session.is_open else 0  # a closed session returns everything
        size_bytes, unsent = 0, []
        for log in plan.ranges:
            if acquired := [span for span in reply.acquired if span.partition == log.partition]:
                key = bytes.fromhex(log.topic_id), log.partition.partition
                read = ShareRead(log, bytes_max - size_bytes, is_first=session.is_open and not size_bytes)
                read.read(exchange.broker, acquired, self._config.isolation_level)
                unsent += read.unsent
                if read.error is not None:
                    self._set_result(key, error_fields(read.error))
                elif read.delivered:
                    size_bytes += read.size_bytes
                    session.on_delivery(key, log.partition)
                    self._set_result(key, _records(read))
        if unsent:  # if this fails, the locks expire
            event = events.ShareFetch(session.member_id, unsent)
            submit_share_event(exchange, event, lambda _: None)
        return self._wait(plan.next_due_ms)

    def _wait(self, due_ms: int | None = None) -> None:
        """Respond if there are records or errors, or the time is up. Otherwise schedule the next attempt."""
        left_ms = self._deadline_ms - self._now_ms()
        if left_ms <= 0 or any(self._results.values()):
            self._respond()
        elif self._has_changed:
            self.refetch()
        else:
            if due_ms is not None:
                left_ms = min(left_ms, due_ms - self._clock.wall_ms())
            self._timer = self._exchange.listener.reactor.later(min(left_ms, CHECK_MS), self.refetch)

    def _submit(self, event: object, then: Callable[[Any], None]) -> None:
        def done(reply: object) -> None:
            self._is_deciding = False
            then(reply)

        self._is_deciding = True
        submit_share_event(self._exchange, event, done)

    def _bytes_max(self) -> int:
        return min(fetch_bytes_max(self._exchange), self._exchange.listener.memory.response_bytes_max)

    # -- partitions and their results ------------------------------------------------------------------------

    def _find(self, key: PartitionKey) -> TopicPartition:
        image = self._exchange.listener.topic_ids.find(key[0])
        if not 0 <= key[1] < len(image.partitions):
            raise UnknownTopicOrPartitionError(f"the topic has no partition {key[1]}")
        return TopicPartition(image.name, key[1])

    def _resolve(self, key: PartitionKey) -> TopicPartition | None:
        """Return a partition to fetch. An unknown one is reported and dropped, which bounds the session."""
        try:
            return self._find(key)
        except (UnknownTopicIdError, UnknownTopicOrPartitionError) as error:
            self._session.partitions.pop(key, None)
            self._set_result(key, error_fields(error))
            return None

    def _authorized(self, tp: TopicPartition) -> TopicPartition:
        if not is_authorized(self._exchange, Operation.READ, ResourceType.TOPIC, tp.topic):
            raise TopicAuthorizationError("not authorized to read the topic")
        return tp

    def _reject(self, key: PartitionKey, error: StreamlogError) -> None:
        prefix = "acknowledge_" if self._exchange.api_key == SHARE_FETCH else ""
        self._set_result(key, {prefix + name: value for name, value in error_fields(error).items()})

    def _set_result(self, key: PartitionKey, fields: Message) -> None:
        self._results.setdefault(key, {}).update(fields)

    def _respond(self) -> None:
        self.stop()
        self._watches.unpark()
        topics: dict[bytes, list[Message]] = {}
        for (topic_id, number), result in self._results.items():
            topics.setdefault(topic_id, []).append(
                {"partition_index": number, "current_leader": NO_LEADER, **result}
            )
            if self._exchange.api_key == SHARE_FETCH:
                topics[topic_id][-1].setdefault("records", [])
        responses = [{"topic_id": topic_id, "partitions": parts} for topic_id, parts in topics.items()]
        lock_ms = self._config.record_lock_duration_ms
        self._exchange.answer({"acquisition_lock_timeout_ms": lock_ms, "responses": responses})


def _records(read: ShareRead) -> Message:
    acquired = [
        {"first_offset": span.first, "last_offset": span.end - 1, "delivery_count": span.delivery_count}
        for span in read.delivered
    ]
    return {"records": read.batches, "acquired_records": acquired}
