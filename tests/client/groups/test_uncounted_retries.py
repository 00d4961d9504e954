"""`Retry(counts=False)` in queues and groups."""

import pytest
from msgspec.structs import replace

from streamlog import Retry
from streamlog.backends.local import share_membership
from streamlog.client.services.internals import runtime_of
from streamlog.errors import ConfigError, UnsupportedOperationError
from streamlog.testing import read_records
from tests.client.groups.runners import opened, run, send
from tests.support.backend_kinds import KINDS, cluster_of_kind, skip_without_kafka_queues

COUNTS = [False, False, True, False, False, True]
"""With one retry, the record is given up at the last of these."""


def failing(calls, note=lambda record: record):
    def handle(record):
        calls.append(note(record))
        raise Retry(after="20ms", counts=COUNTS[len(calls) - 1])

    return handle


@pytest.mark.parametrize("kind", KINDS)
def test_job_keeps_its_attempt_and_its_delay(kind, tmp_path):
    if kind == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(kind, tmp_path) as cluster:
        tasks = cluster.declare_topic("tasks", value=int, partitions=2)
        tasks.write(1)
        jobs = cluster.share_group("work", [tasks], dead_letters="dead", delivery_count_limit=2)
        calls = []
        clock = runtime_of(cluster).clock
        jobs.run(failing(calls, lambda job: (job.delivery_count, clock.wall_ms())), stop_at_end=True)
        assert [count for count, _ in calls] == [1, 1, 1, 2, 2, 2]
        assert calls[2][1] - calls[0][1] >= 40
        assert [job.attempts for job in jobs.failed()] == [2]


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process", "batches"])
def test_record_keeps_its_attempt(way):
    with opened() as cluster:
        send(cluster, 1, [1])
        calls = []
        options = {"retries": 1, "dead_letters": "dead"}
        if way == "batches":
            cluster.consumer_group("g", "orders").run_batches(failing(calls), stop_at_end=True, **options)
        else:
            run(way, cluster, failing(calls), **options)
        [letter] = read_records(cluster, "dead")
        assert len(calls) == len(COUNTS)
        assert ("__connect.errors.attempts", b"2") in letter.headers


@pytest.mark.parametrize("calls_before", [0, 1], ids=["from the start", "during the job"])
def test_owner_that_ignores_the_delay_ends_the_run(cluster, monkeypatch, calls_before):
    calls = []
    call = share_membership.call
    monkeypatch.setattr(
        share_membership,
        "call",
        lambda *given: replace(call(*given), delays_returns=len(calls) < calls_before),
    )
    monkeypatch.setattr("streamlog.client.queues.worker.QueueWorker.keep_locks", bool)
    tasks = cluster.declare_topic("tasks", value=int, partitions=2)
    tasks.write(1)
    jobs = cluster.share_group("work", [tasks])
    with pytest.raises(UnsupportedOperationError, match="omit counts=False"):
        jobs.run(failing(calls), stop_at_end=True)
    jobs.run(calls.append, stop_at_end=True)
    assert [job.delivery_count for job in calls] == [1, 1]


def test_counts_must_be_a_bool():
    with pytest.raises(ConfigError, match="counts"):
        Retry(counts="no")
