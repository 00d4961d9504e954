"""The base class of transaction backends, which begin, commit and abort transactions.

    Transaction --begin, commit, decide--> TransactionBackend

The subclasses are in `backends.local.transaction_manager`, for in-process coordinators, and
`backends.kafka.transactions`, for librdkafka.

Invariants:
 1. A producer has at most one open transaction, and a transactional producer sends nothing outside it.
 2. A transaction whose outcome is unknown is `in_doubt`. The next one begins only after it is resolved.
 3. Threads wait in `queue` for the previous transaction to end. A begin, commit or abort also runs
    `exclusively`, because any thread may end the open transaction or close the producer.
"""

from collections.abc import Callable, Iterable

from streamlog.client.producing.exclusion import Exclusion
from streamlog.client.timeouts import DELIVERY_GRACE_MS, milliseconds
from streamlog.client.transactions.queue import TransactionQueue, nesting_error
from streamlog.client.transactions.sent_keys import SentKeys
from streamlog.client.transactions.transaction import FATAL, Ongoing, Transaction
from streamlog.errors import (
    ClosedError,
    DeliveryError,
    IllegalStateError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.errors.kept_errors import fresh_copy
from streamlog.errors.wording import plural
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.backend import ProducerBackend
lazy from streamlog.config import ProducerConfig
lazy from streamlog.config.durations import Seconds
lazy from streamlog.record import Record
lazy from streamlog.runtime import Runtime


class TransactionBackend:
    """The transactions of one producer."""

    current: Ongoing | None = None
    in_doubt: Ongoing | None = None
    """The last transaction, while its outcome is unknown. It may still be open at the coordinator."""
    fatal: StreamlogError | None = None
    """The fatal error that made this producer unusable, if any."""
    _close_by_ms: int | None = None

    def __init__(self, producer: ProducerBackend, runtime: Runtime, is_in_loop: bool) -> None:
        """Create the backend. `producer` sends the transactions' records."""
        self.producer = producer
        self.config: ProducerConfig = producer.config
        self.runtime = runtime
        self.clock = runtime.clock
        self.is_in_loop = is_in_loop
        """Whether the producer was created in an event loop.

        Transactions then begin and end in worker threads. A commit updates only the transaction's own consumer,
        and any others are updated afterwards through `Transaction.tell`.
        """
        self.sent_keys = SentKeys(runtime.lock())
        self.queue = self.new_queue()
        self._transitions = Exclusion(runtime, producer.callbacks, "beginning or ending a transaction")

    @property
    def is_foreign(self) -> bool:
        """Whether this is a forked child's copy of the parent's backend."""
        raise NotImplementedError

    # -- implemented by each backend -----------------------------------------------------------------------

    def take_over(self) -> None:
        """Acquire the transactional ID unless this producer already holds it. Raises ProducerFencedError."""
        raise NotImplementedError

    def begin(self, ongoing: Ongoing) -> None:
        """Resolve the previous transaction and open this one. Raises ProducerFencedError."""
        raise NotImplementedError

    def commit(self, ongoing: Ongoing) -> None:
        """Flush the records and commit them with the offsets. If this raises, the caller must abort."""
        raise NotImplementedError

    def decide(self, ongoing: Ongoing) -> None:
        """Abort the transaction or discover that it was committed, and set `is_committed` accordingly.

        If the call is interrupted, it is repeated later.
        """
        raise NotImplementedError

    def check_consumer(self, consumer: Consumer) -> None:
        """Raise ConfigError if this backend cannot commit the consumer's offsets in a transaction."""

    def written_rows(self, topic: str) -> Iterable[Record]:
        """Return the keys and offsets that the transaction has written to a table that it has read."""
        return self.sent_keys.written_rows(topic)

    def explained(self, error: BaseException) -> BaseException:
        """Return the exception to raise for a commit that failed with `error`. Called after the abort."""
        return error

    # -- shared logic --------------------------------------------------------------------------------------

    def transaction(self, consumer: Consumer | None, lifeline: object = None) -> Transaction:
        """Create a transaction without beginning it. Raises ConfigError.

        The transaction references the producer's `lifeline` (see `client.lifeline`), so that the producer is
        not closed as unreferenced while the transaction exists.
        """
        return Transaction(self, consumer, lifeline)

    def new_queue(self) -> TransactionQueue:
        """Create a queue for this producer's transactions. The asyncio producer has one for its tasks."""
        return TransactionQueue(self.config, self.clock, self.sent_keys)

    @property
    def state(self) -> str:
        return "fenced" if self.fatal else "in a transaction" if self.current else "idle"

    def check_may_send(self) -> None:
        """If no transaction is open, raise the producer's fatal error, if any, or else IllegalStateError."""
        if self.current is None:
            if self.fatal is not None:
                raise fresh_copy(self.fatal)
            raise IllegalStateError(
                f"a producer with transactional_id={self.config.transactional_id!r} can only send inside a "
                "transaction; use `with producer.transaction(): ...`"
            )

    def check_may_begin(self) -> None:
        """Raise the producer's fatal error, or IllegalStateError if a transaction is already open."""
        if self.fatal is not None:
            raise fresh_copy(self.fatal)
        if self.current is not None:
            raise nesting_error()

    def exclusively(self, transition: Callable[[], None], ongoing: Ongoing | None = None) -> None:
        """Run a begin, commit or abort once no other thread is running one. Raises StreamlogTimeoutError."""
        if self.is_foreign:  # a thread of the parent process may have been running one
            transition()
        else:
            self._transitions.run(transition, self.end_timeout_ms(ongoing))

    def abandon(self, ongoing: Ongoing) -> None:
        """Mark a transaction for aborting. It accepts no more records and blocks the next transaction."""
        self.in_doubt = ongoing
        self.current = None
        self.sent_keys.clear()

    def end_timeout_ms(self, ongoing: Ongoing | None = None) -> int:
        """Return the timeout for ending a transaction.

        This is `max_block_ms`, or less if a waiting `close` or `poll` call has an earlier deadline.
        """
        until_ms = [] if self._close_by_ms is None else [self._close_by_ms]
        if ongoing is not None and ongoing.commits is not None and ongoing.commits.deadline_ms is not None:
            until_ms.append(ongoing.commits.deadline_ms)
        if not until_ms:
            return self.config.max_block_ms
        return max(0, min(self.config.max_block_ms, min(until_ms) - self.clock.monotonic_ms()))

    def write_all(self, ongoing: Ongoing) -> None:
        """Flush the transaction's records. Raises ProducerFencedError or TransactionAbortableError."""
        first: BaseException | None = None
        try:
            self.producer.flush(self.config.delivery_timeout_ms + DELIVERY_GRACE_MS)
        except DeliveryError as error:
            first = error.__cause__
        if isinstance(first, FATAL):
            self.fatal = first
            raise fresh_copy(first)
        failed = self.producer.records_failed - ongoing.failed_before
        if failed:
            what = "" if first is None else f"; first error: {first}"
            raise TransactionAbortableError(
                f"the transaction was aborted because {plural(failed, 'record')} could not be written{what}",
                count=failed,
            ) from first

    def end_all(self, timeout: Seconds | None) -> None:
        """On close, reject the waiting transactions and abort the open one, unless it is being committed.

        `timeout` limits this and all later waits for an outcome.
        """
        self.close_within(timeout)
        self.queue.close()
        self.exclusively(self._end_last)

    def _end_last(self) -> None:
        try:
            if (current := self.current) is not None:
                current.is_aborted_by_close = True
                current.abort()
            elif self.in_doubt is not None:
                self.decide(self.in_doubt)
        except (ClosedError, *FATAL):
            pass  # the coordinator has aborted it, or will

    def close_within(self, timeout: Seconds | None) -> None:
        self._close_by_ms = self.clock.monotonic_ms() + milliseconds(
            "close", timeout, self.config.max_block_ms
        )
