"""A mirror fails instead of merging records, losing their schemas or repeating jobs."""

from contextlib import ExitStack

import pytest
import time_machine

import streamlog
from streamlog import connectors
from streamlog.cli import main
from streamlog.connectors.mirror.mirror_run import Mirror
from streamlog.connectors.mirror.mirror_schemas import Schemas
from streamlog.errors import ConfigError, ConnectorError, IllegalStateError
from tests.integration.moved_shop import finish_all_but, remaining_jobs, send, values
from tests.support.backend_kinds import skip_without_kafka_queues


@pytest.fixture
def other():
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


@pytest.fixture(params=["directory", "kafka"])
def target(request, other):
    with ExitStack() as stack:
        if request.param == "kafka":
            pytest.importorskip("confluent_kafka")
            other = stack.enter_context(
                streamlog.connect(f"kafka://{other.listen(port=0).bootstrap_servers}")
            )
        yield other


def as_connector(source, target, **options) -> None:
    with connectors.Worker(target) as worker:
        worker.source("copy", connectors.mirror(source, **options))
        worker.run(stop_at_end=True)


def numbers(cluster, topic="in") -> list[int]:
    return sorted(int(value) for _, value in values(cluster, topic))


@pytest.mark.parametrize("route", [streamlog.mirror, as_connector])
@pytest.mark.parametrize("history", ["none", "empty", "copied"])
def test_records_are_merged_only_on_purpose(cluster, other, route, history):
    send(cluster, "in", range(4 if history == "copied" else 0))
    if history != "none":
        route(cluster, other)
    send(other, "in", range(50, 51))
    route(cluster, other)  # There is nothing to append.
    before = numbers(other)
    send(cluster, "in", range(4, 8))
    with pytest.raises((IllegalStateError, ConnectorError), match=r"cannot append to in: .*--append"):
        route(cluster, other)
    assert numbers(other) == before
    route(cluster, other, append=True)
    send(cluster, "in", range(8, 12))
    route(cluster, other)
    assert numbers(other) == [*numbers(cluster), 50]


@pytest.mark.parametrize("is_new", [False, True])
def test_following_stops_before_it_appends_to_a_write_on_the_target(cluster, other, target, is_new):
    send(cluster, "in", range(4))
    topic = "later" if is_new else "in"
    with Mirror(cluster, target, follow=True) as run:
        run.begin()
        while run.records < 4:
            run.step(0.05)
        send(other, topic, range(50, 51))
        send(cluster, topic, range(4, 8))
        with pytest.raises(IllegalStateError, match=f"cannot append to {topic}"):
            while run.records < 8:
                run.refresh()
                run.step(0.05)
    assert 4 not in numbers(other, topic)


def test_commands_name_their_flags(tmp_path, capsys):
    source, target = str(tmp_path / "source"), str(tmp_path / "target")
    for path, kind in ((source, "string"), (target, "int")):
        with streamlog.open(path, sync="off") as cluster:
            send(cluster, "in", range(2))
            cluster.schemas.register("in-value", f'"{kind}"')
    flags = ["--topics", "in"]
    for flag in ("--append", "--no-schemas"):
        assert main(["mirror", source, target, *flags]) != 0
        assert flag in capsys.readouterr().err
        flags.append(flag)
    assert main(["mirror", source, target, *flags]) == 0
    pytest.importorskip("confluent_kafka")
    with streamlog.open(":memory:", sync="off") as cluster:
        send(cluster, "in", range(2))
        with streamlog.open(target, sync="off") as opened:
            send(opened, "in", range(1))
        words = ["connect", f"kafka://{cluster.listen(port=0).bootstrap_servers}", "in", "--dir", target]
        assert [main(words), main([*words, "--append"])] == [1, 0]


