"""The metrics of job queues, and their time limit."""

import threading
from typing import Any

import pytest

import streamlog
from streamlog.client.cluster import queue_reports
from streamlog.client.services import queue_names
from streamlog.errors import StreamlogTimeoutError
from streamlog.testing import Simulation
from tests.support.busy_queue import COUNTS, busy_queue
from tests.support.waiting import until

NAME = f"{queue_reports.MBEAN},group=mailers"


def test_metrics_count_the_jobs() -> None:
    with streamlog.open(":memory:", sync="off") as cluster, busy_queue(cluster):
        metrics = cluster.metrics()
    assert COUNTS.items() <= metrics[NAME].items() and metrics[NAME]["oldest-age-seconds"] > 86_400
    assert 'kafka_coordinator_group_Queue_waiting{group="mailers"} 5\n' in metrics.prometheus()


def test_no_thread_is_started_without_queues(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(queue_names, "_run")
    with streamlog.open(":memory:", sync="off") as cluster:
        assert not [name for name in cluster.metrics() if name.startswith(queue_reports.MBEAN)]


@pytest.mark.parametrize(
    ("fault", "repair"),
    [
        ("crash", "start"),
        pytest.param("pause", "resume", marks=pytest.mark.exclusive("a guest can still read the store")),
    ],
)
def test_metrics_do_not_wait_for_a_broker(fault: str, repair: str) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("emails", partitions=2, replication_factor=1)
        cluster.share_group("mailers", "emails")
        simulation.sleep(1)
        getattr(cluster.brokers[1], fault)()
        for _ in range(2):  # before and after the broker's session expires
            started_ms, metrics = simulation.now_ms, cluster.metrics()
            assert simulation.now_ms - started_ms <= 2 * queue_reports.METRICS_TIMEOUT_MS
            simulation.sleep(10)
        assert NAME not in metrics
        getattr(cluster.brokers[1], repair)()
        simulation.sleep(5)
        assert NAME in cluster.metrics()


def test_overdue_call_is_not_repeated_and_hides_no_other() -> None:
    release = threading.Event()
    with streamlog.open(":memory:", sync="off") as cluster:

        def again() -> dict[str, Any]:
            return queue_names.call_within(cluster, {"slow": lambda: 1, "other": lambda: 2}, 30_000)

        queue_names.call_within(cluster, {"slow": release.wait}, 0)
        results = again()
        release.set()
        assert isinstance(results["slow"], StreamlogTimeoutError) and results["other"] == 2
        until(lambda: again()["slow"] == 1)
