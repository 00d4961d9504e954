"""Transactions on a Kafka cluster, simulated by a listener with injected faults."""

from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import Producer as Librdkafka

import streamlog
from streamlog.client.producing.producer import backend_of
from streamlog.errors import (
    InvalidRecordError,
    InvalidTxnStateError,
    ProducerFencedError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.testing import Faults
from tests.support.waiting import until


def test_producer_survives_invalid_txn_state_on_abort() -> None:
    """librdkafka can abort before adding a partition, while Kafka is still ending the last transaction."""
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders")
        with (
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected,
            connected.producer(transactional_id="billing") as producer,
        ):
            fault = Faults(cluster).fail_next("EndTxn", InvalidTxnStateError)
            with pytest.raises(ZeroDivisionError), producer.transaction():
                producer.send("orders", b"aborted").result()
                raise ZeroDivisionError
            assert fault.met == 1
            with producer.transaction():
                producer.send("orders", b"committed")
        with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
            reader.assign(("orders", 0))
            assert [record.value for record in reader] == [b"committed"]


@pytest.mark.parametrize("is_reported", [True, False])
def test_failed_transaction_reports_the_original_error(
    is_reported: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """librdkafka rejects sends after a record has failed, even before it has reported that failure."""
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.create_topic("latest", config={"cleanup.policy": "compact"})
        with (
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected,
            connected.producer(transactional_id="billing") as producer,
        ):
            with (
                pytest.raises(TransactionAbortableError, match="latest-0") as caught,
                producer.transaction(),
            ):
                future = producer.send("latest", b"without a key")
                if is_reported:
                    until(future.done)
                else:
                    monkeypatch.setattr(backend_of(producer), "take_reports", lambda: None)
                until(lambda: producer.send("latest", b"x", key=b"k") and False)
            assert isinstance(caught.value.__cause__, InvalidRecordError)
            monkeypatch.undo()
            with producer.transaction():
                producer.send("latest", b"x", key=b"k")


TRIES = 20
MAX_BLOCK_MS = 3_000
"""The blocking limit, which allows for librdkafka's 0.5 s pause after a failed coordinator lookup."""


class Interrupted:
    """A librdkafka client that raises `KeyboardInterrupt` once, right after the given call."""

    def __init__(self, client: Librdkafka, step: str) -> None:
        self._client = client
        self._step = step

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._client, name)
        if name != self._step:
            return found

        def step(*arguments: Any) -> None:
            found(*arguments)
            self._step = ""
            raise KeyboardInterrupt

        return step


@pytest.mark.long
@pytest.mark.parametrize("step", ["init", "begin", "commit", "abort"])
def test_interrupt_after_a_transaction_call_loses_and_duplicates_nothing(step: str) -> None:
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        for name in ("orders", "bills"):
            cluster.create_topic(name)
        with cluster.producer() as orders:
            orders.send_many("orders", [(None, b"0"), (None, b"1"), (None, b"2")])
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected:
            group = connected.consumer_group(
                "billing", ["orders"], enable_auto_commit=False, max_poll_records=1
            )
            consumer, producer = group.consumer(), connected.producer(transactional_id="billing")
            backend: Any = backend_of(producer)
            client = backend.make_client()
            backend.librdkafka = Interrupted(
                client, f"{step}_transactions" if step == "init" else f"{step}_transaction"
            )

            def bill(fails: bool = False) -> None:
                with producer.transaction(consumer):
                    for record in consumer.poll(5):
                        producer.send("bills", record.value)
                    if fails:
                        raise ZeroDivisionError

            with pytest.raises(KeyboardInterrupt):
                bill(fails=step == "abort")
            while sum(group.lag().values()):
                bill()
        with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
            reader.assign(("bills", 0))
            assert [record.value for record in reader] == [b"0", b"1", b"2"]


@pytest.mark.long
def test_timed_out_transaction_end_is_completed_by_the_next_transaction() -> None:
    """librdkafka rejects other calls while one is unfinished, which would block new transactions."""
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        for name in ("orders", "bills"):
            cluster.create_topic(name)
        with cluster.producer() as orders:
            orders.send_many("orders", [(None, b"0"), (None, b"1")])
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected:
            group = connected.consumer_group("billing", ["orders"], enable_auto_commit=False)
            with (
                connected.producer(transactional_id="billing", max_block_ms=MAX_BLOCK_MS) as producer,
                group.consumer() as consumer,
            ):

                def bill() -> None:
                    with producer.transaction(consumer):
                        for record in consumer.poll(5):
                            producer.send("bills", record.value)

                Faults(cluster).delay("EndTxn", 2 * MAX_BLOCK_MS)
                with pytest.raises(StreamlogError):
                    bill()
                Faults(cluster).clear()
                for _ in range(TRIES):
                    with suppress(StreamlogError):  # may time out on a busy machine
                        bill()
                        break
        with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
            reader.assign(("bills", 0))
            assert [record.value for record in reader] == [b"0", b"1"]
        assert sum(cluster.consumer_group("billing", ["orders"]).lag().values()) == 0


@pytest.mark.parametrize("goes_on_sending", [False, True])
@pytest.mark.parametrize("age_ms", [0, 60_000])
def test_transaction_timeout_is_not_reported_as_fencing(
    age_ms: int, goes_on_sending: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """The coordinator returns the same error for a timed-out transaction as for a fenced producer."""
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders")
        with (
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected,
            connected.producer(transactional_id="billing") as producer,
        ):
            backend: Any = backend_of(producer)

            def send() -> None:
                with producer.transaction():
                    producer.send("orders", b"aborted").result()
                    cluster.producer(transactional_id="billing").close()
                    clock = backend.clock
                    backend.clock = SimpleNamespace(monotonic_ms=lambda: clock.monotonic_ms() + age_ms)
                    if goes_on_sending:
                        producer.send("orders", b"too late").result()

            if age_ms:
                with pytest.raises(
                    TransactionAbortableError, match="longer than transaction_timeout_ms=60000"
                ):
                    send()
                with producer.transaction():
                    producer.send("orders", b"committed")
            else:
                for _ in range(2):
                    with pytest.raises(ProducerFencedError):
                        send()
        with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
            reader.assign(("orders", 0))
            assert [record.value for record in reader] == ([b"committed"] if age_ms else [])
    assert caplog.text == ""
