"""Workers share partitions and commit in time, also if their handlers are slow."""

import asyncio
from collections import Counter

import pytest

from streamlog import connectors
from streamlog.client.groups.pacing import Pacing
from streamlog.config import ConsumerConfig
from streamlog.testing import Simulation
from tests.client.groups.runners import opened, run, send


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


@pytest.mark.parametrize("way", ["run", "process", "sink"])
def test_second_worker_gets_its_share_within_seconds_and_nothing_is_repeated(way):
    simulation, handled, started_ms = Simulation(1), Counter(), {}

    def work(name):
        def handle(record):
            started_ms.setdefault(name, simulation.now_ms)
            simulation.sleep(1)
            handled[record.partition, record.offset] += 1

        if way != "sink":
            return run(way, cluster, handle)
        with connectors.Worker(cluster) as worker:
            worker.sink("g", lambda records: list(map(handle, records)), "orders")
            worker.run(stop_at_end=True)

    with opened(simulation) as cluster:
        send(cluster, 250)
        first = simulation.spawn(lambda: work("first"))
        simulation.sleep(20.5)
        assert sum(cluster.consumer_group("connect-g").offsets().values()) >= 18
        joined_ms = simulation.now_ms
        simulation.spawn(lambda: work("second")).result()
        first.result()
    assert started_ms["second"] - joined_ms < 3_000
    assert len(handled) == 500 and set(handled.values()) == {1}


def test_asyncio_worker_commits_in_the_middle_of_a_poll(cluster):
    send(cluster, 3)
    committed = []

    async def handle(record):
        committed.append(sum(cluster.consumer_group("connect-g").offsets().values()))
        await asyncio.sleep(0.003)

    run("aio run", cluster, handle, auto_commit_interval_ms=1)
    assert committed == list(range(6))


def test_rebalance_does_not_wait_for_a_backoff_and_the_retries_continue_afterwards():
    simulation, attempts_ms = Simulation(1), []

    def handle(record):
        attempts_ms.append(simulation.now_ms)
        raise OSError("down")

    with opened(simulation) as cluster:
        send(cluster, 1, [0])
        task = simulation.spawn(
            lambda: run("run", cluster, handle, retries=1, backoff="10m", on_error="skip")
        )
        simulation.sleep(5)
        with cluster.consumer_group("connect-g", ["out"]).consumer() as other:
            other.poll(1)
            assert other.assignment == {("out", 0)}
        task.result()
    assert len(attempts_ms) == 2 and 600_000 <= attempts_ms[1] - attempts_ms[0] < 601_000


def test_sink_with_a_high_cost_per_call_returns_to_full_batches():
    pacing = Pacing(ConsumerConfig(), 2_000, has_fixed_cost=True)
    for _ in range(25):
        pacing.observe(pacing.size, 3_000_000)
    assert pacing.size == 2_000


@pytest.mark.parametrize("way", ["run", "process", "aio run"])
def test_static_workers_do_not_fence_each_other(cluster, way):
    send(cluster, 2)
    assert (
        run(
            way, cluster, lambda record: None, workers=2, group_instance_id="host", session_timeout_ms=6_000
        ).records
        == 4
    )
