"""Commit offsets to a Kafka cluster.

The client layer decides which offsets to commit and when, and librdkafka sends the request:

    commit()                  asynchronous; the caller polls librdkafka until `on_commit` or the timeout
    auto-commit in poll()     asynchronous; the result is not awaited, so poll() never exceeds its timeout
    in a rebalance callback   synchronous, because librdkafka cannot be polled from a callback

Invariant: an offset counts as committed only after the coordinator has confirmed it.

Source: librdkafka, rd_kafka_commit.
"""

from collections.abc import Mapping
from typing import Any

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka import TopicPartition as KafkaTopicPartition

from streamlog.backends.kafka.commit_metadata import commit_again, is_users, member_fields
from streamlog.backends.kafka.options import has_consumer_protocol, is_cooperative
from streamlog.errors import (
    IllegalGenerationError,
    RebalanceInProgressError,
    StaleMemberEpochError,
    StreamlogError,
    StreamlogTimeoutError,
)
from streamlog.errors.protocol import MEMBERSHIP_ERRORS
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.backends.kafka.consumer import KafkaBackend
lazy from streamlog.client.consuming.backend import Errors, Offsets


class CommitRequest:
    """A commit request in flight."""

    __slots__ = ("error", "is_awaited", "offsets", "results")

    def __init__(self, offsets: Offsets, is_awaited: bool) -> None:
        self.offsets = offsets
        self.is_awaited = is_awaited
        self.results: Errors | None = None
        self.error: StreamlogError | None = None
        """The error that failed the whole commit, if any."""


class KafkaCommits:
    """The offset commits of one consumer. librdkafka adds the member ID and the generation."""

    def __init__(self, backend: KafkaBackend) -> None:
        self._backend = backend
        self._group_id = str(backend.config.group_id)
        self.is_in_callback = False
        self._in_flight: list[CommitRequest] = []

    def commit(self, offsets: Offsets, timeout_ms: int) -> Errors:
        """Commit offsets and return the result per partition, or an empty dict if it is not awaited."""
        backend = self._backend
        backend.connection.own_commits.forget(self._group_id)
        request = CommitRequest(offsets, backend.engine.commits.deadline_ms is None)
        try:
            if self.is_in_callback:
                done = backend.librdkafka.commit(offsets=committable(offsets), asynchronous=False)
                self._set_results(request, None, done)
            else:
                self._in_flight.append(request)
                backend.librdkafka.commit(offsets=committable(offsets), asynchronous=True)
                if not request.is_awaited:
                    return {}
                self._wait(request, timeout_ms)
        except KafkaException as error:
            raise self._failure(error.args[0]) from error
        if request.error is not None:
            raise request.error
        if any(map(is_users, offsets.values())) and not any((request.results or {}).values()):
            member = member_fields(backend.librdkafka.consumer_group_metadata())
            version = 9 if has_consumer_protocol(backend.config.librdkafka) else 7
            commit_again(backend.connection, self._group_id, offsets, member, version)
        return request.results or {}

    def _wait(self, request: CommitRequest, timeout_ms: int) -> None:
        clock = self._backend.engine.clock
        deadline_ms = clock.monotonic_ms() + timeout_ms
        while request.results is None:
            left_ms = deadline_ms - clock.monotonic_ms()
            if left_ms <= 0:
                request.is_awaited = False
                raise StreamlogTimeoutError(
                    f"the offsets of group {self._group_id!r} were not committed within {timeout_ms} ms; "
                    "the commit may still succeed",
                    group_id=self._group_id,
                    timeout_ms=timeout_ms,
                )
            self._backend.serve(left_ms)

    def on_commit(self, error: KafkaError | None, partitions: list[KafkaTopicPartition]) -> None:
        """Handle librdkafka's `on_commit` callback."""
        offsets = {
            TopicPartition(partition.topic, partition.partition): partition.offset for partition in partitions
        }
        for request in self._in_flight:
            if offsets == {tp: position.offset for tp, position in request.offsets.items()}:
                self._in_flight.remove(request)
                self._set_results(request, error, partitions)
                if not request.is_awaited:
                    self._handle_unawaited(request)
                return

    def _set_results(
        self, request: CommitRequest, error: KafkaError | None, partitions: list[KafkaTopicPartition] | None
    ) -> None:
        results: dict[TopicPartition, StreamlogError | None] = {}
        if error is not None:
            request.error = self._failure(error)
        for partition in partitions or ():
            tp = TopicPartition(partition.topic, partition.partition)
            if partition.error is not None:
                results[tp] = self._failure(partition.error, topic=tp.topic, partition=tp.partition)
            elif error is None:
                results[tp] = None
        request.results = results

    def _handle_unawaited(self, request: CommitRequest) -> None:
        """Process the result of a commit that no caller is waiting for."""
        results, engine = request.results or {}, self._backend.engine
        for tp, error in results.items():
            if error is None and tp in engine.assigned:
                engine.assigned[tp].committed(request.offsets[tp].offset)
        failure = request.error or next(filter(None, results.values()), None)
        if failure is not None and not _is_ignored_by_auto_commit(failure):
            self._backend.errors.append(failure)  # raised by the next poll

    def _failure(self, error: KafkaError, **facts: Any) -> StreamlogError:
        backend = self._backend
        if backend.fatal is not None:
            return backend.fatal
        context = f"the offsets of group {self._group_id!r} were not committed"
        failure = backend.connection.translated(error, context, group_id=self._group_id, **facts)
        if isinstance(failure, (IllegalGenerationError, StaleMemberEpochError)) and is_cooperative(
            backend.config
        ):
            # librdkafka has rejoined the group in the background, and the consumer keeps its partitions.
            return RebalanceInProgressError(str(failure), group_id=self._group_id)
        return failure


def _is_ignored_by_auto_commit(error: StreamlogError) -> bool:
    """Return whether auto-commit ignores an error and retries later, as on an embedded cluster."""
    return error.retriable or isinstance(error, MEMBERSHIP_ERRORS)


def committable(offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> list[KafkaTopicPartition]:
    """Convert offsets to the list that librdkafka's `commit` takes. Empty metadata would become a terminator."""
    return [
        KafkaTopicPartition(*tp, position.offset, position.metadata)
        if position.metadata
        else KafkaTopicPartition(*tp, position.offset)
        for tp, position in offsets.items()
    ]
