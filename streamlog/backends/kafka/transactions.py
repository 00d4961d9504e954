"""The backend for a producer with a `transactional_id` on a Kafka cluster, using librdkafka's transactions.

    begin --> append, append --> flush --> send the consumer's offsets --> commit
                an exception, a failed record or a lost partition --> abort

Sources: KIP-98, KIP-447, KIP-890; librdkafka, INTRODUCTION.md (transactional producer).
"""

from contextlib import suppress
from functools import partial
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException
lazy from confluent_kafka import Producer as Librdkafka

from streamlog.backends.kafka.commits import committable
from streamlog.backends.kafka.failures import kafka_error_of
from streamlog.backends.kafka.own_commits import WrittenRow
from streamlog.backends.kafka.producer import PURGED, KafkaProducer
from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.client.handles import declared_tables
from streamlog.client.transactions.backend import TransactionBackend
from streamlog.client.transactions.transaction import Ongoing
from streamlog.config.option_rules import INT32_MAX
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    InvalidProducerEpochError,
    InvalidTxnStateError,
    ProducerFencedError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.errors.protocol import STALE_MEMBER_ERRORS
from streamlog.record import Record, TopicPartition
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.backends.kafka.delivery import Delivery
lazy from streamlog.backends.kafka.options import KafkaProducerConfig
lazy from streamlog.client.producing.awaiting import CallersLoop

RETRY_BACKOFF_MS: Final = 20
_FENCED: Final = (ProducerFencedError, InvalidProducerEpochError)


