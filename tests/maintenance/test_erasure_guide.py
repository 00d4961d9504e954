"""The guide to erasing a user keeps everyone else's records."""

import runpy
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

import streamlog
from streamlog import pitfalls
from streamlog.client.queues.failed_jobs import retry_failed
from streamlog.errors import StreamlogError
from tests.docs.snippets import ROOT, sections

PAGE = "docs/how-to/erase-a-user.md"
DAY_MS = 86_400_000


@pytest.fixture
def erase_bob(tmp_path, monkeypatch):
    """Return a function that runs one of the guide's programs and then a vacuum."""
    [section] = sections(PAGE, (ROOT / PAGE).read_text())
    monkeypatch.chdir(tmp_path)

    def run(name: str = "copy_others.py", arguments: tuple[str, ...] = ("orders", "kept")) -> None:
        [program] = [block.text for block in section.blocks if block.text.startswith(f"# {name}")]
        monkeypatch.setattr(sys, "argv", [name, *arguments, "bob"])
        Path(name).write_text(program)
        runpy.run_path(name)
        streamlog.vacuum("streamlog-data")

    return run


def contents(cluster, topic: str) -> list[tuple]:
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        records = sorted(consumer, key=lambda record: record.partition)
    return [(one.key, one.value, one.headers, one.partition, one.timestamp) for one in records]


@pytest.mark.parametrize(
    "options",
    [{}, {"message.timestamp.type": "LogAppendTime"}, {"message.timestamp.before.max.ms": DAY_MS}],
    ids=["default", "append time", "no old timestamps"],
)
def test_other_records_and_options_are_unchanged(erase_bob, options) -> None:
    month_ago = int(time.time() * 1000) - 30 * DAY_MS
    with streamlog.open("streamlog-data") as cluster:
        topic = cluster.create_topic("orders", 3, retention_ms=-1, max_message_bytes=3_000_000)
        with cluster.producer(max_request_size=3_000_000) as producer:
            for partition, key in enumerate([b"alice", b"bob", None]):
                producer.send(
                    "orders", b"Elm Street" if key == b"bob" else b"old", key, (), partition, month_ago
                )
            for key in (b"alice", b"alice", b"bobby", b"\xff", b"", None):
                producer.send("orders", b'{"key":"bob"}\xfe', key, [("h", b"\xff"), ("h", None)], partition=0)
            producer.send("orders", None, b"carol", partition=0)
            producer.send("orders", bytes(2_000_000), b"dave", partition=0)
            producer.send("orders", b"Elm Street", b"bob", partition=0)
        with cluster.producer(transactional_id="t") as producer, suppress(KeyError), producer.transaction():
            producer.send("orders", b"aborted", b"erin", partition=0).result()
            raise KeyError
        if options:
            topic.alter_config(options)
        others = [record for record in contents(cluster, "orders") if record[0] != b"bob"]
        overrides = topic.config_overrides
    erase_bob()
    with streamlog.open("streamlog-data") as cluster:
        assert contents(cluster, "kept") == others and len(others) == 10
        assert (len(cluster.topic("kept")), cluster.topic("kept").config_overrides) == (3, overrides)
        cluster.backup("after")
    assert not [path for path in Path().rglob("*") if path.is_file() and b"Elm Street" in path.read_bytes()]


def test_old_topic_remains_if_a_record_cannot_be_copied(erase_bob) -> None:
    with streamlog.open("streamlog-data") as cluster:
        topic = cluster.create_topic("orders", 2)
        with cluster.producer() as producer:
            producer.send("orders", b"no key")
            producer.send("orders", b"tea", b"alice")
        topic.alter_config(cleanup_policy="compact")
    with pytest.raises(StreamlogError):
        erase_bob()
    with streamlog.open("streamlog-data") as cluster:
        assert len(contents(cluster, "orders")) == 2


def mailers(cluster):
    emails = cluster.declare_topic("emails", key=str, value=str, partitions=2)
    return emails, cluster.share_group("mailers", [emails], dead_letters="emails.dead")


def fail(job):
    raise ValueError(job.value)


def add_jobs_in_every_state(cluster) -> None:
    emails, jobs = mailers(cluster)

    def add(state, **when):
        for user, value in [("alice", state), ("bob", f"{state} Elm Street")]:
            if when:
                jobs.schedule(emails, value, user, id=f"{state}-{user}", **when)
            else:
                emails.write(value, key=user)

    add("later", delay="30d")
    add("periodic", every="40d")
    add("cancelled", delay="30d")
    add("retried")
    jobs.run(fail, retries=0, stop_at_end=True)
    retry_failed(cluster, "mailers")
    add("finished")
    add("enqueued", delay=0)
    jobs.run(id, stop_at_end=True)
    add("failed")
    jobs.run(fail, retries=0, stop_at_end=True)
    add("released")
    add("running")
    with jobs.consumer(acknowledgement_mode="explicit") as consumer:
        for job in consumer.poll(30):
            if job.value.startswith("released"):
                consumer.acknowledge(job, "release")
    add("waiting")
    add("overdue", delay=0)
    assert jobs.cancel("cancelled-alice") and jobs.cancel("cancelled-bob")


def test_queue_loses_only_the_jobs_of_the_user(erase_bob) -> None:
    with streamlog.open("streamlog-data") as cluster:
        add_jobs_in_every_state(cluster)
    pitfalls.take()
    erase_bob("erase_jobs.py", ("mailers",))
    assert not [path for path in Path().rglob("*") if path.is_file() and b"Elm Street" in path.read_bytes()]
    with streamlog.open("streamlog-data") as cluster:
        (emails, jobs), ran = mailers(cluster), []
        cluster.share_group("archive", [emails]).run(id, stop_at_end=True)
        cluster.consumer_group("audit", [emails]).run(id, stop_at_end=True)
        assert retry_failed(cluster, "mailers") == (1, 0)
        jobs.run(lambda job: ran.append(job.value), stop_at_end=True)
        assert sorted(ran) == ["failed", "overdue", "released", "running", "waiting"]
        assert [job.value for job in jobs.scheduled()] == ["later", "periodic"]
    assert pitfalls.take() == []


def test_queue_in_which_no_job_has_failed(erase_bob) -> None:
    with streamlog.open("streamlog-data") as cluster:
        emails = cluster.declare_topic("emails", key=str, value=str, partitions=2)
        emails.write("Elm Street", key="bob")
        cluster.share_group("mailers", [emails]).run(id, stop_at_end=True)
    erase_bob("erase_jobs.py", ("mailers",))
    assert not [path for path in Path().rglob("*") if path.is_file() and b"Elm Street" in path.read_bytes()]


def test_vacuum_removes_job_that_was_cancelled_without_a_worker(tmp_path) -> None:
    with streamlog.open(tmp_path) as cluster:
        emails, jobs = mailers(cluster)
        job_id = jobs.schedule(emails, "Elm Street", delay="30d")
        jobs.run(id, stop_at_end=True)
        assert jobs.cancel(job_id)
    streamlog.vacuum(tmp_path)
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and b"Elm Street" in path.read_bytes()]
