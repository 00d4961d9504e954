"""Programs resume on the copy that a mirror has made."""

import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

import streamlog
from streamlog import Cluster, Streams, connectors
from streamlog.client.queues.backend import QueueProgress, Span
from streamlog.client.queues.failed_jobs import failed_names, retry_failed
from streamlog.connectors.mirror.mirror_queues import merged
from streamlog.connectors.resetting import slots
from streamlog.connectors.running.positions import Positions
from streamlog.connectors.running.sink_positions import SinkPositions
from streamlog.errors import ConfigError, IllegalStateError, StreamlogError, TopologyChangedError
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams import col, tumbling
from streamlog.streams.tasks.progress import TimeProgress, decode_progress
from streamlog.testing.moving_clock import MovingClock
from tests.integration.moved_shop import (
    check_move_there_and_back,
    finish_all_but,
    remaining_jobs,
    send,
    values,
)


@pytest.fixture
def other() -> Iterator[Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


def counting(cluster: Cluster) -> Streams:
    app = Streams(cluster, "app")
    app.stream("in", key="str", value="json").group_by(lambda _: "all").count(store="n").to("counts")
    return app


def count(cluster: Cluster) -> int:
    counting(cluster).run(stop_at_end=True)
    return int(values(cluster, "counts")[-1][1])


def test_whole_application_moves_there_and_back(tmp_path: Path) -> None:
    def mirror(source: str, target: str) -> None:
        with streamlog.open(target, sync="off") as opened:
            report = streamlog.mirror(source, opened)
        assert (report.left_behind, report.deleted) == ((), {})
        assert [item.split()[0] for item in report.moved] == [
            "application",
            "query",
            "sink",
            "source",
            "queue",
        ]

    check_move_there_and_back(tmp_path, str(tmp_path / "there"), mirror)


def test_copy_of_a_copy_resumes_and_tolerates_accept(cluster: Cluster, other: Cluster) -> None:
    send(cluster, "in", range(6))
    count(cluster)
    send(cluster, "in", range(3))
    with streamlog.open(":memory:", sync="off") as between:
        streamlog.mirror(cluster, between)
        streamlog.mirror(between, other)
    assert counting(other).plan().findings == ()
    counting(other).accept("in")
    assert count(other) == 9


@pytest.mark.parametrize("side", ["source", "target"])
def test_recreated_input_is_still_rejected(cluster: Cluster, other: Cluster, side: str) -> None:
    send(cluster, "in", range(4))
    count(cluster)
    streamlog.mirror(cluster, other)
    changed = cluster if side == "source" else other
    changed.delete_topic("in")
    send(changed, "in", range(2))
    if side == "source":
        streamlog.mirror(cluster, other)
    with pytest.raises(TopologyChangedError, match="recreated"):
        count(other)


def test_copy_without_the_deleted_input_cannot_rebuild_a_store(cluster: Cluster, other: Cluster) -> None:
    send(cluster, "in", range(6))
    count(cluster)
    cluster.topic("in")[0].delete_records(2)
    streamlog.mirror(cluster, other)
    with pytest.raises(StreamlogError, match="no longer has"):
        counting(other).reset("n")


def test_open_windows_continue(cluster: Cluster, other: Cluster) -> None:
    def run(on: Cluster, rounds: range) -> None:
        for number in rounds:
            with on.producer(value_serializer="json") as producer:
                for step in range(20):
                    time_ms = 1_000 + 10_000 * number + 500 * step + 7_000 * (step % 2)
                    producer.send("in", {"page": f"p{step % 5}"}, partition=step % 2, timestamp=time_ms)
            app = Streams(on, "windows")
            app.stream("in", value="json").group_by(col.page).window(tumbling("4s")).count().to("out")
            app.run(stop_at_end=True)

    cluster.create_topic("in", partitions=2, config={"retention.ms": -1})
    run(cluster, range(2))
    streamlog.mirror(cluster, other)
    for side in (cluster, other):
        run(side, range(2, 3))
    assert dict(values(other, "out")) == dict(values(cluster, "out")) != {}


def test_rehearsal_that_ran_programs_is_rejected_and_can_be_deleted(cluster: Cluster, other: Cluster) -> None:
    send(cluster, "in", range(4))
    count(cluster)
    send(cluster, "in", range(4))
    streamlog.mirror(cluster, other)
    assert count(other) == count(cluster) == 8
    send(cluster, "in", range(1))
    with pytest.raises(IllegalStateError, match=r"cannot append to app-.*, counts: "):
        streamlog.mirror(cluster, other, dry_run=True)
    for topic in cluster.topics:
        other.delete_topic(topic)
    streamlog.mirror(cluster, other)
    assert count(other) == 9


def test_deletion_whose_tombstone_expired_after_a_rehearsal_is_copied() -> None:
    clock = MovingClock()
    with (
        streamlog.open(":memory:", sync="off", runtime=clock.runtime()) as source,
        streamlog.open(":memory:", sync="off", runtime=clock.runtime()) as target,
        source.producer() as producer,
    ):
        source.create_topic("rows", config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0})
        producer.send_many("rows", [(b"kept", b"1"), (b"gone", b"1")])[-1].result()
        streamlog.mirror(source, target)
        producer.send("rows", None, b"gone").result()
        for _ in range(3):
            producer.send("rows", b"2", b"new").result()
            clock.advance(2 * 86_400)
            source.clean()
        assert b"gone" not in dict(values(source, "rows"))
        streamlog.mirror(source, target)
        assert dict(values(target, "rows")) == {b"kept": b"1", b"gone": None, b"new": b"2"}


