"""The ways in which a run ends: a request to stop, the end of the input and the poll interval."""

import asyncio

import pytest

import streamlog
import streamlog.aio
from streamlog import connectors
from streamlog.errors import CommitFailedError
from streamlog.testing import Simulation
from tests.client.groups.runners import opened, put, run, send


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


def test_record_that_always_outlasts_the_poll_interval_ends_the_run():
    simulation = Simulation(1)
    with opened(simulation) as cluster:
        send(cluster, 1)
        with pytest.raises(CommitFailedError, match="max_poll_interval_ms"):
            run("run", cluster, lambda record: simulation.sleep(400), on_error="skip")


def test_asyncio_run_is_stopped_through_another_handle(cluster):
    async def main():
        async with streamlog.aio.open(":memory:workers", sync="off") as other:
            group = other.consumer_group("g", ["orders"])
            await group.run(lambda record: other.consumer_group("g").stop(), enable_auto_commit=False)

    send(cluster, 1, partitions=[1])
    asyncio.run(asyncio.wait_for(main(), 30))
    assert cluster.consumer_group("g").offsets() == {("orders", 1): 1}


def test_finite_sink_ends_although_its_input_never_pauses(cluster):
    put(cluster, "orders", b"x")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", lambda records: put(cluster, "orders", b"x"), "orders")
        worker.run(stop_at_end=True)
    assert sum(cluster.consumer_group("connect-s").lag().values()) == 1
