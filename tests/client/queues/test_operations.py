"""Listing, retrying and purging jobs from Python, also after their class or their queue has changed."""

import asyncio
from dataclasses import dataclass, make_dataclass

import pytest

import streamlog
import streamlog.aio
from streamlog import Reject, connectors
from streamlog.errors import ConfigError, GroupIdNotFoundError, TopicAlreadyExistsError
from streamlog.testing import drain, read_records
from tests.support.backend_kinds import KINDS, cluster_of_kind, skip_without_kafka_queues
from tests.support.named_warnings import warnings_as_errors
from tests.support.open_transactions import OtherTransaction


@dataclass
class Welcome:
    user: int


@dataclass
class Remind:
    user: int


@dataclass
class Renamed:
    user: int


def reject(job):
    raise Reject("no address")


def deploy(cluster, classes=Welcome | Remind, **options):
    tasks = cluster.declare_topic("tasks", key=int, value=classes, partitions=2)
    return tasks, cluster.share_group("work", [tasks], dead_letters="dead", **options)


def values_run_by(jobs):
    values = []
    drain(jobs, lambda job: values.append(job.value))
    return values


@pytest.mark.parametrize("kind", KINDS)
def test_list_retry_and_purge(kind, tmp_path):
    if kind == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(kind, tmp_path) as cluster:
        tasks, jobs = deploy(cluster)
        for user in range(4):
            tasks.write(Welcome(user), key=user, headers={"from": "web"})
        drain(jobs, reject)
        first, second, *_ = sorted(jobs.failed(), key=lambda job: job.key)
        assert (first.topic, first.value, first.headers) == ("tasks", Welcome(0), (("from", b"web"),))
        assert (first.error, first.attempts, first.decode_error) == ("Reject: no address", 1, None)
        assert "in reject" in first.traceback and first.failed.tzinfo
        assert jobs.retry_failed([]) == 0
        assert jobs.retry_failed(first.id) == 1
        for invalid in [first, second], "tea", 7:
            with pytest.raises(ConfigError):
                jobs.retry_failed(invalid)
        assert values_run_by(jobs) == [Welcome(0)]
        assert jobs.retry_failed([second]) == 1
        jobs.schedule(tasks, Remind(1), delay="1d")
        assert jobs.purge(waiting=False) == 0
        assert jobs.purge(scheduled=True, failed=True) == 3
        assert jobs.retry_failed() == 0
        assert jobs.purge() >= 1  # Kafka counts a transaction's marker too
        assert [*jobs.failed(), *jobs.scheduled(), *values_run_by(jobs)] == []