def test_catalogue_changes_between_mirrors_apply(cluster: Cluster, other: Cluster) -> None:
    for statement in ("CREATE STREAM a (x INT)", "CREATE STREAM b (x INT)", "DROP STREAM b"):
        cluster.sql(statement)
        streamlog.mirror(cluster, other)
    assert list(other.sql("SHOW STREAMS")) == list(cluster.sql("SHOW STREAMS"))


def test_sink_that_died_before_its_commit_repeats_nothing(
    cluster: Cluster, other: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def export(on: Cluster) -> None:
        with connectors.Worker(on) as worker:
            worker.sink("export", connectors.file(tmp_path / "out.txt"), "in")
            worker.run(stop_at_end=True)

    send(cluster, "in", range(6))
    with monkeypatch.context() as patch:
        patch.setattr(SinkPositions, "commit", lambda *_: None)
        export(cluster)
    send(cluster, "in", range(6, 9))
    streamlog.mirror(cluster, other)
    export(other)
    assert sorted((tmp_path / "out.txt").read_text().split()) == list("012345678")


def test_source_keeps_its_position_and_identity_with_selected_topics(
    cluster: Cluster, other: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "app.log").write_text("line\n")
    with connectors.Worker(cluster) as worker:
        worker.source("log", connectors.files(tmp_path / "app.log"), to="lines")
        worker.run(stop_at_end=True)
    streamlog.mirror(cluster, other, "lines")
    before, after = (Positions(side, "log", "lines") for side in (cluster, other))
    assert after.read() == before.read() is not None
    assert after.identity == before.identity


def test_replication_slot_keeps_its_name(cluster: Cluster, other: Cluster) -> None:
    cluster.create_topic("changes")
    positions = Positions(cluster, "cdc", "changes")
    positions.read()
    with cluster.producer() as producer:
        producer.send_many("connect-offsets", positions.changes({"lsn": "0/1", "database": "shop"}).items())
    streamlog.mirror(cluster, other)
    assert slots(other) == slots(cluster) != {}


def test_imported_tables_are_not_imported_again(cluster: Cluster, other: Cluster, tmp_path: Path) -> None:
    pytest.importorskip("sqlalchemy")
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.executescript(
            "CREATE TABLE items (id INTEGER PRIMARY KEY); INSERT INTO items VALUES (1), (2)"
        )
    for side in (cluster, other):
        with connectors.Worker(side) as worker:
            worker.source("shop", connectors.tables(f"sqlite:///{tmp_path / 'shop.db'}"), to="shop")
            worker.run(stop_at_end=True)
        streamlog.mirror(cluster, other)
    assert len(values(other, "shop.items")) == 2


def test_records_processed_ahead_of_the_commit_stay_processed(cluster: Cluster, other: Cluster) -> None:
    send(cluster, "in", range(10))
    tp = TopicPartition("in", 0)
    for original, translated in (((7, 1_000, 4), (4, 1_000, 2)), ((9, 2_000, 6), (5, 2_000, 3))):
        with cluster.consumer(group_id="app") as consumer:
            consumer.commit({tp: OffsetAndMetadata(2, TimeProgress(5, done=(original,)).encode())})
        streamlog.mirror(cluster, other)
        with other.consumer(group_id="app") as consumer:
            assert decode_progress(consumer.committed_metadata(tp), False) == TimeProgress(
                5, done=(translated,)
            )


def test_queue_keeps_attempts_and_the_jobs_of_the_target(cluster: Cluster, other: Cluster) -> None:
    finish_all_but(cluster, "jobs", b"4")
    send(other, "jobs", range(50, 51))
    streamlog.mirror(cluster, other, groups="jobs", append=True)
    assert [(job.value, job.delivery_count) for job in remaining_jobs(other, "jobs")] == [
        (b"4", 2),
        (b"50", 1),
    ]
    streamlog.mirror(cluster, other)
    assert remaining_jobs(other, "jobs") == []


def test_merged_progress_has_the_jobs_that_neither_side_has_finished() -> None:
    def unfinished(progress: QueueProgress) -> set[int]:
        return set(range(progress.end, 30)).union(
            *(range(span.first, span.end) for span in progress.unfinished)
        )

    def some_progress() -> QueueProgress:
        bounds = sorted(rng.sample(range(20), rng.choice((1, 3, 7))))
        spans = [Span(0, *bounds[at : at + 2], rng.randrange(3)) for at in range(0, len(bounds) - 1, 2)]
        return QueueProgress(max(0, bounds[-1] - 1), tuple(spans))

    rng = random.Random(1)
    for _ in range(300):
        first, second = some_progress(), some_progress()
        assert unfinished(merged(first, second)) == unfinished(first) & unfinished(second)


def test_schedule_follows_the_changes_of_both_sides(cluster: Cluster, other: Cluster) -> None:
    cluster.create_topic("jobs", partitions=2)
    queue = cluster.share_group("jobs", ["jobs"])
    for name in "abc":
        queue.schedule("jobs", b"old", delay="1d", id=name)
    streamlog.mirror(cluster, other)
    assert queue.cancel("a") and other.share_group("jobs").cancel("b")
    queue.schedule("jobs", b"new", delay="2d", id="c")
    streamlog.mirror(cluster, other)
    assert list(other.share_group("jobs").scheduled()) == list(queue.scheduled())[1:]


def test_each_dead_letter_is_retried_once_across_a_move(cluster: Cluster, other: Cluster) -> None:
    send(cluster, "jobs", range(8))
    queue = cluster.share_group("jobs", ["jobs"], dead_letters="failed", delivery_count_limit=1)
    queue.run(lambda job: 1 / 0, stop_at_end=True)
    retry_failed(cluster, "jobs", list(failed_names(cluster, "jobs", "failed").values())[2:3])
    streamlog.mirror(cluster, other)
    assert retry_failed(other, "jobs") == (7, 0)
    assert [int(job.value) for job in remaining_jobs(other, "jobs")] == list(range(8))


def test_retried_job_that_is_unfinished_moves_with_its_queue(cluster: Cluster, other: Cluster) -> None:
    send(cluster, "jobs", range(1))
    cluster.share_group("jobs", ["jobs"], dead_letters="failed", delivery_count_limit=1).run(
        lambda job: 1 / 0, stop_at_end=True
    )
    retry_failed(cluster, "jobs")
    with cluster.share_group("jobs", ["jobs"], delivery_count_limit=5).consumer() as consumer:
        [job] = consumer.poll(10)
        consumer.acknowledge(job, "release")
        consumer.commit()
    streamlog.mirror(cluster, other)
    assert [job.value for job in remaining_jobs(other, "jobs")] == [b"0"]


def test_schemas_move_with_selected_topics(cluster: Cluster, other: Cluster) -> None:
    for subject, kind in (("unrelated-value", "long"), ("shop.Name", "string"), ("in-key", "int")):
        cluster.schemas.register(subject, f'"{kind}"')
    cluster.schemas.set_compatibility("FULL", "in-key")
    cluster.create_topic("in")
    with cluster.producer() as producer:
        producer.send("in", b"\0\0\0\0\2\6ann")
    assert streamlog.mirror(cluster, other, "in").moved == ("the schemas of 2 subjects",)
    assert other.schemas.subjects() == ["in-key", "shop.Name"]
    assert other.schemas.compatibility("in-key") == "FULL"
    assert other.schemas.decode(other.topic("in")[0].read()[0]).value == "ann"


def test_schemas_of_the_target_are_never_replaced(cluster: Cluster, other: Cluster) -> None:
    cluster.create_topic("in")
    cluster.schemas.register("in-value", '"string"')
    other.schemas.register("own-value", '"int"')
    with pytest.raises(ConfigError, match="uses the ID 1"):
        streamlog.mirror(cluster, other)
    assert "uses the ID 1" in streamlog.mirror(cluster, other, "in", dry_run=True).left_behind[0]
    assert other.schemas.subjects() == ["own-value"]


def test_summary_names_what_stays_behind(cluster: Cluster, other: Cluster) -> None:
    send(cluster, "in", range(2))
    count(cluster)
    cluster.state_store("Carts").close()
    with cluster.producer(transactional_id="open") as producer, producer.transaction():
        producer.send("in", b"1").result()
        application, store, records = streamlog.mirror(cluster, other, "in", dry_run=True).left_behind
    assert application.startswith("application 'app', which also needs app-")
    assert store == "state store 'Carts'" and records.startswith("the newest records of in;")


def test_position_that_only_mentions_a_topic_id_is_not_changed(cluster, other):
    position = {"path": f"/exports/{cluster.create_topic('lines').topic_id}.log"}
    positions = Positions(cluster, "log", "lines")
    positions.read()
    with cluster.producer() as producer:
        producer.send_many("connect-offsets", positions.changes(position).items())
    streamlog.mirror(cluster, other)
    assert Positions(other, "log", "lines").read() == position


@pytest.mark.parametrize("is_killed", [False, True])
def test_application_that_runs_during_the_copy_starts_only_after_a_later_mirror(
    cluster: Cluster, other: Cluster, is_killed: bool
) -> None:
    def advance(_: int) -> None:
        if is_killed:
            raise KeyboardInterrupt
        send(cluster, "in", range(3))
        count(cluster)

    send(cluster, "in", range(4))
    count(cluster)
    streamlog.mirror(cluster, other)
    send(cluster, "in", range(2))
    count(cluster)
    with suppress(KeyboardInterrupt):
        report = streamlog.mirror(cluster, other, on_progress=advance)
        assert not report.moved and "'app', which was running during the copy" in report.left_behind[0]
    with pytest.raises(TopologyChangedError, match="stop it on the source and mirror again"):
        count(other)
    assert streamlog.mirror(cluster, other).moved == ("application 'app'",)
    send(other, "in", range(1))
    assert count(other) == count(cluster) + 1


def test_view_without_state_that_runs_during_the_copy_starts_only_after_a_later_mirror(
    cluster: Cluster, other: Cluster
) -> None:
    def advance(_: int) -> None:
        numbers.write({"n": 2})
        cluster.sql("SELECT * FROM doubled")

    numbers = cluster.declare_topic("numbers", value="json", partitions=2)
    numbers.write({"n": 1})
    cluster.sql("CREATE STREAM doubled AS SELECT 2 * n AS n FROM numbers; SELECT * FROM doubled")
    assert any(
        "running during" in line for line in streamlog.mirror(cluster, other, on_progress=advance).left_behind
    )
    with pytest.raises(StreamlogError, match="mirror again"):
        other.sql("SELECT * FROM doubled")


def test_metadata_of_a_consumer_is_copied_until_it_commits_on_the_target(
    cluster: Cluster, other: Cluster
) -> None:
    def commit(on: Cluster, metadata: str) -> None:
        with on.consumer(group_id="g") as consumer:
            consumer.commit({tp: OffsetAndMetadata(0, metadata)})

    def mirrored() -> str:
        streamlog.mirror(cluster, other)
        with other.consumer(group_id="g") as consumer:
            return consumer.committed_metadata(tp)

    tp = TopicPartition("in", 1)
    cluster.declare_topic("in", partitions=2)
    for metadata in ("17", "1", '{"time_ms": 5}'):
        commit(cluster, metadata)
        assert mirrored() == metadata
    commit(other, "own")
    assert mirrored() == "own"