class KafkaTransactionalProducer(KafkaProducer, TransactionBackend):
    """The producer backend and transaction backend in one, because librdkafka uses one client for both."""

    config: KafkaProducerConfig

    def __init__(
        self, connection: Connection, config: KafkaProducerConfig, loop: CallersLoop | None = None
    ) -> None:
        """Create the backend, fence the ID's previous producer and abort its open transaction.

        An event loop must not block, so there the fencing is deferred to `take_over`.
        """
        self._transactional_id = config.transactional_id
        self._written: dict[TopicPartition, int] = {}
        self._rows: list[WrittenRow] = []
        """The end offset of the transaction's records in each partition."""
        self._needs_new_client = False
        """Whether the client must be replaced after the abort.

        Either a failed record left a gap in the sequence numbers, or librdkafka treated an invalid
        transaction state as fatal (see `_classify_error`).
        """
        self._has_lost_brokers = False
        """Whether all brokers were down, so librdkafka may have dropped them (`connection.RECOVERY`)."""
        self._sent_ms: int | None = None
        """The time of the transaction's first record, which starts the coordinator's timeout."""
        self._has_expired = False
        """Whether the coordinator aborted the transaction on timeout. librdkafka treats that as fatal."""
        self._pending_abort: Ongoing | None = None
        """The transaction whose abort request got no response in time, if any."""
        self._owner: Librdkafka | None = None
        """The librdkafka client that currently owns the transactional ID."""
        self._rejection: TransactionAbortableError | None = None
        """The error raised for a rejected record. Its cause is attached once librdkafka reports it."""
        KafkaProducer.__init__(self, connection, config, loop)
        TransactionBackend.__init__(self, self, connection.runtime, loop is not None)
        if loop is not None:
            return
        try:
            self.take_over()
        except BaseException:
            self.is_closed = True
            self._end()
            raise

    def __repr__(self) -> str:
        state = "closed" if self.is_closed else self.state
        return f"<KafkaProducer transactional_id={self._transactional_id!r} {state}>"

    @property
    def transactions(self) -> TransactionBackend:
        return self

    @property
    def _cannot_send(self) -> bool:
        return self.current is None or super()._cannot_send

    def check_sending(self) -> None:
        super().check_sending()
        self.check_may_send()

    def check_consumer(self, consumer: Consumer) -> None:
        if engine_of(consumer).cluster is not self._connection:
            raise ConfigError(
                "the consumer belongs to a different cluster than the producer; a transaction cannot span clusters",
                option="consumer",
                value=repr(consumer),
                allowed="a consumer of the same cluster",
            )

    # -- beginning and ending transactions -------------------------------------------------------------------

    def take_over(self) -> None:
        if self._owner is not self.librdkafka:
            context = f"transactions could not be initialized for transactional_id={self._transactional_id!r}"
            self.step("init_transactions", context, next_state="Ready")
            self._owner = self.librdkafka

    def begin(self, ongoing: Ongoing) -> None:
        self.check_open()
        self.check_may_begin()
        if self.in_doubt is not None:
            self.decide(self.in_doubt)
        if not self._has_expired:
            self.librdkafka.poll(0)  # runs pending error callbacks
        if self._has_lost_brokers or self._has_expired:
            self._renew()
        self.take_over()
        self.step(
            "begin_transaction",
            "the transaction could not be started",
            bounded=False,
            next_state="InTransaction",
        )
        self._failed.forget()  # these failures belong to an earlier, aborted transaction
        self._written = {}
        self._rows.clear()
        self._sent_ms = None
        ongoing.failed_before = self.records_failed
        ongoing.has_begun = True
        self.current = ongoing

    def commit(self, ongoing: Ongoing) -> None:
        self.current = None
        self.write_all(ongoing)
        for group_id, (positions, member) in ongoing.offsets.items():
            context = f"the offsets of group {group_id!r} were not committed"
            try:
                self.step("send_offsets_to_transaction", context, committable(positions), member)
            except STALE_MEMBER_ERRORS as error:
                raise CommitFailedError(
                    f"the transaction was aborted because one of its consumers is no longer a group member: {error}"
                ) from error
        self.step("commit_transaction", "the transaction was not committed")
        ongoing.is_committed = True
        groups = {
            group_id: {tp: position.offset for tp, position in positions.items()}
            for group_id, (positions, _) in ongoing.offsets.items()
        }
        self._connection.own_commits.committed(self._written, groups)
        self._connection.own_commits.add_rows(self._rows)
        self._rows.clear()

    def written_rows(self, topic: str) -> list[Record]:
        return [
            Record(name, number, offset, key=key) for name, number, offset, key in self._rows if name == topic
        ]

    def explained(self, error: BaseException) -> BaseException:
        """Return the fatal error that caused an abortable one. librdkafka may report the cause later."""
        if isinstance(error, TransactionAbortableError) and self.fatal is not None:
            return self.fatal
        return error

    def decide(self, ongoing: Ongoing) -> None:
        """Determine the outcome of a transaction, aborting it if it is still open.

        If the brokers stopped responding midway, the librdkafka client cannot continue. A new client with the
        same transactional ID makes the brokers end the transaction, and the group offsets then show the
        outcome.
        """
        if ongoing.is_committed is None:
            # A polling thread must not abort while another thread begins the next transaction.
            self.exclusively(partial(self._abort, ongoing), ongoing)
        if self.in_doubt is ongoing:
            self.in_doubt = None

    def _abort(self, ongoing: Ongoing) -> None:
        if ongoing.is_committed is not None:
            return  # another thread has resolved it meanwhile
        is_committed = False
        try:
            if self._pending_abort is ongoing:
                self._renew()
                is_committed = ongoing.is_stored
            elif self.fatal is None and not self._has_expired:
                self._pending_abort = ongoing
                with suppress(InvalidTxnStateError):
                    context = "the transaction was not aborted"
                    is_committed = not self.step("abort_transaction", context, next_state="Ready")
        except ProducerFencedError:
            pass  # the coordinator already aborted it when the new producer took over
        ongoing.is_committed = is_committed
        self._pending_abort = None
        if self.fatal is None:
            with suppress(ProducerFencedError):
                self._recover()
        self._attach_cause()

    def _recover(self) -> None:
        """Replace the client after an abort if records have failed.

        librdkafka would continue after the gap in the sequence numbers, which would fail the next
        transaction. A new client with the same transactional ID starts a new sequence.
        """
        self._wait_for(list(self.in_flight), self._default_timeout_ms)
        if self._needs_new_client:
            self._renew()

    def _renew(self) -> None:
        """Switch to a new client, and return once the brokers have ended the old one's transaction."""
        if self._owner is self.librdkafka:
            former: Any = self.librdkafka
            former.purge()
            self._wait_for(list(self.in_flight), self._default_timeout_ms)
            self._needs_new_client = self._has_lost_brokers = self._has_expired = False
            self.librdkafka = self.make_client()
        self.take_over()

    @property
    def _has_failed(self) -> bool:
        return self._has_expired or super()._has_failed

    def step(
        self, name: str, context: str, *arguments: Any, bounded: bool = True, next_state: str = "-"
    ) -> bool:
        """Call one of librdkafka's transaction methods, retrying on retriable errors.

        Args:
            next_state: librdkafka's name for the state after the call.

        Returns:
            False if the client was already in that state, because an earlier call succeeded just before an
                interrupt. Otherwise True.

        Raises:
            StreamlogError: The call failed, for example with ProducerFencedError.
        """
        clock = self.clock
        deadline_ms = clock.monotonic_ms() + self.end_timeout_ms()
        step = getattr(self.librdkafka, name)
        while True:
            left_ms = min(max(0, deadline_ms - clock.monotonic_ms()), INT32_MAX)
            try:
                step(*arguments, *((left_ms / 1000,) if bounded else ()))
                return True
            except KafkaException as error:
                cause = kafka_error_of(error)
                if cause.code() == KafkaError._STATE and cause.str().endswith(f"state {next_state}"):
                    return False
                if cause.retriable() and left_ms > 0:
                    self._runtime.waiter().wait(RETRY_BACKOFF_MS)
                    continue
                raise self._classify_error(cause, context) from error

    def _produce(self, delivery: Delivery) -> None:
        if self._sent_ms is None:
            self._sent_ms = self.clock.monotonic_ms()
        super()._produce(delivery)
        if delivery.topic in declared_tables and (placement := self._placements.get(delivery.topic)):
            self.sent_keys.add(placement.image, [delivery.key])

    def _wait_before_retry(self, error: Exception, delivery: Delivery, is_expired: bool) -> None:
        if not isinstance(error, KafkaException) or kafka_error_of(error).code() != KafkaError._STATE:
            return super()._wait_before_retry(error, delivery, is_expired)
        self._rejection = TransactionAbortableError(
            f"the record could not be sent to {delivery.topic}-{delivery.partition}: "
            "this transaction has failed and must be aborted",
            transactional_id=self._transactional_id,
        )
        raise self._rejection from self._first_failure()

    def _first_failure(self) -> BaseException | None:
        return next((failed.error for failed in self._failed), None)

    def _attach_cause(self) -> None:
        """Attach the cause to the error for a rejected record, once all delivery reports have arrived."""
        rejection, self._rejection = self._rejection, None
        if rejection is not None and rejection.__cause__ is None:
            rejection.__cause__ = self._first_failure()

    def _note_row(self, row: WrittenRow) -> None:
        self._rows.append(row)

    def on_delivered(self, delivery: Delivery, error: KafkaError | None) -> None:
        if error is None:
            self._written[TopicPartition(delivery.topic, delivery.partition)] = delivery.offset + 1
        elif error.code() not in PURGED:
            self._needs_new_client = True
        super().on_delivered(delivery, error)

    def _on_error(self, error: KafkaError) -> None:
        if error.code() == KafkaError._ALL_BROKERS_DOWN:
            self._has_lost_brokers = True
        if error.fatal():
            self._classify_error(error, "this producer had a fatal error")

    def _classify_error(self, cause: KafkaError, context: str) -> StreamlogError:
        error = self._connection.translated(cause, context, transactional_id=self._transactional_id)
        if self._has_expired or isinstance(error, _FENCED):
            error = self._fenced(context)
            if self._has_expired:
                return error
        if cause.fatal() and isinstance(error, InvalidTxnStateError):
            # librdkafka aborted a transaction that the coordinator never registered, because it was still
            # completing the previous one. No transaction is open.
            self._needs_new_client = True
        elif cause.fatal() or isinstance(error, ProducerFencedError):
            self.fatal = error
        elif cause.txn_requires_abort() and not isinstance(error, STALE_MEMBER_ERRORS):
            return TransactionAbortableError(str(error), transactional_id=self._transactional_id)
        return error

    def _fenced(self, context: str) -> StreamlogError:
        """Return the error for a stale epoch. Brokers report a timeout and fencing in the same way."""
        timeout_ms = self.config.transaction_timeout_ms
        if self._sent_ms is not None and self.clock.monotonic_ms() - self._sent_ms >= timeout_ms:
            self._has_expired = True
        if self._has_expired:
            return TransactionAbortableError(
                f"this transaction was aborted before it was committed: it took longer than "
                f"transaction_timeout_ms={timeout_ms}; retry in a new transaction",
                timeout_ms=timeout_ms,
            )
        return ProducerFencedError(
            f"{context}: this producer was fenced by a newer producer with "
            f"transactional_id={self._transactional_id!r}; close this one. Processes that run at the same time, "
            "such as web workers, each need their own transactional_id",
            transactional_id=self._transactional_id,
        )

    def _is_reported(self, error: KafkaError) -> bool:
        return error.code() not in PURGED  # purged by an abort that the user already knows about

    def _failure(self, delivery: Delivery, error: KafkaError) -> StreamlogError:
        if self.fatal is None and error.code() in PURGED:
            return TransactionAbortableError("the transaction ended before this record was sent")
        failure = super()._failure(delivery, error)
        context = f"the record for {delivery.topic}-{delivery.partition} was not written"
        return self._fenced(context) if isinstance(failure, _FENCED) else failure
