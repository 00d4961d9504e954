"""`streamlog queues`, and the maintenance commands on a directory with queues."""

import os
from datetime import datetime
from itertools import count
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import streamlog
from streamlog.client.queues import listings
from streamlog.cluster.readonly import share_groups
from streamlog.core.share.schedule_topic import schedule_name
from streamlog.errors import StreamlogError
from tests.support.busy_queue import COUNTS, busy_queue

IDLE = {**COUNTS, "waiting": 9, "running": 0, "members": 0}


@pytest.fixture
def filled(cli: Any, store: str) -> Any:
    with streamlog.open(store, sync="off") as cluster, busy_queue(cluster):
        return cli


def test_list_describe_and_delete(filled: Any) -> None:
    header, row = filled("queues", "list").text.splitlines()
    assert header.split() == ["queue", "topics", *COUNTS, "failed", "oldest"]
    assert row.split()[:-2] == ["mailers", "emails", "9", "0", "3", "2", "0", "2"]
    [queue] = filled("queues", "describe", "mailers", "--json").json
    assert sorted(row["start"] for row in queue["partitions"]) == [0, 2]
    assert "emails.dead" in filled("queues", "describe").text
    filled("queues", "delete", "mailers", "mailer").failed(1, "no job queue 'mailer'", "mean 'mailers'")
    deleted = filled("queues", "delete", "mailers")
    assert deleted.text == "deleted queue mailers\n" and "finished ones will run again" in deleted.err
    assert filled("queues", "list", "--json").json == []


def test_failed_and_retry(filled: Any, store: str) -> None:
    with streamlog.open(store, sync="off") as cluster:  # another group with the same dead-letter topic
        cluster.share_group("others", "emails", dead_letters="emails.dead").run(
            int, retries=0, stop_at_end=True
        )
    first, second = filled("queues", "failed", "mailers", "--json").json
    assert (first["value"], first["attempts"], first["topic"]) == ("mail", 1, "emails")
    assert second["job"] in filled("queues", "failed", "mailers").text
    [foreign] = filled("queues", "failed", "others", "--limit", "1", "--json").json
    filled("queues", "retry", "mailers", first["job"], foreign["job"]).failed(2, "nothing was retried")
    assert filled("queues", "retry", "mailers", first["job"]).text == "enqueued 1 failed job again\n"
    assert filled("queues", "failed", "mailers", "--json").json == [second]
    assert [filled("queues", "retry", "mailers", "--json").json["retried"] for _ in range(2)] == [1, 0]
    mailers, others = filled("queues", "list", "--json").json
    assert (mailers["waiting"], mailers["dead"], mailers["failed"], others["failed"]) == (11, 2, 0, 12)


def test_one_name_leads_from_the_lists_to_the_other_commands(cli: Any, store: str) -> None:
    long = "x" * 300
    with streamlog.open(store, sync="off") as cluster:
        tasks = cluster.declare_topic("tasks", key=int, value=str, partitions=2)
        for key in (70, 71, 72):
            tasks.write(long, key=key, partition=1)
        jobs = cluster.share_group("work", [tasks], dead_letters="dead")
        jobs.schedule(tasks, long, 73, id="later", delay="1h")
        jobs.run(lambda job: jobs.stop() or int(job.value), retries=0)
    _, failed = cli("queues", "failed", "work").text.splitlines()
    assert failed.startswith("tasks-1@0 ") and " 70 " in failed and long in failed
    shown = cli("queues", "failed", "work", "tasks-1@0").text
    assert "key       70" in shown and "Traceback" in shown and "ValueError" in shown
    cli("queues", "failed", "work", "tasks-1@1").failed(2, "tasks-1@1", "a failed job")
    rows = [line.split() for line in cli("queues", "jobs", "work").text.splitlines()[1:]]
    assert [(*row[:2], *row[-2:]) for row in rows] == [
        ("tasks-1@1", "waiting", "71", long),
        ("tasks-1@2", "waiting", "72", long),
        ("later", "delayed", "73", long),
    ]
    assert len(cli("queues", "jobs", "work", "waiting", "--limit", "1", "--json").json) == 1
    cli("queues", "purge", "work", "--jobs").failed(2, "at least one")
    cli("queues", "purge", "work", "--jobs", "later", "").failed(2, "cannot be empty")
    purged = cli("queues", "purge", "work", "--jobs", "tasks-1@2", "--jobs", "later", "--json").json
    assert purged == {"queue": "work", "waiting": 1, "scheduled": 1, "failed": 0}
    assert cli("queues", "retry", "work", "tasks-1@0").text == "enqueued 1 failed job again\n"
    assert [job["key"] for job in cli("queues", "jobs", "work", "--json").json] == ["71", "70"]