def test_tombstones_of_expired_rows_are_not_the_targets_own(cluster, other):
    def declare(cluster):
        return cluster.declare_topic("in", key=int, value=int, table=True, partitions=2, retention_ms="1h")

    with time_machine.travel("2030-01-01") as clock:
        for key in range(4):
            declare(cluster).write(1, key=key)
        streamlog.mirror(cluster, other)
        clock.shift(7200)
        other.clean()
        assert [record.value for record in declare(other).read()] == [None] * 4
        declare(cluster).write(2, key=0)
        streamlog.mirror(cluster, other)
        assert declare(other).items() == [(0, 2)]

        declare(other).write(None, key=0)
        declare(other).write(3, key=0)
        declare(cluster).write(4, key=0)
        with pytest.raises(IllegalStateError, match="records of its own"):
            streamlog.mirror(cluster, other)


def test_copies_of_other_sources_and_aborted_records_are_not_the_targets_own(cluster, other):
    with streamlog.open(":memory:", sync="off") as second:
        for number, source in enumerate([cluster, second] * 2):
            send(source, "in", range(4 * number, 4 * number + 4))
            streamlog.mirror(source, other)
            with other.producer(transactional_id="t") as producer, producer.transaction() as transaction:
                producer.send("in", b"99", partition=0).result()
                transaction.abort()
        assert numbers(other) == list(range(16))
        send(other, "in", range(50, 51))
        send(second, "in", range(2))
        with pytest.raises(IllegalStateError, match="records of its own"):
            streamlog.mirror(second, other)


@pytest.mark.parametrize("route", [streamlog.mirror, as_connector])
@pytest.mark.parametrize("subject", ["in-value", "only.in.Records"])
def test_records_are_not_copied_without_their_schemas(cluster, other, route, subject):
    cluster.schemas.register(subject, '"string"')
    other.schemas.register("own-value", '"int"')
    cluster.create_topic("in", partitions=2).write(b"\0\0\0\0\1\6ann")
    send(cluster, "plain", range(2))
    with pytest.raises((ConfigError, ConnectorError), match=r"uses the ID 1.*--no-schemas"):
        route(cluster, other, topics="in")
    assert "in" not in other.topics or not values(other, "in")
    route(cluster, other, topics="plain")
    route(cluster, other, schemas=False)
    assert cluster.schemas.decode(next(iter(other.topic("in").read()))).value == "ann"
    assert numbers(other, "plain") == [0, 1] and other.schemas.subjects() == ["own-value"]


def test_registry_server_of_the_target_needs_the_schemas_imported(cluster, other, monkeypatch):
    monkeypatch.setattr(Schemas, "_is_managed", lambda _: True)
    cluster.schemas.register("in-value", '"string"')
    cluster.create_topic("in", partitions=2).write(b"\0\0\0\0\1\6ann")
    with pytest.raises(ConfigError, match="a registry server manages"):
        streamlog.mirror(cluster, other, "in")
    other.schemas.register("in-value", '"string"')
    assert streamlog.mirror(cluster, other, "in").records == 1


def test_queue_whose_finished_jobs_would_run_again_is_not_moved(cluster, other):
    skip_without_kafka_queues()
    url = f"kafka://{other.listen(port=0).bootstrap_servers}"
    finish_all_but(cluster, "jobs", b"4")
    cluster.share_group("jobs", "jobs").schedule("jobs", b"later", delay="1d")
    finish_all_but(cluster, "done", b"")
    report = streamlog.mirror(cluster, url, dry_run=True)
    assert "2 finished jobs would run again" in report.left_behind[0] and report.moved == ("queue 'done'",)
    with pytest.raises(IllegalStateError, match=r"queue 'jobs' is not moved: 2 finished jobs.*--no-groups"):
        streamlog.mirror(cluster, url)
    assert list(other.share_groups) == ["done"] and numbers(other, "jobs") == list(range(10))
    assert not list(other.share_group("jobs", "jobs").scheduled())
    assert streamlog.mirror(cluster, url, groups="done").left_behind == ()
    assert [job.value for job in remaining_jobs(cluster, "jobs")] == [b"4"]
    assert streamlog.mirror(cluster, url).moved == ("queue 'done'", "queue 'jobs'")
    assert remaining_jobs(other, "jobs") == remaining_jobs(other, "done") == []
