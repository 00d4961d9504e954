"""After a reset, a changed program has the state that it would have had if it had run from the start."""

from collections import Counter

import pytest
from msgspec.structs import replace

import streamlog
from streamlog.errors import ConfigError, IllegalStateError, TopologyChangedError
from streamlog.streams import Streams, col, count, session, sum_, tumbling
from streamlog.streams.running import reset
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.run_state import close_engine, open_engine
from streamlog.testing import read_records
from tests.streams import scenes, three_programs
from tests.streams.scenes import DAY, HOUR, START, expire, latest
from tests.support.waiting import until


@pytest.fixture(params=[1, 3])
def cluster(request):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", partitions=request.param)
        yield cluster


def send(cluster, numbers):
    with cluster.producer(value_serializer="json") as producer:
        for number in numbers:
            producer.send("in", {"page": number % 3, "ms": number}, key=b"%d" % (number % 5))


def pages(cluster, aggregate):
    app = Streams(cluster, "app")
    clicks = app.stream("in", key="str", value="json")
    clicks.group_by(col.page).aggregate("pages", aggregate).to("out")
    clicks.group_by_key().count("keys")
    return app


def ended_early(app):
    """Stop early, so that records remain in the repartition topics."""
    app.program.options = replace(app.program.options, commit_records=7)
    engine = open_engine(app.program)
    while engine.step(0.1) == 0:
        pass
    engine.step(0.0)
    close_engine(app.program)


def written(cluster, topic):
    return sum(partition.high_watermark for partition in cluster.topic(topic))


def test_store_is_recomputed_without_output(cluster):
    send(cluster, range(30))
    ended_early(pages(cluster, count()))
    app = pages(cluster, sum_(col.ms))
    with pytest.raises(TopologyChangedError, match=r"app.reset\('pages'\)"):
        app.run(stop_at_end=True)
    before = written(cluster, "out")
    app.reset("pages", publish=False)
    assert written(cluster, "out") == before
    send(cluster, range(30, 40))
    app.run(stop_at_end=True)
    sums = Counter()
    for number in range(40):
        sums[number % 3] += number
    assert dict(app.store("pages").items()) == sums
    assert dict(app.store("keys").items()) == {str(key): 8 for key in range(5)}
    assert not [topic for topic in cluster.topics if "reset" in topic]
    assert cluster.groups == ["app"]


def test_application_reset_starts_from_the_beginning(cluster):
    send(cluster, range(30))
    ended_early(pages(cluster, count()))
    app = pages(cluster, sum_(col.ms))
    app.reset()
    assert cluster.topics == ["in", "out"]
    app.run(stop_at_end=True)
    assert sum(value for _, value in app.store("pages").items()) == sum(range(30))
    assert dict(app.store("keys").items()) == {str(key): 6 for key in range(5)}


def test_interrupted_rebuild_leaves_the_old_store(cluster, monkeypatch):
    send(cluster, range(30))
    pages(cluster, count()).run(stop_at_end=True)
    app = pages(cluster, sum_(col.ms))

    def cut_off(*_):
        raise MemoryError

    with monkeypatch.context() as patched, pytest.raises(MemoryError):
        patched.setattr(Engine, "_work", cut_off)
        app.reset("pages")
    with pytest.raises(TopologyChangedError, match="computed by a different program"):
        app.run(stop_at_end=True)
    previous = pages(cluster, count())
    previous.run(stop_at_end=True)
    assert sum(value for _, value in previous.store("pages").items()) == 30
    app.reset("pages")
    app.run(stop_at_end=True)
    assert sum(value for _, value in app.store("pages").items()) == sum(range(30))


def test_invalid_reset_is_rejected(cluster):
    app = pages(cluster, count())
    with pytest.raises(ConfigError, match="its stores are: keys, pages"):
        app.reset("other")
    with app:
        until(lambda: cluster.consumer_group("app").members())
        for one in (app, pages(cluster, count())):
            with pytest.raises(IllegalStateError, match="is running"):
                one.reset()


def test_reset_does_not_skip_records_that_other_steps_need():
    def build(cluster, aggregate):
        app = Streams(cluster, "app")
        moved = app.stream("in", value="json").rekey(col.page).repartition(2)
        moved.group_by_key().aggregate("pages", aggregate)
        moved.to("out")
        return app

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", partitions=2)
        send(cluster, range(30))
        ended_early(build(cluster, count()))
        app = build(cluster, sum_(col.ms))
        app.reset("pages"), app.run(stop_at_end=True)
        assert len(read_records(cluster, "out")) == 30


@pytest.mark.parametrize("store", ["windows", "pairs", "words"])
def test_recomputed_store_equals_the_original(store):
    with streamlog.open(":memory:") as cluster:
        three_programs.make_topics(cluster)
        three_programs.fill(cluster, range(50))
        ended_early(three_programs.program(cluster))
        three_programs.program(cluster).reset(store)
        three_programs.fill(cluster, range(50, 80))
        three_programs.program(cluster).run(stop_at_end=True)
        assert three_programs.found(cluster) == three_programs.expected(range(80))


