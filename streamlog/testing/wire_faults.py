"""Apply the rules of `request_faults` to the requests that Kafka clients send to a listener.

    Exchange --match--> pass | delay | close the connection | respond with the error in every error field

Source: Kafka AbstractRequest.getErrorResponse, which returns the same error for every requested item.
"""

from collections.abc import Callable
from functools import cache
from typing import Any, Final

from streamlog.errors import CommitFailedError, StreamlogError, UnknownMemberIdError
from streamlog.testing.group_faults import MEMBER_ERRORS, remove_rejected_member
from streamlog.wire.handlers.administration import alter_log_dirs_response
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.protocol.codec import APIS, Message
from streamlog.wire.protocol.schema import Field, read_message
lazy from streamlog.testing.request_faults import Fault, Faults
lazy from streamlog.wire.server.listener import Listener

PRODUCE: Final = 0
FETCH: Final = 1
METADATA: Final = 3
ALTER_REPLICA_LOG_DIRS: Final = 34
SHARE_FETCH: Final = 78
SHARE_SESSION_APIS: Final = (SHARE_FETCH, 79)
ATOMIC_APIS: Final = (68, 76, *SHARE_SESSION_APIS)
"""The heartbeats and the requests of a share session fail as a whole."""


class FaultyRequests:
    """A wrapper around a listener's request handling that applies the rules."""

    def __init__(self, listener: Listener, faults: Faults) -> None:
        self._faults = faults
        self._reactor = listener.reactor
        self._caller = listener.cluster.runtime.caller
        requests = listener.requests
        self._handle = requests.handle
        self._run = requests._run
        requests.handle = self.handle  # type: ignore[method-assign]
        requests._run = self.run  # type: ignore[method-assign]

    def run(self, exchange: Exchange) -> None:
        """Wrap `Requests._run`, so that the rules are not applied again when a handler calls the broker."""
        threads = self._faults.judged_threads
        thread = self._caller()
        threads.add(thread)
        try:
            self._run(exchange)
        finally:
            threads.discard(thread)

    def handle(self, exchange: Exchange) -> None:
        """Apply the rules to a request. Replaces `Requests.handle`."""
        if not self._faults._rules:
            return self._handle(exchange)
        exchange.listener.readers.on_arrival(exchange)  # `settle` also waits for a delayed or rejected join
        fault, ms = self._faults.judge(APIS[exchange.api_key].name, topics_of(exchange))
        if not ms:
            return self._apply(exchange, fault)
        connection = exchange.connection

        def resume() -> None:
            connection.blocks_later_requests = False
            self._apply(exchange, fault)
            # There may be no response to send, but this call also starts the queued requests.
            connection.listener.schedule_responses(connection)

        connection.blocks_later_requests = True
        self._reactor.later(ms, resume)
        return None

    def _apply(self, exchange: Exchange, fault: Fault | None) -> None:
        if exchange.connection.closed:
            return
        if fault is None:
            self._handle(exchange)
        elif isinstance(fault.error, MEMBER_ERRORS):
            self._reject_member(exchange, fault.error, fault.topic)
        elif fault.error is not None:
            self._reject(exchange, fault.error, fault.topic)
        elif fault.kind == "drop":
            exchange.drop("injected fault")
        else:
            self._handle(ExchangeProxy(exchange, lambda _: exchange.drop("injected fault: response lost")))

    def _reject_member(self, exchange: Exchange, error: StreamlogError, topic: str | None) -> None:
        """Remove the sender from its group and then respond. The removal must not block the listener's thread."""
        if isinstance(error, CommitFailedError):  # it has no code, since clients derive it from this error
            error = UnknownMemberIdError(str(error))
        brokers = exchange.listener.cluster
        member_id = exchange.message.get("member_id")
        if not member_id or APIS[exchange.api_key].name.startswith("Share"):
            return self._reject(exchange, error, topic)

        def remove() -> None:
            remove_rejected_member(brokers, exchange.message["group_id"], member_id)
            self._reactor.soon(lambda: self._reject(exchange, error, topic))

        brokers.runtime.spawn("streamlog-fault", remove)
        return None

    def _reject(self, exchange: Exchange, error: StreamlogError, topic: str | None) -> None:
        if exchange.api_key == PRODUCE:
            count = sum(
                len(part["partition_data"]) for part in split_by_topic(exchange, topic)[0]["topic_data"]
            )
            exchange.listener.cluster.request_times.produced.failed(error, count)
            if exchange.message["acks"] == 0:
                return exchange.drop(f"injected fault with acks=0: {error}")
        if exchange.api_key == METADATA:  # the response still lists the brokers
            return self._handle(
                ExchangeProxy(
                    exchange, lambda response: exchange.answer(_with_topic_errors(response, error, topic))
                )
            )
        matching, rest = split_by_topic(exchange, topic)
        rejected = error_response(exchange.api_key, exchange.version, matching, error.code)
        if rest is None:
            return exchange.answer(rejected)
        proxy = ExchangeProxy(exchange, lambda response: exchange.answer(_merged(response, rejected)))
        proxy.message = rest
        self._handle(proxy)