def test_scheduled_and_cancel(filled: Any, store: str) -> None:
    with streamlog.open(store, sync="off") as cluster:
        jobs = cluster.share_group("mailers", "emails")
        jobs.schedule("emails", b"\xff", id="late", at=datetime(2020, 1, 1))
        jobs.schedule("emails", b"report", id="weekly", every="7d")
    late, *_, weekly = filled("queues", "scheduled", "mailers", "--json").json
    assert (late["id"], late["overdue"] > 86400, weekly["overdue"]) == ("late", True, None)
    assert "every 7d" in filled("queues", "scheduled", "mailers").text
    assert filled("queues", "cancel", "mailers", "weekly").text == "cancelled job weekly\n"
    filled("queues", "cancel", "mailers", "weekly").failed(1, "no scheduled job 'weekly'")


def test_purge_affects_only_its_queue(filled: Any, store: str) -> None:
    with streamlog.open(store, sync="off") as cluster:
        cluster.share_group("others", "emails", dead_letters=None)
        cluster.share_group("mailers", "emails").schedule("emails", b"overdue", delay=0)
    assert filled("queues", "purge", "mailers").text == "discarded 11 waiting jobs of queue mailers\n"
    purged = filled("queues", "purge", "mailers", "--scheduled", "--failed", "--json").json
    assert purged == {"queue": "mailers", "scheduled": 2, "failed": 2}
    filled("queues", "purge", "others", "--waiting", "--failed").failed(2, "drops its failed jobs")
    mailers, others = filled("queues", "list", "--json").json
    assert (mailers["waiting"], mailers["delayed"], mailers["failed"], others["waiting"]) == (0, 0, 0, 12)


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True])
def test_list_next_to_the_owner(run_process: Any, store: str, shared: bool) -> None:
    with streamlog.open(store, sync="off", shared=shared) as cluster, busy_queue(cluster):
        [queue] = run_process("queues", "list", "--json").json
        assert COUNTS.items() <= queue.items()
        running = run_process("queues", "jobs", "mailers", "running", "--json").json
        assert [job["pid"] for job in running] == [os.getpid()] * COUNTS["running"]
        if shared:
            assert run_process("queues", "purge", "mailers", "--json").json["waiting"] == 6
            assert cluster.share_group("mailers").status().waiting == 0
        run_process("queues", "delete", "mailers").failed(*((1, "member") if shared else (3, "queues list")))


@pytest.mark.long
def test_queues_of_a_kafka_cluster(cli: Any) -> None:
    pytest.importorskip("confluent_kafka", minversion="2.16")
    with streamlog.open(":memory:", sync="off") as cluster, cluster.listen() as listener:
        where = "--dir", f"kafka://{listener.bootstrap_servers}"
        with busy_queue(cluster):
            [queue] = cli("queues", "describe", "--json", *where).json
        assert (queue["topics"], queue["dead_letters"], queue["running"]) == (["emails"], "emails.dead", None)
        assert queue["waiting"] + queue["delayed"] == 12
        assert cli("queues", "delete", "mailers", *where).code == 0 and not cluster.share_groups


def test_verify_dump_backup_and_restore(filled: Any, tmp_path: Path) -> None:
    copy, restored = str(tmp_path / "copy"), str(tmp_path / "restored")
    assert filled("backup", copy).code == filled("restore", copy, "--dir", restored).code == 0
    assert filled("verify").code == filled("verify", "--dir", restored).code == 0
    assert IDLE.items() <= filled("queues", "list", "--json", "--dir", restored).json[0].items()
    for topic in ("__share_group_state", schedule_name("mailers")):
        dumped = filled("dump", topic, "--show", "records")
        assert dumped.code == 0 and "emails" in dumped.text
    with (
        streamlog.open(restored, sync="off") as cluster,
        cluster.share_group("mailers", "emails").consumer() as consumer,
    ):
        assert len(consumer.poll(30, 100)) == 9


def test_list_decodes_each_queue_a_fixed_number_of_times(cli: Any, store: str) -> None:
    with streamlog.open(store, sync="off") as cluster:
        for number in range(20):
            cluster.share_group(f"q{number}", [cluster.declare_topic(f"t{number}", partitions=2)])
    with mock.patch.object(share_groups, "ShareMachine", wraps=share_groups.ShareMachine) as machines:
        assert len(cli("queues", "list", "--json").json) == 20
    assert 20 <= machines.call_count <= 8 * 20


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_jobs_are_printed_while_they_are_read(cli: Any, store: str, options: tuple[str, ...]) -> None:
    with streamlog.open(store, sync="off") as cluster:
        jobs = cluster.declare_topic("jobs", value=int, partitions=2)
        cluster.share_group("q", [jobs])
        with cluster.producer() as producer:
            producer.send_many(jobs, [(None, number) for number in range(1_500)])
    printed = cli("queues", "jobs", "q", *options)
    assert len(printed.json if options else printed.text.splitlines()[1:]) == 1_500
    described = listings.described_job
    calls = count()

    def fail_late(job: Any) -> Any:
        if next(calls) == 1_200:
            raise StreamlogError("too late")
        return described(job)

    with mock.patch("streamlog.cli.commands.queues.described_job", fail_late):
        assert cli("queues", "jobs", "q", *options).text.count("waiting") == 1_200
