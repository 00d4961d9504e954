"""Law 11 for queues and runs: a failed job is kept, and a run that cannot do its work fails."""

import asyncio
from contextlib import suppress

import pytest

import streamlog
from streamlog import Reject, aio, connectors
from streamlog.backends.local import share_backlog
from streamlog.client.cluster.queue_reports import queue_reports
from streamlog.errors import ConfigError, GroupIdNotFoundError, UnknownTopicOrPartitionError
from tests.support.backend_kinds import KINDS, cluster_of_kind, skip_without_kafka_queues


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.fixture(params=KINDS)
def any_cluster(request, tmp_path):
    if request.param == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(request.param, tmp_path) as cluster:
        yield cluster


def mails_of(cluster):
    mails = cluster.declare_topic("mails", value=str, partitions=2)
    mails.write("receipt")
    return mails


def reject(job):
    raise Reject("no address")


def reject_in_loop(queue):
    with queue.consumer(stop_at_end=True) as consumer:
        for job in consumer:
            consumer.acknowledge(job, "reject")


FAILURES = {
    "run": lambda queue: queue.run(reject, stop_at_end=True, dead_letters=None),
    "on_error": lambda queue: queue.run(reject, on_error=lambda job, error: None, stop_at_end=True),
    "loop": reject_in_loop,
}


def assert_can_be_retried(queue):
    assert [job.value for job in queue.failed()] == ["receipt"]
    assert (queue.status().failed, queue.retry_failed()) == (1, 1)
    sent = []
    queue.run(lambda job: sent.append(job.value), stop_at_end=True)
    assert sent == ["receipt"]


def test_report_names_the_default_topic_before_it_exists(cluster):
    queue = cluster.share_group("mailers", [mails_of(cluster)])
    for _ in range(2):
        [report] = queue_reports(cluster, ["mailers"], 60_000)
        assert (report.dead_letters, queue.config.dead_letters) == ("mailers.failed", None)
        queue.run(id, stop_at_end=True)


def test_failed_job_is_kept_unless_the_queue_was_told_to_drop_it(any_cluster, caplog):
    mails = mails_of(any_cluster)
    queue = any_cluster.share_group("mailers", [mails])
    assert (list(queue.failed()), queue.retry_failed()) == ([], 0)
    FAILURES["run"](queue)
    assert queue.config.dead_letters == "mailers.failed"
    assert [job.value for job in queue.failed()] == ["receipt"]

    any_cluster.share_group("lossy", [mails], dead_letters=None)
    lossy = any_cluster.share_group("lossy", [mails])
    FAILURES["run"](lossy)
    assert lossy.config.dead_letters is None and "lossy.failed" not in any_cluster.topics
    with pytest.raises(ConfigError, match="drops its failed jobs"):
        lossy.retry_failed()


@pytest.mark.parametrize("failure", FAILURES)
@pytest.mark.parametrize("name", ["mailers", "e-mail / é", "n" * 240], ids=["plain", "escaped", "long"])
def test_kept_job_can_be_retried(cluster, name, failure):
    queue = cluster.share_group(name, [mails_of(cluster)])
    FAILURES[failure](queue)
    assert_can_be_retried(queue)


def test_asyncio_queue_keeps_its_failed_job(tmp_path):
    async def fail(job):
        reject(job)

    async def main():
        async with aio.open(tmp_path) as cluster:
            queue = cluster.share_group("mailers", ["mails"])
            await queue.run(fail, stop_at_end=True)
            with pytest.raises(ConfigError):
                await queue.purge(jobs=None)

    with streamlog.open(tmp_path) as cluster:
        mails_of(cluster)
    asyncio.run(main())
    with streamlog.open(tmp_path) as cluster:
        assert_can_be_retried(cluster.share_group("mailers", [cluster.declare_topic("mails", value=str)]))


@pytest.mark.parametrize("use", ["declared", "written", "read", "colliding"])
def test_default_topic_avoids_one_with_another_use(cluster, use):
    topics = [mails_of(cluster)]
    if use == "declared":
        cluster.declare_topic("mailers.failed", value=int)
    else:
        own = cluster.create_topic("mailers_failed" if use == "colliding" else "mailers.failed")
        if use == "written":
            own.write(b"mine")
        topics += [own] * (use == "read")
    queue = cluster.share_group("mailers", topics)
    FAILURES["run"](queue)
    assert queue.config.dead_letters == "mailers.failed-2"
    assert_can_be_retried(queue)


