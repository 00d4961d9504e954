"""Disk stores are reused after a clean stop, and never give results that differ from their logs."""

import random
import shutil

import msgspec
import pytest

import streamlog
from streamlog.client.handles import OMITTED
from streamlog.client.services.internals import runtime_of
from streamlog.errors import StreamlogError
from streamlog.streams import Streams, col, count_distinct, session, sliding, tumbling
from streamlog.streams.running.main_loop import opened
from streamlog.streams.tasks import checkpoint
from streamlog.streams.tasks.store import Store

KEYS = [str(number) for number in range(12)]


@pytest.fixture(autouse=True)
def reused(monkeypatch):
    """The name of the store for each partition that was reused."""
    monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 1)
    names, adopt = [], Store.adopt

    def recording(store, *arguments):
        if is_adopted := adopt(store, *arguments):
            names.append(store.name)
        return is_adopted

    monkeypatch.setattr(Store, "adopt", recording)
    return names


@pytest.fixture
def cluster(tmp_path):
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        cluster.create_topic("in", 2, cleanup_policy="compact", min_compaction_lag_ms=10**9)
        yield cluster


def send(cluster, value, keys=KEYS):
    with cluster.producer() as producer:
        producer.send_many("in", [(key.encode(), value) for key in keys])


def summing(cluster, store="disk", **options):
    app = Streams(cluster, "app", store=store, **options)
    app.stream("in", key="str", value="json").group_by_key().reduce(lambda a, b: a + b, "n")
    return app


def results(app):
    app.run(stop_at_end=True)
    return dict(app.store("n"))


def add(cluster, number, **options):
    """Add a number to each key, and return the sum that they all have."""
    send(cluster, b"%d" % number)
    sums = results(summing(cluster, **options))
    assert sums == dict.fromkeys(KEYS, sums["0"])
    return sums["0"]


def disk_files(path):
    return sorted(file.parent.name for file in path.rglob("*%7e*/data.mdb"))


def let_a_week_pass(cluster, monkeypatch):
    clock = type(runtime_of(cluster).clock)
    later_ms = runtime_of(cluster).clock.wall_ms() + 7 * 86_400_000
    monkeypatch.setattr(clock, "wall_ms", lambda _: later_ms)


def test_restart_restores_no_records_even_after_a_week(cluster, tmp_path, monkeypatch):
    add(cluster, 1)
    assert summing(cluster).store("n")["0"] == 1  # a reader must leave the file alone
    cluster.close()
    monkeypatch.delattr(Store, "restore")
    with streamlog.open(tmp_path / "data", sync="off") as again:
        let_a_week_pass(again, monkeypatch)
        assert [add(again, 2), add(again, 4)] == [3, 7]
    assert disk_files(tmp_path) == ["app%7e0"]


def test_stopped_application_stays_readable_when_another_takes_its_file(cluster, reused):
    send(cluster, b"1")
    first = summing(cluster)
    assert results(first) == results(first) == results(summing(cluster)) == dict(first.store("n"))
    assert add(cluster, 2) == first.store("n")["0"] == 3
    assert len(reused) == 6


@pytest.mark.posix("copying open files")
@pytest.mark.parametrize("failure", ["kill", "power loss"])
def test_file_is_not_reused_after_a_failure(cluster, tmp_path, reused, failure):
    state, left = tmp_path / "state", tmp_path / "left"
    add(cluster, 1, state_dir=state)
    if failure == "kill":
        with opened(summing(cluster, state_dir=state).program) as engine:
            while not engine.tasks:
                engine.step(0)
            shutil.copytree(state, left)
            engine._checkpoints.finish = lambda folds: None
    else:
        shutil.copytree(state, left)
        (left / "app%7e0" / "OPEN").write_text("an earlier boot")
    reused.clear()
    assert add(cluster, 2, state_dir=left) == 3 and not reused


@pytest.mark.parametrize("store", ["disk", "memory"])
def test_changes_of_another_worker_are_included(cluster, tmp_path, store):
    add(cluster, 1)
    add(cluster, 2, store=store, state_dir=tmp_path / "other")
    assert add(cluster, 4) == 7


@pytest.mark.parametrize("has_missed", [False, True])
def test_old_file_is_reused_unless_it_has_missed_a_tombstone(
    cluster, tmp_path, reused, monkeypatch, has_missed
):
    add(cluster, 1)
    changelog = cluster.topic("app-n-changelog")
    for number in range(2 * has_missed):
        changelog.write(None, key=b"deleted", partition=number)
    add(cluster, 2, store="memory", state_dir=tmp_path / "other")
    cluster.clean()
    let_a_week_pass(cluster, monkeypatch)
    cluster.clean()
    assert add(cluster, 4) == 7 and bool(reused) != has_missed