def test_invalid_purge_discards_nothing(cluster):
    tasks = cluster.declare_topic("tasks", value=int, partitions=2)
    tasks.write(1)
    jobs = cluster.share_group("work", [tasks], dead_letters=None)
    for options in {"failed": True}, {"scheduled": "no"}, {"jobs": None}, {"waiting": None}:
        with pytest.raises(ConfigError):
            jobs.purge(**{"waiting": True, **options})
    with pytest.raises(ConfigError, match="omit the argument"):
        jobs.retry_failed(None)
    with pytest.raises(GroupIdNotFoundError):
        cluster.share_group("wrok").purge()
    assert jobs.purge() == 1


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_purge_does_not_count_the_jobs_that_an_open_transaction_hides(kind, commits, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster, OtherTransaction(cluster) as other:
        tasks = cluster.declare_topic("tasks", key=str, value=int, partitions=2)
        jobs = cluster.share_group("work", [tasks])
        tasks.write(1, key="ann")
        other.send(tasks, 2, "ann")
        tasks.write(3, key="ann")
        assert jobs.purge() == 1
        assert jobs.purge() == 0
        other.end(commits)
        assert sorted(values_run_by(jobs)) == ([2, 3] if commits else [3])


def test_asyncio(monkeypatch):
    monkeypatch.setattr("streamlog.aio.share_group.PAGE_JOBS", 2)

    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            tasks = await cluster.declare_topic("tasks", value=int, partitions=2)
            jobs = cluster.share_group("work", [tasks], dead_letters="dead")
            for number in range(5):
                await tasks.write(number)
            await jobs.run(reject, stop_at_end=True)
            assert sorted([job.value async for job in jobs.failed()]) == list(range(5))
            assert await jobs.retry_failed(job async for job in jobs.failed() if job.value < 2) == 2
            assert await jobs.purge(jobs=(job async for job in jobs.failed() if job.value > 9)) == 0
            assert await jobs.retry_failed() == 3
            assert await jobs.purge(jobs=(job async for job in jobs.jobs("waiting") if job.value % 2)) == 2
            assert sorted([job.value async for job in jobs.jobs("waiting")]) == [0, 2, 4]
            assert await jobs.purge() == 3

    asyncio.run(main())


def store_reminder(cluster, state):
    """Leave a job that is scheduled or failed, and an empty topic."""
    tasks, jobs = deploy(cluster, delete_finished=True)
    jobs.schedule(tasks, Remind(7), 7, delay="30d" if state == "scheduled" else 0)
    drain(jobs, reject)
    assert list(tasks.read()) == []
    return jobs


@pytest.mark.parametrize("state", ["scheduled", "failed"])
@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_job_of_a_renamed_class_stops_the_declaration_and_can_be_removed(kind, tmp_path, state):
    with cluster_of_kind(kind, tmp_path) as cluster:
        store_reminder(cluster, state)
        with pytest.raises(TopicAlreadyExistsError, match=f"the value of the {state} job"):
            deploy(cluster, Welcome | Renamed)
        cluster.declare_topic("tasks", key=int, value=Welcome | Renamed, replace=True)
        _, jobs = deploy(cluster, Welcome | Renamed)
        [job] = getattr(jobs, state)()
        assert job.key == 7 and b"Remind" in job.value and "Remind" in job.decode_error
        assert jobs.cancel(job.id) if state == "scheduled" else jobs.purge(failed=True)


@pytest.mark.parametrize("state", ["scheduled", "failed"])
def test_class_without_jobs_can_be_removed(cluster, state):
    jobs = store_reminder(cluster, state)
    with warnings_as_errors():
        deploy(cluster, Remind | Renamed)
        jobs.purge(**{state: True})
        deploy(cluster, Renamed | make_dataclass("Other", []))


def finish_payout(cluster, **options):
    mails = cluster.declare_topic("mails", value=str, partitions=2)
    payouts = cluster.declare_topic("payouts", value=int, partitions=2)
    payouts.write(1)
    assert values_run_by(cluster.share_group("work", [mails, payouts], **options)) == [1]
    return payouts


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("reset", "expected"), [("latest", [2]), ("earliest", [1, 2])])
def test_moved_topic_raises_until_its_start_is_chosen(kind, reset, expected, tmp_path):
    if kind == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(kind, tmp_path) as cluster:
        finish_payout(cluster)
        cluster.share_group("work", ["mails"])
    with cluster_of_kind(kind, tmp_path) as cluster:
        payouts = cluster.declare_topic("payouts", value=int)
        jobs = cluster.share_group("payouts", [payouts])
        with pytest.raises(ConfigError, match="finished by queue 'work'"):
            jobs.run(lambda job: 1 / 0, retries=0, on_error="raise")
        if kind != "kafka":  # there, "latest" applies at the first fetch
            payouts.write(2)
        jobs = cluster.share_group("payouts", [payouts], auto_offset_reset=reset)
        assert sorted(values_run_by(jobs)) == (expected[:-1] if kind == "kafka" else expected)


@pytest.mark.parametrize(("start", "expected"), [("earliest", [1]), ("latest", [])])
def test_stated_start_gets_no_warning(cluster, start, expected):
    payouts = finish_payout(cluster)
    cluster.share_group("work", ["mails"])
    with warnings_as_errors():
        assert values_run_by(cluster.share_group("payouts", [payouts], auto_offset_reset=start)) == expected


def fail_mail_and_payout(cluster):
    mails = cluster.declare_topic("mails", value=str, partitions=2)
    payouts = cluster.declare_topic("payouts", value=int, partitions=2)
    mails.write("welcome")
    payouts.write(1)
    drain(cluster.share_group("work", [mails, payouts], dead_letters="dead"), reject)
    return mails, payouts


RETRIES = {
    "all": lambda cluster, jobs: jobs.retry_failed(),
    "chosen": lambda cluster, jobs: jobs.retry_failed(jobs.failed()),
    "resend": lambda cluster, jobs: sum(connectors.resend(cluster, "dead").topics.values()),
}


@pytest.mark.parametrize(("kind", "way"), [*zip(KINDS, RETRIES, strict=True), ("owner", "resend")])
def test_failed_job_of_a_moved_topic_stays_listed_and_the_remedy_works(kind, way, tmp_path):
    if kind == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(kind, tmp_path) as cluster:
        mails, payouts = fail_mail_and_payout(cluster)
        old = cluster.share_group("work", [mails])
        with warnings_as_errors("obsolete-dead-letter"):
            assert RETRIES[way](cluster, old) == 1
        assert values_run_by(old) == ["welcome"]
        [job] = cluster.share_group("work", value_deserializer="json").failed()
        assert job.topic == "payouts"
        if kind != "kafka":  # there, "latest" applies only at the first fetch
            new = cluster.share_group("payouts", [payouts], auto_offset_reset="latest")
            payouts.write(job.value)
            assert values_run_by(new) == [1]
        assert (old.purge(jobs=job.name), old.status().failed) == (1, 0)


