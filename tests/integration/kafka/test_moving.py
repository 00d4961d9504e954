"""Moving programs to a real Kafka and back."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import streamlog
from streamlog import Cluster
from streamlog.backends.kafka.direct_requests import DirectRequests
from streamlog.errors import ClusterAuthorizationError, IllegalStateError
from tests.integration.kafka.conftest import running
from tests.integration.moved_shop import check_move_there_and_back, finish_all_but, remaining_jobs


def test_whole_application_moves_there_and_back(
    kafka_jars: None, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    def mirror(source: str, target: str) -> None:
        done = subprocess.run(
            [sys.executable, "-m", "streamlog", "mirror", source, target],
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        assert "queue 'postman'" in done.stderr and "stays behind" not in done.stderr, done.stderr

    with running(tmp_path_factory, "empty-kafka") as addresses:
        check_move_there_and_back(tmp_path, f"kafka://{addresses[0]}", mirror)


def test_queue_moves_once_kafka_would_run_no_finished_job_again(
    cluster: Cluster, connected: Cluster, name: str
) -> None:
    finish_all_but(cluster, name, b"4")
    cluster.share_group(name, record_lock_duration_ms=7_200_000)
    with pytest.raises(IllegalStateError, match="2 finished jobs would run again"):
        streamlog.mirror(cluster, connected)
    assert [job.value for job in remaining_jobs(cluster, name)] == [b"4"]
    assert "7200000, which the target rejects" in streamlog.mirror(cluster, connected).left_behind[-1]
    assert remaining_jobs(connected, name) == []


def test_half_finished_queue_moves_from_kafka(
    cluster: Cluster, connected: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    finish_all_but(connected, name, b"4", delay="1h")
    with connected.producer() as producer:
        producer.send(name, b"new", partition=0)
    assert streamlog.mirror(connected, cluster, name, groups=name).left_behind == ()
    assert [job.value for job in remaining_jobs(cluster, name)] == [b"new"]
    assert [job.value for job in cluster.share_group(name).scheduled()] == [b"4"]

    def deny(*arguments: object) -> None:
        raise ClusterAuthorizationError("denied")

    monkeypatch.setattr(DirectRequests, "read_share_state", deny)
    with pytest.raises(IllegalStateError, match=r"would run again.*ClusterAction"):
        streamlog.mirror(connected, ":memory:", name, groups=name)


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with streamlog.open(":memory:", sync="off") as opened:
        yield opened