def test_default_topic_leaves_on_error_raise_in_effect(cluster):
    queue = cluster.share_group("mailers", [mails_of(cluster)])
    for _ in range(2):
        with pytest.raises(Reject):
            queue.run(reject, on_error="raise", stop_at_end=True)
    assert (queue.status().waiting, queue.status().failed) == (1, 0)


def test_empty_name_does_not_drop_jobs(cluster):
    with pytest.raises(ConfigError, match="dead_letters"):
        cluster.share_group("mailers", [mails_of(cluster)], dead_letters="")


def test_letter_of_a_very_large_record_is_whole(cluster):
    big = cluster.declare_topic("big", value=bytes, partitions=2, max_message_bytes=20_000_000)
    big.write(bytes(17_000_000))
    cluster.consumer_group("g", [big]).run(reject, dead_letters="dead", stop_at_end=True)
    assert [len(letter.value) for letter in cluster.topic("dead").read()] == [17_000_000]


@pytest.mark.parametrize("is_registered", [True, False])
def test_delete_finished_keeps_the_letters_of_a_consumer_group(cluster, is_registered):
    options = (
        {"dead_letters": "dead"} if is_registered else {"on_error": connectors.dead_letters(cluster, "dead")}
    )
    cluster.consumer_group("g", [mails_of(cluster)]).run(reject, stop_at_end=True, **options)
    alerts = cluster.share_group("alerts", ["dead"], delete_finished=True)
    alerts.run(id, stop_at_end=True)
    assert connectors.resend(cluster, "dead").topics == {"mails": 1}
    alerts.run(id, stop_at_end=True)
    assert list(cluster.topic("dead").read()) == []


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_large_backlog_counts_neither_markers_nor_aborted_jobs(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(share_backlog, "COUNTED_BYTES", 100)
    monkeypatch.setattr(share_backlog, "SEGMENT_OFFSETS", 8)
    with cluster_of_kind(kind, tmp_path) as cluster, cluster.producer(transactional_id="web") as producer:
        mails = cluster.declare_topic("mails", value=str, partitions=2)
        queue = cluster.share_group("mailers", [mails])
        for batch in range(1, 4):
            for number in range(30):
                with suppress(KeyError), producer.transaction():
                    producer.send(mails, "receipt", partition=number % 2).result()
                    if number % 3 == 0:
                        raise KeyError
            assert queue.status().waiting == 20 * batch
        with streamlog.open(tmp_path, mode="r") as reader:
            assert reader.share_group("mailers").status().waiting == 60
        assert queue.purge() == 60


RUNS = {
    "run": lambda cluster, topics: cluster.consumer_group("g", topics).run(id, stop_at_end=True),
    "process": lambda cluster, topics: cluster.process(
        cluster.consumer_group("g", topics), lambda record: None, "mails", stop_at_end=True
    ),
    "consumer": lambda cluster, topics: (
        cluster.consumer_group("g", topics).consumer(stop_at_end=True).close()
    ),
    "queue": lambda cluster, topics: cluster.share_group("q", topics).run(id, stop_at_end=True),
}


def test_run_to_the_end_of_a_missing_topic_raises(any_cluster):
    mails_of(any_cluster)
    any_cluster.declare_topic("other", value=str, partitions=2)
    for run in RUNS.values():
        with pytest.raises(UnknownTopicOrPartitionError, match="'ordres'"):
            run(any_cluster, ["other", "ordres"])
    any_cluster.declare_topic("ordres", value=str, partitions=2)
    RUNS["run"](any_cluster, ["other", "ordres"])


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_endless_consumer_waits_for_a_missing_topic(cluster, kind, caplog):
    with getattr(cluster, kind)("g", ["mails"]).consumer() as consumer:
        assert "waits for topic 'mails'" in caplog.text
        mails_of(cluster)
        assert len(consumer.poll(60)) == 1


def test_reset_of_a_queue_raises_unless_a_consumer_group_has_its_name(cluster):
    mails = mails_of(cluster)
    cluster.share_group("mailers", [mails])
    group = cluster.consumer_group("mailers", [mails])
    with pytest.raises(GroupIdNotFoundError, match="queues purge mailers"):
        group.reset_offsets("latest")
    assert cluster.groups == [] and cluster.share_group("mailers").purge() == 1
    group.run(id, stop_at_end=True)
    with pytest.raises(ConfigError, match="omit the argument"):
        group.reset_offsets(topics=None)
    assert set(group.reset_offsets("earliest").values()) == {0}