def test_store_that_depends_on_others_is_recomputed_with_them():
    def build(cluster, aggregate):
        app = Streams(cluster, "app")
        totals = app.stream("in", value="json").group_by(col.page).aggregate("totals", sum_(col.ms))
        totals.group_by(lambda total: total % 2).aggregate("by-parity", aggregate)
        return app

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", partitions=2)
        send(cluster, range(30))
        build(cluster, count()).run(stop_at_end=True)
        build(cluster, sum_(col)).reset("by-parity")
        send(cluster, range(30, 41))
        app = build(cluster, sum_(col))
        app.run(stop_at_end=True)
        totals = dict(app.store("totals").items())
        assert totals == {page: sum(range(page, 41, 3)) for page in range(3)}
        assert sum(value for _, value in app.store("by-parity").items()) == sum(totals.values())


def test_new_store_is_computed_from_all_processed_input(cluster):
    def build(*names):
        app = Streams(cluster, "app")
        clicks = app.stream("in", value="json").group_by(col.page)
        for name in names:
            clicks.count(name)
        return app

    send(cluster, range(30))
    build("old").run(stop_at_end=True)
    build("old", "new").reset("new")
    send(cluster, range(30, 33))
    app = build("old", "new")
    app.run(stop_at_end=True)
    assert dict(app.store("new").items()) == dict(app.store("old").items()) == {0: 11, 1: 11, 2: 11}


# -- the outputs of a full reset -----------------------------------------------------------------------------

SALES = [
    (key, {"n": n}, START + day * 3 * DAY)
    for day in range(3)
    for key, n in zip("ab", (5, 500 * day), strict=True)
]


def large(app, least):
    return app.stream("sales", key="str", value="json").filter(col.n >= least)


TABLES = {
    "sums": lambda app, least: large(app, least).group_by_key().aggregate("s", sum_(col.n)),
    "renamed": lambda app, least: large(app, least).group_by(col.n).count(f"s{least}"),
    "windows": lambda app, least: large(app, least).group_by_key().window(tumbling("1h")).count("s"),
    "evicted": lambda app, least: (
        large(app, least).group_by_key().window(tumbling("1h", keep="1d")).count("s")
    ),
    "final": lambda app, least: (
        large(app, least).group_by_key().window(tumbling("1h", grace="0s")).count("s").emit("final")
    ),
    "sessions": lambda app, least: large(app, least).group_by_key().window(session("1h")).count("s"),
    "to_table": lambda app, least: large(app, least).to_table("s"),
    "table": lambda app, least: app.table("sales", key="str", value="json").filter(col.n >= least),
}


def sales(cluster, table, least, name="shop", output="out"):
    app = Streams(cluster, name)
    TABLES[table](app, least).to(output)
    return app


@pytest.fixture
def shop():
    with streamlog.open(":memory:") as cluster:
        scenes.send(cluster, "sales", SALES)
        yield cluster


@pytest.mark.parametrize("table", TABLES)
def test_output_equals_the_table_after_a_reset_and_keeps_foreign_rows(shop, table):
    sales(shop, table, 0).run(stop_at_end=True)
    scenes.send(shop, "out", [("note", 1)])
    sales(shop, table, 100).reset()
    sales(shop, table, 100).run(stop_at_end=True)
    sales(shop, table, 100, "fresh", "expected").run(stop_at_end=True)
    assert latest(shop, "out") == latest(shop, "expected") | {"note": 1}


@pytest.mark.parametrize("table", ["sums", "windows", "table"])
@pytest.mark.parametrize("history", ["publish=False", "never run"])
def test_reset_that_leaves_the_output_alone(shop, table, history):
    sales(shop, table, 0).run(stop_at_end=True)
    before = scenes.written(shop, "out")
    sales(shop, table, 0, "other").reset() if history == "never run" else sales(shop, table, 0).reset(
        publish=False
    )
    assert scenes.written(shop, "out") == before


def test_reset_keeps_the_windows_of_another_application(shop):
    scenes.send(shop, "others", [("z", {"n": 1}, START)])
    other = Streams(shop, "other")
    other.stream("others", key="str", value="json").group_by_key().window(tumbling("1h")).count("s").to("out")
    other.run(stop_at_end=True), sales(shop, "windows", 0).run(stop_at_end=True)
    sales(shop, "windows", 100).reset()
    assert list(latest(shop, "out")) == [f"z@{START}"]


@pytest.mark.parametrize("loss", ["expired", "recreated"])
def test_reset_keeps_the_windows_whose_input_is_gone(shop, loss):
    sales(shop, "windows", 0).run(stop_at_end=True)
    if loss == "expired":
        expire(shop, "sales", START + HOUR)
    else:
        shop.delete_topic("sales"), scenes.send(shop, "sales", SALES[2:])
    app = sales(shop, "windows", 100)
    app.accept("sales"), app.reset(), app.run(stop_at_end=True)
    assert {f"a@{START}", f"b@{START}"} <= latest(shop, "out").keys()
    assert loss == "recreated" or f"a@{START + 6 * DAY}" not in latest(shop, "out")


@pytest.mark.parametrize("table", ["sums", "table"])
def test_interrupted_reset_does_not_leave_an_output_without_its_rows(shop, table, monkeypatch):
    sales(shop, table, 0).run(stop_at_end=True)
    before = latest(shop, "out")
    with monkeypatch.context() as patched, pytest.raises(ZeroDivisionError):
        patched.setattr(reset, "delete_recorded", lambda *_: 1 / 0)
        sales(shop, table, 0).reset()
    assert not latest(shop, "out")
    if not (app := sales(shop, table, 0)).plan().can_run:
        app.reset()
    app.run(stop_at_end=True)
    assert latest(shop, "out") == before
