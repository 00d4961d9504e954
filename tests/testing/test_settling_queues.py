"""`settle`, the clock, the faults and the leak check with job queues."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from streamlog import Cluster, connect, errors
from streamlog.backends.local.share_groups import LocalShareGroups
from streamlog.testing import Faults, NotSettledError, settle
from streamlog.testing.fixtures import describe_state
from streamlog.testing.leaks import Leaks
from tests.support.waiting import until


@pytest.fixture
def cluster(streamlog_cluster: Cluster) -> Cluster:
    streamlog_cluster.create_topic("emails", partitions=2)
    return streamlog_cluster


@pytest.fixture
def jobs(cluster: Cluster) -> Any:
    return cluster.share_group("mailers", "emails")


def send(cluster: Cluster) -> None:
    with cluster.producer() as producer:
        for number in range(2):
            producer.send("emails", b"mail", partition=number)


@contextmanager
def running(jobs: Any, handler: Callable[[Any], object], **options: Any) -> Iterator[None]:
    thread = threading.Thread(target=jobs.run, args=[handler], kwargs=options)
    thread.start()
    try:
        until(lambda: jobs.status().members)
        yield
    finally:
        jobs.stop()
        thread.join()


def test_one_hour_reminder(cluster: Cluster, jobs: Any, streamlog_clock: Any) -> None:
    sent: list[Any] = []
    with running(jobs, sent.append):
        jobs.schedule("emails", b"reminder", delay="1h")
        streamlog_clock.advance(3500)
        settle(cluster, 200)
        assert not sent
        streamlog_clock.advance(100)
        settle(cluster)
        assert [job.value for job in sent] == [b"reminder"]


@pytest.mark.parametrize("groups", [None, "mailers"])
def test_waiting_and_running_jobs_are_reported(cluster: Cluster, jobs: Any, groups: str | None) -> None:
    send(cluster)
    with pytest.raises(NotSettledError, match=r"'mailers' has 2 waiting jobs and 0 members$"):
        settle(cluster, 0, groups)
    with jobs.consumer() as consumer:
        assert len(consumer.poll(30, 2)) == 2
        with pytest.raises(NotSettledError, match="2 running"):
            settle(cluster, 0, groups)
        consumer.commit()
    settle(cluster, groups=groups)


def test_only_the_named_groups_count(cluster: Cluster, jobs: Any) -> None:
    send(cluster)
    cluster.share_group("late", "emails", auto_offset_reset="latest")
    with pytest.raises(NotSettledError) as raised:
        settle(cluster, 0, ["late", "billing"])
    assert [stuck.group for stuck in raised.value.stuck] == ["billing"]


@pytest.mark.parametrize(("backoff", "attempts"), [(0.1, 4), (50, 2)])
def test_retries_count_if_due_within_the_timeout(
    cluster: Cluster, jobs: Any, streamlog_clock: Any, backoff: float, attempts: int
) -> None:
    counts = []

    def fail_once(job: Any) -> None:
        counts.append(job.delivery_count)
        assert job.delivery_count > 1

    send(cluster)
    with running(jobs, fail_once, backoff=backoff):
        settle(cluster)
        assert len(counts) == attempts
        streamlog_clock.advance(50)
        settle(cluster)
        assert sorted(counts) == [1, 1, 2, 2]


def test_job_scheduled_during_a_check_is_noticed(cluster: Cluster, jobs: Any, monkeypatch: Any) -> None:
    status = LocalShareGroups.status

    def schedule_first(*arguments: Any) -> Any:
        jobs.schedule("emails", b"next", delay=0)
        return status(*arguments)

    monkeypatch.setattr(LocalShareGroups, "status", schedule_first)
    with pytest.raises(NotSettledError):
        settle(cluster, 0)


def test_job_in_an_open_transaction_is_awaited(cluster: Cluster, jobs: Any) -> None:
    with cluster.producer(transactional_id="shop") as producer, producer.transaction():
        producer.send("emails", b"mail").result()
        with pytest.raises(NotSettledError, match="open transaction"):
            settle(cluster, 0)


@pytest.mark.long
@pytest.mark.streamlog(brokers=3, default_replication_factor=3)
def test_chains_of_scheduled_jobs_and_retries_finish(cluster: Cluster, jobs: Any) -> None:
    finished = []

    def step(job: Any) -> None:
        assert job.delivery_count > 1
        if len(job.value) < 3:
            jobs.schedule("emails", job.value + b".", delay=0)
        else:
            finished.append(job)

    with running(jobs, step, workers=2, backoff=0.003):
        for count in range(1, 31):
            jobs.schedule("emails", b".", delay=0)
            settle(cluster, 60)
            assert len(finished) == count


@pytest.mark.parametrize("api", ["ShareFetch", "ShareAcknowledge"])
def test_faults_repeat_no_job(cluster: Cluster, jobs: Any, streamlog_faults: Faults, api: str) -> None:
    rules = [
        streamlog_faults.delay(api, 1),
        streamlog_faults.fail_next(api, errors.NotCoordinatorError, topic="emails"),
        streamlog_faults.drop_next(api),
        streamlog_faults.drop_next(api, after=True),
    ]
    send(cluster)
    seen: list[Any] = []
    jobs.run(seen.append, stop_at_end=True)
    assert [job.delivery_count for job in seen] == [1, 1] and all(rule.met for rule in rules)


@pytest.mark.long
@pytest.mark.parametrize("api", ["ShareGroupHeartbeat", "ShareFetch", "ShareAcknowledge"])
def test_faults_and_leaks_of_a_kafka_client(
    cluster: Cluster, jobs: Any, kafka_bootstrap: str, streamlog_faults: Faults, api: str
) -> None:
    kafka = pytest.importorskip("confluent_kafka", minversion="2.16")
    cluster.create_topic("letters", partitions=2)
    error = errors.NotCoordinatorError if "Heartbeat" in api else errors.NotLeaderOrFollowerError
    streamlog_faults.fail_next(api, error, topic="emails")
    streamlog_faults.drop_next(api)
    consumer = kafka.ShareConsumer({"bootstrap.servers": kafka_bootstrap, "group.id": "mailers"})

    def has_finished() -> bool:
        if streamlog_faults.rules:
            send(cluster)
        consumer.poll(0.1)
        consumer.commit_sync()
        status = jobs.status()
        return not (streamlog_faults.rules or status.waiting or status.running)

    try:
        consumer.subscribe(["emails", "letters"])
        until(has_finished)
        assert "still in share group 'mailers'" in Leaks().found(cluster)[0]
    finally:
        consumer.close()


@pytest.mark.long
def test_retries_on_a_kafka_cluster(cluster: Cluster, kafka_bootstrap: str) -> None:
    pytest.importorskip("confluent_kafka", minversion="2.16")
    finished = []

    def fail_once(job: Any) -> None:
        assert job.delivery_count > 1
        finished.append(job)

    send(cluster)
    with connect(f"kafka://{kafka_bootstrap}") as remote:
        jobs = remote.share_group("mailers", "emails")
        with running(jobs, fail_once, backoff=2):
            settle(remote, 60)
            assert len(finished) == 2


def test_final_errors_are_raised(jobs: Any, streamlog_faults: Faults) -> None:
    streamlog_faults.fail_next("ShareFetch", errors.TopicAuthorizationError)
    with jobs.consumer() as consumer, pytest.raises(errors.TopicAuthorizationError):
        consumer.poll(0)
    with pytest.raises(errors.UnsupportedOperationError, match="share group"):
        streamlog_faults.rebalance("mailers")


def test_unclosed_consumer_is_a_leak(cluster: Cluster, jobs: Any) -> None:
    leaks = Leaks()
    with jobs.consumer():
        [line] = leaks.found(cluster)
        assert "unclosed consumer: <ShareConsumer of 'mailers'>" in line
    assert not leaks.found(cluster)
    assert "queue mailers  waiting 0" in describe_state(cluster)