def test_restored_backup_that_has_reached_the_same_offsets(cluster, tmp_path):
    add(cluster, 1, state_dir=tmp_path / "state")
    cluster.backup(tmp_path / "backup")
    add(cluster, 100, state_dir=tmp_path / "state")
    with streamlog.open(tmp_path / "backup", sync="off") as restored:
        add(restored, 2, store="memory")
        assert add(restored, 4, state_dir=tmp_path / "state") == 7


def test_recreated_changelog_with_the_same_offsets(cluster, tmp_path, reused):
    add(cluster, 1)
    summing(cluster, state_dir=tmp_path / "other").reset("n")
    assert add(cluster, 2) == 3 and not reused


@pytest.mark.parametrize("store", [OMITTED, "n"], ids=["all", "n"])
def test_reset_deletes_the_files(cluster, tmp_path, store):
    add(cluster, 1)
    assert disk_files(tmp_path)
    summing(cluster).reset(store)
    assert disk_files(tmp_path) == []
    assert add(cluster, 2) == 3


def test_files_of_former_workers_are_deleted(cluster, tmp_path):
    with cluster.state_store("app~0"):
        add(cluster, 1)
    assert disk_files(tmp_path) == ["app%7e0", "app%7e1"]
    assert add(cluster, 2) == 3 and disk_files(tmp_path) == ["app%7e0"]
    assert add(cluster, 4, store="memory") == 7 and disk_files(tmp_path) == []


def test_entries_of_a_removed_store_are_deleted(cluster, tmp_path, reused):
    send(cluster, b"1")
    app = summing(cluster)
    app.stream("in", key="str").map(lambda _: "secret").to_table("removed")
    app.run(stop_at_end=True)
    assert add(cluster, 2) == 3 and reused == ["n", "n"]
    cluster.close()
    with streamlog.open(tmp_path / "data") as again, again.state_store("app~0") as file:
        assert not any(b"secret" in value for _, value in file.items())


@pytest.mark.parametrize(("value", "count"), [("json", 2), (list[int], 0)])
def test_table_is_reused_unless_it_has_a_type(cluster, reused, value, count):
    for data, keys in ((b"[1]", KEYS), (None, KEYS[1:])):
        send(cluster, data, keys)
        app = Streams(cluster, "app", store="disk")
        app.table("in", key="str", value=value, store="n")
        rows = results(app)
    assert rows == {"0": [1]} and len(reused) == count


def test_state_that_does_not_fit_an_edited_class_does_not_make_records_be_skipped(cluster):
    def run(fields):
        row = msgspec.defstruct("Row", fields, module=__name__)

        def remember(record, state):
            state.get(record.key)
            state.put(record.key, row(*fields))

        send(cluster, b"1")
        app = Streams(cluster, "app", store="disk", on_error="skip")
        app.stream("in", key="str").process(remember, store="n")
        app.run(stop_at_end=True)

    run(["a"])
    with pytest.raises(StreamlogError, match="cannot decode stored state"):
        run(["a", "b"])


def test_reused_stores_of_each_kind_agree_with_memory_stores(cluster, reused):
    names = ["tumbling", "session", "sliding", "distinct", "joined"]

    def run(store):
        app = Streams(cluster, store, store=store)
        grouped = app.stream("events", key="str", value="json").group_by_key()
        grouped.window(tumbling("10s", keep="30s")).aggregate("tumbling", count_distinct(col.owner))
        grouped.window(session("3s")).count("session")
        grouped.window(sliding("5s")).count("sliding")
        rows = app.table("in", key="str", value="json")
        rows.group_by(col.owner).aggregate("distinct", count_distinct(col.n))
        rows.join(app.table("owners", key="str", value="json"), on=col.owner).group_by(str).count("joined")
        app.run(stop_at_end=True)
        return [(len(app.store(name)), sorted(app.store(name).items(), key=repr)) for name in names]

    cluster.create_topic("events", 2, retention_ms=-1)
    cluster.create_topic("owners", 2, cleanup_policy="compact")
    rng = random.Random(1)
    for start in range(0, 120, 40):
        with cluster.producer(key_serializer="str", value_serializer="json") as producer:
            for number in range(start, start + 40):
                for topic in ("events", rng.choice(["in", "owners"])):
                    row = {"owner": rng.choice(KEYS), "n": rng.randrange(3)}
                    producer.send(topic, row, key=rng.choice(KEYS), timestamp=number * 600)
        assert run("disk") == run("memory")
    assert [reused.count(name) for name in names] == [4] * len(names)
