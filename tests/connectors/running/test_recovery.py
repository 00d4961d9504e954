"""Resuming and retrying, in simulated time."""

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.connectors.running.positions import TOPIC, keep_paused, paused_connectors
from streamlog.errors import ConnectorError
from streamlog.testing import Simulation
from tests.connectors.conftest import values


@pytest.fixture
def simulation() -> Simulation:
    return Simulation(seed=1)


@pytest.fixture
def cluster(simulation: Simulation):
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        yield cluster


def numbers(end: int):
    def read(position):
        for number in range(position["next"] if position else 0, end):
            yield [Record(value=b"%d" % number)], {"next": number + 1}

    return read


def copy(cluster, end: int) -> None:
    with connectors.Worker(cluster) as worker:
        worker.source("numbers", numbers(end), to="t")
        worker.run(stop_at_end=True)


def send(cluster, value: bytes) -> None:
    cluster.create_topic("t", exist_ok=True)
    with cluster.producer() as producer:
        producer.send("t", value)


def test_source_waits_for_a_transaction_that_hides_its_position(cluster, simulation, caplog) -> None:
    copy(cluster, 1)
    with connectors.Worker(cluster) as worker, cluster.producer(transactional_id="connect-other") as other:
        with other.transaction():
            other.send(TOPIC, b"7", key=b'["other","next","x"]').result()
            copy(cluster, 2)  # nothing of its own is hidden yet
            assert not caplog.messages
            worker.source("numbers", numbers(3), to="t")
            simulation.sleep(5)
            assert "waiting for an open transaction" in caplog.text
            worker.stop("numbers")
            assert worker.status()[0].state == "STOPPED"
            worker.restart("numbers")
            keep_paused(cluster, "third", True)
            assert paused_connectors(cluster) == {"third"}
        worker.run(stop_at_end=True)
    assert values(cluster, "t") == [b"0", b"1", b"2"]


def test_retry_passes_the_same_batch(cluster) -> None:
    batches = []

    def sink(records) -> None:
        batches.append([record.value for record in records])
        if len(batches) == 1:
            send(cluster, b"2")
            raise ConnectionError("unavailable")

    send(cluster, b"1")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", sink, "t", max_poll_records=None)
        worker.run(stop_at_end=True)
    assert batches == [[b"1"], [b"1"], [b"2"]]


class BusyError(Exception):
    retry_after_ms = 20_000


def test_delay_requested_by_a_server_is_not_capped(cluster, simulation) -> None:
    calls = []

    def sink(records) -> None:
        calls.append(simulation.clock.monotonic_ms())
        if len(calls) % 2:
            raise BusyError

    send(cluster, b"1")
    with connectors.Worker(cluster) as worker:
        worker.sink("patient", sink, "t", errors_retry_delay_max_ms=1)
        worker.run(stop_at_end=True)
        assert calls[1] - calls[0] >= BusyError.retry_after_ms
        worker.sink("impatient", sink, "t", errors_retry_timeout=10_000)
        with pytest.raises(ConnectorError, match="BusyError"):
            worker.run(stop_at_end=True)
    assert len(calls) == 3


def test_paused_source_is_closed_if_it_asks_to_be(cluster, simulation) -> None:
    events = []

    def source(position):
        events.append(position)
        try:
            while True:
                yield [], {"next": 7}
        finally:
            events.append("closed")

    source.closes_when_paused = True
    with connectors.Worker(cluster) as worker:
        worker.source("s", source, to="t")
        for change in (worker.pause, worker.resume):
            simulation.sleep(3)
            change("s")
        simulation.sleep(3)
        assert events == [None, "closed", {"next": 7}]
