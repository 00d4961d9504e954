"""Share sessions (KIP-932), which remember the partitions that a member fetches from one broker.

A session ends with its connection, and then releases the records that were acquired through it. Sessions
belong to the reactor thread.
"""

from contextlib import suppress
from typing import Final

from streamlog.broker.requests.api import ShareRequest
from streamlog.broker.requests.coordinator_api import share_events
from streamlog.cluster.coordinator_client import post
from streamlog.cluster.remote_clients.share_reading import machine_of
from streamlog.config.option_rules import INT32_MAX
from streamlog.errors import (
    InvalidRequestError,
    InvalidShareSessionEpochError,
    ShareSessionLimitReachedError,
    ShareSessionNotFoundError,
    StreamlogError,
)
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.record import TopicPartition
lazy from streamlog.wire.handlers.exchange import Exchange
lazy from streamlog.wire.protocol.codec import Message
lazy from streamlog.wire.server.connection import Connection

OPEN_EPOCH: Final = 0
CLOSE_EPOCH: Final = -1
SESSIONS_MAX: Final = 2_000
"""The limit for each broker, like Kafka's `group.share.max.share.sessions`."""

type PartitionKey = tuple[bytes, int]
"""A topic ID and a partition number."""


def member_key(request: Message) -> tuple[str, str]:
    """Return the group ID and the member ID of a request."""
    if not (request["group_id"] and request["member_id"]):
        raise InvalidRequestError("the group id and the member id must not be empty")
    return request["group_id"], request["member_id"]


def session_for(exchange: Exchange) -> ShareSession:
    """Open or continue the session of a request."""
    connection, epoch = exchange.connection, exchange.message["share_session_epoch"]
    sessions, key = connection.endpoint.share_sessions, member_key(exchange.message)
    session = sessions.get(key)
    if epoch == OPEN_EPOCH:
        if session is None and len(sessions) >= SESSIONS_MAX:
            raise ShareSessionLimitReachedError(f"this broker already has {SESSIONS_MAX} share sessions")
        session = sessions[key] = ShareSession(connection, key, set() if session is None else session.sources)
    elif session is None or session.connection is not connection:
        raise ShareSessionNotFoundError("the member has no share session on this connection")
    elif epoch not in (session.epoch, CLOSE_EPOCH):
        raise InvalidShareSessionEpochError(f"expected share session epoch {session.epoch}, not {epoch}")
    session.epoch = session.epoch % INT32_MAX + 1
    return session


class ShareSession:
    """The session of one member with one broker."""

    def __init__(self, connection: Connection, key: tuple[str, str], sources: set[TopicPartition]) -> None:
        self.connection = connection
        self.group_id, self.member_id = self._key = key
        self.epoch = OPEN_EPOCH
        """The epoch of the next request."""
        self.partitions: dict[PartitionKey, None] = {}
        """The partitions to fetch, with the one that has waited longest first."""
        self.sources = sources
        """The partitions from which the member last acquired records through this broker."""

    @property
    def is_open(self) -> bool:
        return self.connection.endpoint.share_sessions.get(self._key) is self

    def on_delivery(self, key: PartitionKey, tp: TopicPartition) -> None:
        """Move a partition to the back, and take it over from the member's session with a former leader."""
        self.partitions[key] = self.partitions.pop(key)
        for endpoint in self.connection.listener.endpoints.values():
            if (session := endpoint.share_sessions.get(self._key)) is not None:
                session.sources.discard(tp)
        self.sources.add(tp)

    def close(self) -> None:
        if self.is_open:
            del self.connection.endpoint.share_sessions[self._key]
            self._release()

    def _release(self) -> None:
        listener = self.connection.listener

        def done(pending: Pending) -> None:
            if pending.error is None and pending.reply.rejected:  # an acknowledgement or expiry came first
                listener.reactor.soon(self._release)

        with suppress(StreamlogError):  # the next coordinator releases all records
            if releases := self._releases():
                event = share_events.ShareFetch(self.member_id, releases)
                post(listener.cluster, ShareRequest(self.group_id, event), done)

    def _releases(self) -> list[share_events.Acknowledgement]:
        """Return a release for each range of records that the member holds through this session."""
        state = machine_of(self.connection.listener.cluster, self.group_id).state
        return [
            share_events.Acknowledgement(tp, progress.topic_id, span.first, span.end, share_events.RELEASE)
            for tp, progress in state.partitions.items()
            for span in progress.held
            if span.member_id == self.member_id and tp in self.sources
        ]
