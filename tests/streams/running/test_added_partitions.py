"""An application keeps its state when an input gains partitions."""

import pytest

import streamlog
from streamlog import Streams, session, sum_, tumbling
from streamlog.streams.running.main_loop import opened, step
from tests.streams.scenes import HOUR, START, expire, latest, send, warned, written
from tests.support.sharing import open_guest
from tests.support.waiting import until

DRIVERS = [f"driver-{number}" for number in range(12)]


def each(value, time=START):
    return [(driver, value, time) for driver in DRIVERS]


def taxi(cluster):
    app = Streams(cluster, "taxi")
    fares = app.stream("fares", key="str", value="json").group_by_key()
    fares.aggregate("earned", sum_()).to("earned")
    return app, fares


@pytest.mark.parametrize(("before", "partitioner"), [(1, "crc32"), (2, "crc32"), (2, "murmur2")])
def test_totals_and_final_windows_continue_without_their_input(cluster, before, partitioner):
    for number, count in enumerate((before, 3, 5)):
        if number:
            # These are still unread when the partitions are added.
            send(cluster, "fares", each(1, START + (number - 1) * HOUR), partitioner=partitioner)
            cluster.topic("fares").add_partitions(count)
        send(cluster, "fares", each(10, START + number * HOUR), count, partitioner=partitioner)
        app, fares = taxi(cluster)
        fares.window(tumbling("1h", grace="0s")).aggregate("hours", sum_()).emit("final").to("hours")
        fares.window(session("1m")).aggregate("shifts", sum_()).emit("final").to("shifts")
        topics = set(cluster.topics)
        assert app.plan().can_run and set(cluster.topics) == topics
        app.run(stop_at_end=True)
        expire(cluster, "fares")
    assert (
        sorted(app.store("earned").items())
        == sorted(latest(cluster, "earned").items())
        == [(key, 32) for key in sorted(DRIVERS)]
    )
    for topic in ("hours", "shifts"):
        assert [total for _, total in written(cluster, topic)] == [11] * 24
    assert not warned()


def test_windows_that_were_closed_when_idle_are_not_emitted_again(cluster):
    send(cluster, "fares", each(1))
    app, fares = taxi(cluster)
    fares.window(tumbling("1h")).count("hours").emit("final", idle="1h").to("hours")
    app.run(stop_at_end=True)
    with opened(app.program) as engine:
        engine.wall_ms = lambda: engine.clock.wall_ms() + 2 * HOUR
        until(lambda: not step(engine, 0.0) and written(cluster, "hours"))
    cluster.topic("fares").add_partitions(3)
    send(cluster, "fares", each(1, START + 2 * HOUR))
    app.run(stop_at_end=True)
    assert len(written(cluster, "hours")) == len(DRIVERS)


def test_table_that_had_no_changelog_keeps_its_rows(cluster):
    send(cluster, "fares", each(1))
    send(cluster, "cars", each("old"))
    app, _ = taxi(cluster)
    app.table("cars", key="str", value="json")
    app.run(stop_at_end=True)
    cluster.topic("cars").add_partitions(3)
    send(cluster, "cars", each("new")[:6])
    app.run(stop_at_end=True)
    assert [app.store("cars")[key] for key in DRIVERS] == ["new"] * 6 + ["old"] * 6
    assert len(app.store("cars")) == len(DRIVERS)


@pytest.mark.parametrize("grown", [["fares"], ["cars"], ["fares", "cars"]])
def test_running_query_with_a_join_continues(cluster, grown):
    send(cluster, "cars", each({"rate": 2}))
    send(cluster, "fares", each({"km": 1}))
    cluster.sql("""
        CREATE TABLE cars (id STRING PRIMARY KEY, rate INT); CREATE STREAM fares (id STRING KEY, km INT);
        CREATE TABLE earned AS SELECT f.id, SUM(km * rate) AS n FROM fares f JOIN cars c ON f.id = c.id GROUP BY f.id;
        SELECT * FROM earned
    """)
    for topic in grown:
        cluster.topic(topic).add_partitions(3)
    for total in (4, 6):
        send(cluster, "fares", each({"km": 1}))
        assert dict(map(tuple, cluster.sql("SELECT * FROM earned"))) == dict.fromkeys(DRIVERS, total)
        cluster.sql("PAUSE earned; RESUME earned")


@pytest.mark.exclusive("it opens a shared directory of its own")
def test_two_running_workers_continue(tmp_path):
    with streamlog.open(tmp_path, shared=True, sync="off") as cluster, open_guest(tmp_path) as guest:
        send(cluster, "fares", each(1))
        with taxi(cluster)[0], taxi(guest)[0]:
            until(lambda: latest(cluster, "earned") == dict.fromkeys(DRIVERS, 1))
            cluster.topic("fares").add_partitions(4)
            send(cluster, "fares", each(1))
            until(lambda: latest(cluster, "earned") == dict.fromkeys(DRIVERS, 2))
