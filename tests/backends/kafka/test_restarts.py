"""Clients continue after all brokers of a Kafka cluster restart. The listener acts as the cluster."""

import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import libversion

import streamlog
from streamlog import TopicPartition
from streamlog.client.services.internals import backend_of
from streamlog.errors import ClosedError, GroupIdNotFoundError, StreamlogError
from streamlog.wire.handlers import metadata
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.protocol.codec import Message


@pytest.mark.long
def test_transactions_continue_after_a_restart() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        cluster.create_topic("bills")
        listener = cluster.listen()
        port = int(listener.bootstrap_servers.rpartition(":")[2])
        with streamlog.connect(f"kafka://127.0.0.1:{port}") as connected:
            group = connected.consumer_group("billing", ["orders"], enable_auto_commit=False)
            consumer, producer = group.consumer(), connected.producer(transactional_id="billing-1")

            def bill() -> None:
                while not sum(group.lag().values()):
                    pass
                while sum(group.lag().values()):
                    with producer.transaction(consumer):
                        for record in consumer.poll(0.5):
                            producer.send("bills", record.value)

            for number in range(2):
                with cluster.producer() as orders:
                    orders.send("orders", b"%d" % number)
                billing = threading.Thread(target=bill, daemon=True)
                billing.start()
                billing.join(30)
                assert not billing.is_alive()
                listener.close()
                time.sleep(1.5)  # long enough for every client to notice the outage
                listener = cluster.listen(port=port)
        with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
            reader.assign(("bills", 0))
            assert [record.value for record in reader] == [b"0", b"1"]


def test_open_transaction_survives_reopening_the_cluster(tmp_path: Path) -> None:
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("bills")
        listener = cluster.listen()
        port = int(listener.bootstrap_servers.rpartition(":")[2])
        connected = streamlog.connect(f"kafka://127.0.0.1:{port}")
        producer = connected.producer(transactional_id="billing-1")
        transaction = producer.transaction().__enter__()
        producer.send("bills", b"0").result()
    with streamlog.open(tmp_path) as cluster:
        cluster.listen(port=port)
        producer.send("bills", b"1").result()
        transaction.commit()
        connected.close()
        with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
            reader.assign(("bills", 0))
            assert [record.value for record in reader] == [b"0", b"1"]


@pytest.mark.long
def test_close_respects_its_timeout_with_an_open_transaction_and_no_brokers() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("bills")
        listener = cluster.listen()
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected:
            producer = connected.producer(transactional_id="billing-1")
            producer.transaction().__enter__()
            producer.send("bills", b"never").result()
            listener.close()
            begun = time.monotonic()
            with pytest.raises(StreamlogError):
                producer.close(timeout=1)
            assert time.monotonic() - begun < 20  # an abort alone could take 60 seconds
            with pytest.raises(ClosedError):
                producer.flush()


@pytest.mark.skipif(libversion()[1] < 0x02_10_00_00, reason="librdkafka before 2.16 sometimes stalls here")
def test_clients_recover_from_an_empty_broker_list(monkeypatch: pytest.MonkeyPatch) -> None:
    """Kafka brokers briefly return an empty list after an outage."""
    received = {name: threading.Event() for name in ("reading", "writing", "billing")}

    def no_brokers(exchange: Exchange) -> list[Message]:
        if exchange.client_id in received:
            received[exchange.client_id].set()
        return []

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        cluster.create_topic("bills")
        url = f"kafka://{cluster.listen().bootstrap_servers}"
        with streamlog.connect(url, topic_metadata_refresh_interval_ms=100) as connected:
            consumer = connected.consumer(client_id="reading", auto_offset_reset="earliest")
            consumer.assign(("orders", 0))
            producer = connected.producer(client_id="writing")
            producer.send("orders", b"0").result()
            assert [record.value for record in consumer.poll(30)] == [b"0"]
            billing = connected.producer(client_id="billing", transactional_id="billing-1")
            with billing.transaction():
                billing.send("bills", b"0")
            with monkeypatch.context() as patch:
                patch.setattr(metadata, "brokers_of", no_brokers)
                assert all(one.wait(60) for one in received.values())
            producer.send("orders", b"1").result(30)
            assert [record.value for record in consumer.poll(30)] == [b"1"]
            with billing.transaction():
                billing.send("bills", b"1").result(30)