def test_failed_job_is_retried_once_the_queue_is_declared_with_all_its_topics(cluster):
    mails, payouts = fail_mail_and_payout(cluster)
    with warnings_as_errors("obsolete-dead-letter"):
        assert cluster.share_group("work", [mails]).retry_failed() == 1
    jobs = cluster.share_group("work", [mails, payouts])
    with warnings_as_errors():
        assert jobs.retry_failed() == 1
    assert set(values_run_by(jobs)) == {"welcome", 1}
    assert jobs.status().failed == 0


def test_workers_of_one_queue_may_each_declare_some_of_its_topics(cluster):
    mails, payouts = fail_mail_and_payout(cluster)
    paying = cluster.share_group("work", [payouts])
    with paying.consumer(), warnings_as_errors():
        cluster.share_group("work", [mails])
        assert cluster.share_group("work").retry_failed() == 2
    drain(paying, reject)
    with warnings_as_errors():
        assert paying.retry_failed() == 1


def test_failed_job_that_a_later_record_has_replaced_stays_listed(cluster):
    cluster.create_topic("rows", 2, config={"cleanup.policy": "compact"})
    jobs = cluster.share_group("work", ["rows"], dead_letters="dead")
    with cluster.producer() as producer:
        producer.send("rows", b"old", b"ann")
        drain(jobs, reject)
        producer.send("rows", b"new", b"ann")
    with warnings_as_errors("obsolete-dead-letter"):
        assert jobs.retry_failed() == 0
    assert [job.value for job in jobs.failed()] == [b"old"]


def test_letter_that_compaction_has_removed_is_no_longer_a_failed_job(cluster):
    tasks = cluster.declare_topic("tasks", key=str, value=int, partitions=2)
    cluster.create_topic("dead", 1, cleanup_policy="compact", min_cleanable_dirty_ratio=0)
    jobs = cluster.share_group("work", [tasks], dead_letters="dead")
    for key in "aab":
        tasks.write(1, key=key)
        drain(jobs, reject)
        jobs.status()
    cluster.clean()
    assert jobs.status().failed == len(list(jobs.failed())) == jobs.retry_failed() == 2


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_queue_of_alerts_deletes_only_the_letters_that_are_no_longer_failed_jobs(kind, tmp_path, caplog):
    with cluster_of_kind(kind, tmp_path) as cluster:
        tasks, jobs = deploy(cluster)
        for user in range(3):
            tasks.write(Welcome(user), key=user)
        drain(jobs, reject)
        first, *others = jobs.failed()
        jobs.retry_failed(first)
        alerts = cluster.share_group("alerts", ["dead"], delete_finished=True)
        with warnings_as_errors("failed-jobs-kept"):
            assert len(values_run_by(alerts)) == 3
            values_run_by(alerts)
        assert caplog.text.count("[failed-jobs-kept]") == 1
        assert list(jobs.failed()) == others
        assert len(read_records(cluster, "dead")) == 2
        jobs.purge(failed=True)
        with warnings_as_errors():
            values_run_by(alerts)
        assert read_records(cluster, "dead") == []


def test_other_dead_letter_topic_warns_of_failed_jobs_and_the_remedy_works(cluster):
    topics = fail_mail_and_payout(cluster)
    with warnings_as_errors("failed-jobs-kept"):
        cluster.share_group("work", topics, dead_letters="other")
    with warnings_as_errors():
        assert cluster.share_group("work", topics, dead_letters="dead").purge(failed=True) == 2
        cluster.share_group("work", topics, dead_letters="other")


def test_flow_shows_a_moved_topic_only_at_its_new_queue(cluster):
    def readers():
        return [edge.target for edge in cluster.flow().edges if edge.source == "topic:payouts"]

    payouts = finish_payout(cluster)
    cluster.share_group("work", ["mails"])
    assert readers() == ["queue:work"]
    cluster.share_group("payouts", [payouts])
    assert readers() == ["queue:payouts"]


def test_second_subscriber_gets_no_warning(cluster):
    payouts = finish_payout(cluster)
    with warnings_as_errors():
        cluster.share_group("work").status()
        assert values_run_by(cluster.share_group("audit", [payouts])) == [1]
        cluster.share_group("work", ["mails"])
        assert values_run_by(cluster.share_group("audit", [payouts])) == []
        cluster.share_group("work", ["mails", payouts])
        assert values_run_by(cluster.share_group("archive", [payouts])) == [1]


def test_deleted_history_gets_no_warning(cluster):
    payouts = finish_payout(cluster, delete_finished=True)
    cluster.share_group("work", ["mails"])
    payouts.write(2)
    with warnings_as_errors():
        assert values_run_by(cluster.share_group("payouts", [payouts])) == [2]