class ExchangeProxy(Exchange):
    """A proxy for an exchange that intercepts its response."""

    __slots__ = ("_on_response",)

    def __init__(self, exchange: Exchange, on_response: Callable[[Message | None], None]) -> None:
        for name in Exchange.__slots__:
            if hasattr(exchange, name):
                setattr(self, name, getattr(exchange, name))
        self._on_response = on_response

    def answer(self, message: Message | None) -> None:
        self._on_response(message)


def topics_of(exchange: Exchange) -> frozenset[str]:
    """Return the names of the topics that a request refers to."""
    message = exchange.message
    if exchange.api_key == SHARE_FETCH:
        session = exchange.connection.endpoint.share_sessions.get((message["group_id"], message["member_id"]))
        remembered = [{"topic_id": topic_id} for topic_id, _ in session.partitions] if session else []
        message = {"topics": [*message["topics"], *remembered]}
    return frozenset(name for name, _, _ in _topics(exchange, message))


def _topics(exchange: Exchange, message: Message) -> list[tuple[str, str, Any]]:
    """Return (topic name, name of the list field, entry) for each topic entry in a message."""
    found = []
    for field, entries in message.items():
        if not isinstance(entries, list):
            continue
        if "topic" in field:
            found += [(_name(exchange, entry), field, entry) for entry in entries]
        elif field == "groups":
            found += [
                found for entry in entries if isinstance(entry, dict) for found in _topics(exchange, entry)
            ]
    return found


def _name(exchange: Exchange, entry: Any) -> str:
    if not isinstance(entry, dict):
        return str(entry)
    name = entry.get("name") or entry.get("topic")
    if not name and entry.get("topic_id"):
        [named] = exchange.listener.topic_ids.name([dict(entry)])
        name = named.get("name")
    return str(name or "")


def split_by_topic(exchange: Exchange, topic: str | None) -> tuple[Message, Message | None]:
    """Split a request into the part for one topic and the rest, which is None if nothing remains."""
    message = exchange.message
    top_level = [found for found in _topics(exchange, message) if found[1] in message]
    if topic is None or exchange.api_key in ATOMIC_APIS or all(name == topic for name, _, _ in top_level):
        return message, None
    matching = dict(message)
    rest = dict(message)
    for field in {field for _, field, _ in top_level}:
        matching[field] = [
            entry for name, entry_field, entry in top_level if entry_field == field and name == topic
        ]
        rest[field] = [
            entry for name, entry_field, entry in top_level if entry_field == field and name != topic
        ]
    return matching, rest


def error_response(api_key: int, version: int, request: Message, code: int) -> Message:
    """Build a response that reports the error for every requested item."""
    if api_key == ALTER_REPLICA_LOG_DIRS:  # the request is grouped by directory, the response by topic
        return alter_log_dirs_response(request, lambda *_: code)
    if api_key in SHARE_SESSION_APIS:
        return {"error_code": code}
    response = _error_fields(_response_schema(api_key), version, request, code)
    if api_key == FETCH and response.get("responses"):
        response.pop("error_code", None)  # the top-level error code is for fetch sessions
    return response


@cache
def _response_schema(api_key: int) -> tuple[Field, ...]:
    return read_message(APIS[api_key], "response")


def _error_fields(
    fields: tuple[Field, ...], version: int, request: Any, code: int, *, is_entry: bool = False
) -> Message:
    message: Message = {}
    if is_entry:  # copy the item's key by position, because request and response may name it differently
        own = [field.name for field in fields if field.is_in(version) and not _is_nested_or_error(field)]
        if own:
            message[own[0]] = next(iter(request.values())) if isinstance(request, dict) else request
    for field in fields:
        if not field.is_in(version):
            continue
        if field.name.endswith("error_code"):
            message[field.name] = code
        elif field.name == "records":
            message[field.name] = []  # librdkafka cannot parse null here
        elif field.is_array and field.fields and _has_error_code(field, version):
            message[field.name] = [
                _error_fields(field.fields, version, entry, code, is_entry=True)
                for entry in _entries(request)
            ]
        elif isinstance(request, dict) and field.name in request and not (field.fields or field.is_array):
            message[field.name] = request[field.name]
    return message


def _is_nested_or_error(field: Field) -> bool:
    return field.is_array or bool(field.fields) or field.name.startswith("error_")


def _has_error_code(field: Field, version: int) -> bool:
    return any(
        inner.is_in(version)
        and (inner.name.endswith("error_code") or (inner.is_array and _has_error_code(inner, version)))
        for inner in field.fields
    )


def _entries(request: Any) -> list[Any]:
    """Return the request's first non-empty list, whose items correspond to the response's entries."""
    if not isinstance(request, dict):
        return []
    return next((value for value in request.values() if isinstance(value, list) and value), [])


def _with_topic_errors(response: Message | None, error: StreamlogError, topic: str | None) -> Message | None:
    for entry in [] if response is None else response["topics"]:
        if topic in (None, entry["name"]):
            entry.update(error_code=error.code, partitions=[])
    return response


def _merged(response: Message | None, rejected: Message) -> Message | None:
    if response is None:
        return None
    more = {
        name: [*response.get(name, []), *part] for name, part in rejected.items() if isinstance(part, list)
    }
    return {**response, **more}