LOOKING = """
import streamlog
from streamlog.errors import NetworkError, StreamlogTimeoutError
with streamlog.open(":memory:") as cluster:
    cluster.create_topic("orders")
    listener = cluster.listen()
    address = listener.bootstrap_servers
    with streamlog.connect(f"kafka://{address}", request_timeout_ms=500) as connected:
        group = connected.consumer_group("billing", ["orders"])
        while True:
            try:
                group.lag()
                break
            except StreamlogTimeoutError:
                pass  # a loaded machine
        listener.close()
        while True:
            try:
                group.offsets()
            except StreamlogTimeoutError:
                print("silence")
                break
            except NetworkError:
                pass  # the connection broke beneath it
        cluster.listen(port=int(address.rpartition(":")[2]))
        while True:
            try:
                print(group.offsets(), group.state)
                break
            except StreamlogTimeoutError:
                pass
"""


def test_timed_out_group_lookup_does_not_crash_the_process_later() -> None:
    program = [sys.executable, "-W", "ignore", "-c", LOOKING]
    found = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert (found.returncode, found.stdout) == (0, "silence\n{} Empty\n"), found.stderr


def test_coordinator_lookup_is_retried_when_librdkafka_hangs() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        tp = TopicPartition("orders", 0)
        with cluster.producer() as producer:
            producer.send("orders", b"x")
        cluster.consumer_group("billing", ["orders"]).reset_offsets({tp: 1})
        url = f"kafka://{cluster.listen().bootstrap_servers}"

        def carry_out_in_silence(*_: object, **__: object) -> dict[str, Future[None]]:
            cluster.consumer_group("billing").delete()
            return {"billing": Future()}

        def begin_with(connected: streamlog.Cluster, **methods: Any) -> None:
            """Replace the first client that looks up the coordinator with a stub that has these methods."""
            connection: Any = backend_of(connected)
            make, clients = connection.create_client, [SimpleNamespace(**methods)]
            connection.create_client = lambda *arguments: clients.pop() if clients else make(*arguments)

        with streamlog.connect(url) as connected:
            begin_with(connected, describe_consumer_groups=lambda *_, **__: {"billing": Future()})
            assert connected.consumer_group("billing").offsets() == {tp: 1}
        with streamlog.connect(url) as connected:
            begin_with(connected, delete_consumer_groups=carry_out_in_silence)
            group = connected.consumer_group("billing")
            group.delete()
            with pytest.raises(GroupIdNotFoundError):
                group.delete()


UNSENT = """
import streamlog
core = streamlog.open(":memory:")
core.create_topic("orders")
cluster = streamlog.connect(f"kafka://{core.listen().bootstrap_servers}")
producer = cluster.producer(delivery_timeout_ms=500, request_timeout_ms=400, linger_ms=0)
while producer.send("orders", b"one").exception():
    pass  # connecting can take longer than the delivery timeout on a busy machine
core.close()
producer.send("orders", b"two")
"""


def test_undelivered_record_is_not_reported_as_sent_at_exit() -> None:
    program = [sys.executable, "-W", "ignore", "-c", UNSENT]
    found = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert "1 record could not be written" in found.stderr and "now sent at exit" not in found.stderr


def test_user_reconnect_options_override_the_default() -> None:
    with streamlog.open(":memory:") as cluster:
        url = f"kafka://{cluster.listen().bootstrap_servers}"
        for given, expected in (
            ({}, 1_000),
            ({"reconnect_backoff_max_ms": 5_000}, 5_000),
            ({"reconnect_backoff_ms": 2_000}, None),
        ):
            with streamlog.connect(url, **given) as connected:
                options = backend_of(connected).create_client(dict, {})
                assert options.get("reconnect.backoff.max.ms") == expected
