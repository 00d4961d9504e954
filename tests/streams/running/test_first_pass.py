"""The records that exist at the first start are not late, however the first pass is divided."""

import pytest

import streamlog
from streamlog import Streams, col, tumbling
from streamlog.streams.running.main_loop import opened, step
from streamlog.streams.tasks.store_signatures import stored_entries
from tests.streams.scenes import DAY, KEYS, START, send, warned, written
from tests.support.sharing import open_guest
from tests.support.waiting import until

EXPECTED = sorted((f"{key}@{START + day * DAY}", 1) for key in KEYS for day in range(6))


def load(cluster):
    days = [(key, day) for key in KEYS for day in range(6)] + [(key, 9) for key in KEYS]
    send(cluster, "scans", [(key, {"id": key}, START + day * DAY) for key, day in days])


def program(cluster, is_moved=True, store="n", **options):
    app = Streams(cluster, "parcels", **options)
    scans = app.stream("scans", key="str", value="json")
    grouped = scans.group_by(col.id) if is_moved else scans.group_by_key()
    grouped.window(tumbling("1d")).count(store).emit("final").to("out")
    return app


@pytest.mark.parametrize("is_moved", [False, True])
def test_first_pass_continues_after_each_restart(cluster, is_moved):
    load(cluster)
    for _ in range(12):
        with opened(program(cluster, is_moved, commit_records=3).program) as engine:
            while not engine.batches_sent and (step(engine, 0.0) or not engine.assignment):
                pass
    program(cluster, is_moved).run(stop_at_end=True)
    assert sorted(written(cluster, "out")) == EXPECTED and not warned()
    assert "first-pass:" not in stored_entries(cluster, "parcels")


def test_rebuild_accepts_the_same_records(cluster):
    load(cluster)
    (app := program(cluster)).run(stop_at_end=True)
    app.reset("n", publish=True)
    assert sorted(written(cluster, "out")) == EXPECTED and not warned()


def test_store_that_is_added_later_counts_all_existing_records(cluster):
    load(cluster)
    app = Streams(cluster, "parcels")
    app.stream("scans", key="str").group_by_key().count("total")
    app.run(stop_at_end=True)
    program(cluster).reset("n", publish=True)
    assert sorted(written(cluster, "out")) == EXPECTED and "late-records" not in warned()


@pytest.mark.exclusive("it opens a shared directory of its own")
def test_processes_share_the_first_pass(tmp_path):
    with streamlog.open(tmp_path, shared=True, sync="off") as cluster, open_guest(tmp_path) as guest:
        load(cluster)
        first, second = (program(each, commit_records=1, idle_timeout="10ms") for each in (cluster, guest))
        with first, second:
            until(lambda: "out" in cluster.topics and len(written(cluster, "out")) >= len(EXPECTED))
        assert sorted(written(cluster, "out")) == EXPECTED and not warned()
