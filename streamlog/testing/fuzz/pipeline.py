"""Exactly-once consume-transform-produce workers for the simulation workload.

The workers randomly take each other's transactional ids, leave the group, die, abort and hang.

    orders --group "pipeline"--> a transaction writes the records to `copies` and commits their offsets
                             --> committed, aborted by the worker, timed out, fenced, or in doubt

Each copy identifies its source and its transaction: `<partition>.<offset>=<transaction>`. This lets the
`ExactlyOnce` checker detect duplicates, partial transactions and aborted records. `Pipeline.verify` checks
the complete output at the end.
"""

import random
from collections import Counter
from functools import partial
from typing import Any, Final

from streamlog.backends.local.transaction_manager import hold_offsets
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.services.internals import abandon, internal_producer
from streamlog.errors import (
    CommitFailedError,
    InvalidProducerEpochError,
    ProducerFencedError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.testing.transaction_checkers import ExactlyOnce
lazy from streamlog.testing.fuzz.workload import Workload

GROUP: Final = "pipeline"
COPIES: Final = "copies"
WORKERS: Final = 2
ABORT_PROBABILITY: Final = 0.08
HANG_PROBABILITY: Final = 0.04
CRASH_PROBABILITY: Final = 0.15
TAKEOVER_PROBABILITY: Final = 0.2
EARLY_LEAVE_PROBABILITY: Final = 0.5
MAX_POLL_INTERVAL_MS: Final = 9_000


class _DeliberateAbort(Exception):
    """Raised by a worker to abort its transaction deliberately."""


class Pipeline:
    """The exactly-once workers of one run, and a reader of their committed output."""

    def __init__(self, workload: Workload) -> None:
        rng = random.Random(f"pipeline {workload.seed}")
        self._workload = workload
        self._cluster = workload.cluster
        self._simulation = workload.simulation
        self._options: dict[str, Any] = {
            "enable_auto_commit": False,
            "auto_offset_reset": "earliest",
            "session_timeout_ms": workload.options.session_timeout_ms,
            "max_poll_interval_ms": MAX_POLL_INTERVAL_MS,
            "partition_assignment_strategy": rng.choice(
                ("range", "cooperative-sticky", "cooperative-sticky")
            ),
            "isolation_level": "read_committed",
        }
        self._partitions = rng.randint(1, 3)
        self._transactions_started = 0

    def create(self, config: dict[str, Any]) -> None:
        self._cluster.create_topic(
            COPIES, self._partitions, self._workload.options.replication_factor, config
        )

    def spawn(self) -> list[Any]:
        """Start the workers and the reader. They run until the workload ends."""
        spawn = self._workload._spawn
        workers = [spawn("worker", number, partial(self._work, number=number)) for number in range(WORKERS)]
        return [*workers, spawn("copy-reader", 0, self._read)]

    @property
    def _counts(self) -> Counter[str]:
        return self._workload.counts

    def _checker(self) -> ExactlyOnce:
        found: ExactlyOnce = self._workload.checks[ExactlyOnce]
        return found

    # -- workers ---------------------------------------------------------------------------------------------

    def _work(self, rng: random.Random, number: int) -> None:
        workload, simulation = self._workload, self._simulation
        group = self._cluster.consumer_group(GROUP, ["orders"], **self._options)
        while not workload.is_finished:
            timeout_ms = rng.choice((4_000, 8_000))
            name = rng.randrange(WORKERS) if rng.random() < TAKEOVER_PROBABILITY else number
            producer = workload._attempt(
                f"take pipeline-{name}",
                internal_producer,
                self._cluster,
                transactional_id=f"pipeline-{name}",
                transaction_timeout_ms=timeout_ms,
                request_timeout_ms=workload.options.request_timeout_ms,
                delivery_timeout_ms=workload.options.delivery_timeout_ms,
                max_block_ms=10_000,
                linger_ms=rng.choice((0, 5)),
            )
            consumer = None if producer is None else workload._attempt("join", group.consumer)
            if consumer is None:
                simulation.sleep(0.5)
                continue
            self._workload.checks.joined(consumer)
            can_continue = True
            for _ in range(rng.randint(3, 40)):
                can_continue = not workload.is_finished and self._transact(
                    rng, producer, consumer, timeout_ms
                )
                if not can_continue:
                    break
            if can_continue and rng.random() < EARLY_LEAVE_PROBABILITY:
                self._transact(rng, producer, consumer, timeout_ms, leaves_early=True)
            if not workload.is_finished and rng.random() < CRASH_PROBABILITY:
                self._die(rng, producer)  # nothing is closed, so the others must wait for a timeout
                abandon(self._cluster, producer)
                self._on_left(consumer)
                continue
            workload._attempt("leave", consumer.close)
            self._on_left(consumer)
            workload._attempt("close", producer.close)

    def _on_left(self, consumer: Any) -> None:
        kind = "eager" if self._options["partition_assignment_strategy"] == "range" else "cooperative"
        self._counts[f"{kind} rebalances"] += engine_of(consumer).traffic.member.rebalances
        self._workload.checks.left(consumer)

    def _transact(
        self, rng: random.Random, producer: Any, consumer: Any, timeout_ms: int, leaves_early: bool = False
    ) -> bool:
        """Run one transaction, and return whether the worker can continue."""
        workload, checker = self._workload, self._checker()
        workload.operations += 1
        self._transactions_started += 1
        number, written = self._transactions_started, 0
        try:
            with producer.transaction(None if leaves_early else consumer) as transaction:
                for record in consumer.poll(1.0, max_records=rng.choice((1, 5, 50))):
                    value = b"%d.%d=%d" % (record.partition, record.offset, number)
                    producer.send(COPIES, value, key=record.key)
                    written += 1
                if rng.random() < ABORT_PROBABILITY:
                    producer.flush()
                    raise _DeliberateAbort
                if rng.random() < HANG_PROBABILITY:
                    self._simulation.sleep(timeout_ms / 1_000 + 1)
                if leaves_early and written:
                    self._leave_early(rng, producer, consumer, transaction)
        except _DeliberateAbort:
            outcome, can_continue = "aborted", True
        except (CommitFailedError, TransactionAbortableError) as error:
            self._counts["timed out transactions"] += "longer than" in str(error)
            outcome, can_continue = "aborted", True
        except ProducerFencedError, InvalidProducerEpochError:
            # The commit may have succeeded, and its response been lost, before the producer was fenced.
            outcome, can_continue = "fenced", False
        except StreamlogError as error:
            self._simulation.note(f"transaction {number}: {type(error).__name__}: {str(error)[:200]}")
            outcome, can_continue = "in doubt", False
        else:
            outcome, can_continue = "committed", True
        self._simulation.note(f"transaction {number} ({written} records) is {outcome}")
        self._counts[f"{outcome} transactions"] += bool(written)
        checker.on_transaction(number, written, outcome)
        return can_continue

    def _leave_early(self, rng: random.Random, producer: Any, consumer: Any, transaction: Any) -> None:
        """Send the offsets and leave the group mid-transaction, so the partitions' next owner must wait.

        In-process clients send offsets only when the transaction ends, but Kafka clients can send them at any
        time (KIP-447).
        """
        producer.flush()
        transaction.commit_offsets(consumer)
        hold_offsets(transaction)
        consumer.close()
        self._counts["workers that left early"] += 1
        self._simulation.sleep(rng.uniform(0.5, 3.0))

    def _die(self, rng: random.Random, producer: Any) -> None:
        """Simulate a worker's crash, sometimes in the middle of a transaction."""
        self._counts["workers that died"] += 1
        if rng.random() < 0.5:
            self._transactions_started += 1
            number = self._transactions_started  # copy it, because the other worker also increments it
            transaction = producer.transaction()
            if self._workload._attempt("begin", transaction.__enter__) is not None:
                self._workload._attempt("send", producer.send, COPIES, b"lost=%d" % number)
                self._workload._attempt("flush", producer.flush, 2)
                self._checker().on_transaction(number, 1, "aborted")

    # -- verification ----------------------------------------------------------------------------------------

    def _read(self, rng: random.Random) -> None:
        """Periodically read the committed output from the beginning."""
        while not self._workload.is_finished:
            self._simulation.sleep(rng.uniform(1.0, 5.0))
            self._workload._attempt("read copies", self.read_all)

    def read_all(self) -> list[Any]:
        """Read and check all committed copies."""
        options: dict[str, Any] = {
            "isolation_level": "read_committed",
            "stop_at_end": True,
            "default_api_timeout_ms": 5_000,
        }
        with self._cluster.consumer(**options) as consumer:
            consumer.assign([(COPIES, number) for number in range(self._partitions)])
            return self._read_to_end(consumer)

    def _read_to_end(self, consumer: Any) -> list[Any]:
        found: list[Any] = []
        for _ in range(200):
            records = consumer.poll(0.3)
            found += records
            self._workload._on_read(records)
            self._checker().on_copies(records)
            if consumer.at_end:
                break
        return found

    def _describe_open_transactions(self) -> str:
        """Describe the partitions that open transactions are blocking, or return "" if there are none."""
        with self._cluster.consumer(isolation_level="read_committed") as consumer:
            ends = consumer.end_offsets([(COPIES, number) for number in range(self._partitions)])
        copies = self._cluster.topic(COPIES)
        stable = {str(tp): end for tp, end in ends.items() if end < copies[tp[1]].high_watermark}
        return f"a transaction is open; copies are stable up to {stable}" if stable else ""

    def check_ended(self) -> None:
        """Check that no transaction is open. Long after the last fault, all have ended or timed out."""
        if opened := self._describe_open_transactions():
            self._checker().fail(opened)

    def lag(self) -> str:
        """Describe the workers' open transactions or remaining lag, or return "" if they have finished."""
        if opened := self._describe_open_transactions():
            return opened
        if any(f"worker-{number}" not in self._workload.without for number in range(WORKERS)):
            lag = self._cluster.consumer_group(GROUP, ["orders"]).lag()
            lagging = {str(tp): count for tp, count in lag.items() if count}
            return f"the pipeline lags: {lagging}" if lagging else ""
        return ""

    def verify(self) -> None:
        """Check that every source record was copied exactly once, and that no transaction is partial."""
        checker = self._checker()
        checker.on_all_copies(self.read_all())
        for number in range(0 if self._workload.without else len(self._cluster.topic("orders"))):
            deleted_below = self._workload.checks.deleted_below("orders", number)
            records = self._cluster.topic("orders")[number].read(
                0, 1_000_000, isolation_level="read_uncommitted"
            )
            checker.on_sources(
                number, [record.offset for record in records if record.offset >= deleted_below]
            )
