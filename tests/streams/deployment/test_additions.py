"""A start computes the stores, aggregates and outputs that an edit has added or changed, or it refuses."""

import asyncio
import re
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
from streamlog import Streams, col, count, count_distinct, session, sum_, tumbling
from streamlog.errors import StreamProcessingError, TopologyChangedError
from streamlog.streams.deployment import changelog_swap, publishing, table_outputs
from streamlog.streams.deployment.manifest import OUTPUTS, write_recorded
from streamlog.streams.running.main_loop import opened
from tests.streams.scenes import HOUR, KEYS, START, expire, latest, send, warned, written
from tests.support.sharing import open_guest
from tests.support.waiting import until

ORDERS = [(key, {"city": "xy"[n % 2], "n": n + ord(key)}, START + n) for n in range(3) for key in KEYS]
LATER = [(key, {"city": "x", "n": 1}, START + 9) for key in KEYS]


@pytest.fixture(autouse=True)
def orders(cluster):
    send(cluster, "orders", ORDERS)
    send(cluster, "cities", [("x", {"size": 1}, 1), ("y", {"size": 2}, 1), ("a", {"size": 3}, 1)])


def version(cluster, *builds, **options):
    app = Streams(cluster, "shop", **options)
    for build in builds:
        build(app, app.stream("orders", key="str", value="json"))
    return app


def run(cluster, *builds, **options):
    (app := version(cluster, *builds, **options)).run(stop_at_end=True)
    return app


def follow(message, call, app):
    eval(re.search(rf"app\.{call}\([^)]*\)", message)[0], {"app": app})


def by_city(records):
    totals = Counter()
    for _, row, _ in records:
        totals[row["city"]] += row["n"]
    return dict(totals)


def copying(app, orders):
    orders.to("copy")


def counting(app, orders):
    orders.group_by_key().count("seen")


def summing(app, orders):
    orders.group_by(col.city).aggregate("sums", sum_(col.n)).to("sums")


# -- stores and aggregates -----------------------------------------------------------------------------------


@pytest.mark.parametrize("store", ["memory", "disk"])
@pytest.mark.parametrize("before", [copying, counting])
def test_a_new_store_is_computed_from_the_input(cluster, before, store, tmp_path_factory):
    # The files stay open until the cluster closes, and `tmp_path` may be deleted before that.
    options = {"store": store, "state_dir": tmp_path_factory.mktemp("state")}
    run(cluster, copying, *{before} - {copying}, **options)
    send(cluster, "orders", LATER)
    app = version(cluster, copying, *{before} - {copying}, summing, **options)
    assert app.plan().can_run and "the next start computes it" in str(app.plan())
    app.run(stop_at_end=True)
    assert app.store("sums") == latest(cluster, "sums") == by_city(ORDERS + LATER)
    assert len(written(cluster, "copy")) == len(ORDERS + LATER)
    assert not app.plan().findings and not warned()


GROUPS = {
    "keys": lambda app, orders: orders.group_by_key(),
    "fields": lambda app, orders: orders.filter(col.n > 98).group_by(col.city),
    "windows": lambda app, orders: orders.group_by(col.city).window(tumbling("1h")),
    "sessions": lambda app, orders: orders.group_by_key().window(session("1h")),
    "table": lambda app, orders: app.table("orders", key="str", value="json").group_by(col.city),
    "distinct": lambda app, orders: orders.distinct(col.n, within="1d").group_by(col.city),
}


@pytest.mark.parametrize("name", ["rows", None])
@pytest.mark.parametrize("groups", GROUPS)
def test_an_added_aggregate_equals_that_of_a_new_application(cluster, groups, name):
    def build(topic, **more):
        return lambda *given: (
            GROUPS[groups](*given).aggregate(*[name] * bool(name), n=count(), **more).to(topic)
        )

    run(cluster, build("out"))
    send(cluster, "orders", LATER[:2])
    more = {"total": sum_(col.n), "kinds": count_distinct(col.n)}
    run(cluster, build("out", **more))
    fresh = Streams(cluster, "fresh")
    build("expected", **more)(fresh, fresh.stream("orders", key="str", value="json"))
    fresh.run(stop_at_end=True)
    assert latest(cluster, "out") == latest(cluster, "expected") != {}


@pytest.mark.parametrize("recorded", ["outputs", "only the manifest"])
@pytest.mark.parametrize(
    "edited",
    [
        {"n": count(), "revenue": sum_(col.n)},
        {"total": sum_(col.n)},
        {"total": count(), "n": sum_(col.n)},
    ],
    ids=["renamed", "removed", "swapped"],
)
@pytest.mark.parametrize("groups", ["keys", "fields", "windows", "sessions", "table"])
def test_the_output_follows_renamed_and_removed_aggregates(cluster, groups, edited, recorded):
    def build(topic, named):
        return lambda *given: GROUPS[groups](*given).aggregate("rows", **named).to(topic)

    run(cluster, build("out", {"n": count(), "total": sum_(col.n)}))
    if recorded != "outputs":  # as before storage format 5
        write_recorded(cluster, "shop", {OUTPUTS: None})
    assert not run(cluster, build("out", edited)).plan().findings
    fresh = Streams(cluster, "fresh")
    build("expected", edited)(fresh, fresh.stream("orders", key="str", value="json"))
    fresh.run(stop_at_end=True)
    assert latest(cluster, "out") == latest(cluster, "expected") != {}


def functions(note):
    """Return the ways in which a function of the user can precede a store."""

    def table(app):
        return app.table("cities", key="str", value="json")

    return {
        "map": lambda app, orders: orders.map(note),
        "filter": lambda app, orders: orders.filter(note),
        "flat_map": lambda app, orders: orders.flat_map(lambda row: [note(row)]),
        "rekey": lambda app, orders: orders.rekey(lambda row: note(row)["city"]),
        "split": lambda app, orders: orders.split({"some": note})["some"],
        "distinct": lambda app, orders: orders.distinct(lambda row: note(row)["n"], within="1d"),
        "process": lambda app, orders: orders.process(
            lambda record, _: (record.key, note(record.value)), store="p"
        ),
        "join": lambda app, orders: orders.rekey(col.city).join(table(app), lambda row, _: note(row)),
        "global": lambda app, orders: orders.join(
            app.global_table("cities"), lambda row, _: note(row), key=col.city
        ),
        "timestamp": lambda app, _: app.stream("orders", value="json", timestamp=lambda row: note(row)["n"]),
        "reduce": lambda app, orders: orders.group_by_key().reduce(lambda a, b: note(b), "last").to_stream(),
        "argument": lambda app, orders: (
            orders.group_by_key().aggregate("inner", n=sum_(lambda row: note(row)["n"])).to_stream()
        ),
        "top": lambda app, orders: orders.group_by_key().top(1, lambda row: note(row)["n"]).to_stream(),
    }


@pytest.mark.parametrize("step", functions(None))
def test_a_start_never_repeats_a_function(cluster, step):
    calls = []
    steps = functions(lambda row: calls.append(row) or row)[step]
    run(cluster, lambda *given: steps(*given).to("copy"))
    assert calls
    calls.clear()
    with pytest.raises(TopologyChangedError, match="It is not computed at the start"):
        run(cluster, lambda *given: steps(*given).group_by_key().count("new"))
    assert not calls


@pytest.mark.parametrize("remedy", ["reset", "accept"])
@pytest.mark.parametrize("cause", ["function", "deleted"])
@pytest.mark.parametrize("addition", ["store", "aggregate", "aggregate of a generated name"])
def test_the_advice_of_a_refused_addition(cluster, addition, cause, remedy):
    def build(**aggregates):
        def steps(app, orders):
            orders = orders.map(dict) if cause == "function" else orders
            orders.group_by(col.city).aggregate(*["sums"] * ("name" not in addition), **aggregates).to("sums")

        return steps

    run(cluster, counting if addition == "store" else build(rows=count()))
    if cause == "deleted":
        expire(cluster, "orders", START + 1)
    send(cluster, "orders", LATER)
    app = version(cluster, build(rows=count(), n=sum_(col.n)))
    with pytest.raises(TopologyChangedError, match="lacks the records that were read before") as caught:
        app.run(stop_at_end=True)
    advice = str(caught.value)
    if cause == "deleted" and remedy == "reset":
        follow(advice, "accept", app)
        advice = str(app.plan())
        assert not app.plan().can_run, "accepting the loss must not make a rebuild automatic"
    follow(advice[advice.index("\n    To ") :].split("To keep the state:")[-1], remedy, app)
    app.run(stop_at_end=True)
    earlier = [] if remedy == "accept" else ORDERS[4:] if cause == "deleted" else ORDERS
    assert latest(cluster, "sums")["x"]["n"] == by_city(earlier + LATER)["x"]


def test_a_start_does_not_repeat_final_results(cluster):
    def build(**more):
        return lambda app, orders: (
            (orders.group_by_key().window(tumbling("1h", grace="0s")).aggregate("h", n=count(), **more))
            .emit("final")
            .to("out")
        )

    for hour, more in enumerate([{}, {"total": sum_(col.n)}], 1):
        send(cluster, "orders", [(key, {"n": 5}, START + hour * HOUR) for key in KEYS])
        run(cluster, build(**more))
    assert [row for _, row in written(cluster, "out") if "total" in row] == [{"n": 1, "total": 5}] * 4
    assert len(written(cluster, "out")) == 8


@pytest.mark.parametrize("target", [(changelog_swap, "_copy"), (table_outputs, "send_records")])
def test_an_interrupted_start_is_repeated(cluster, monkeypatch, target):
    def both(app, orders):
        summing(app, orders), orders.group_by_key().count("seen").to("seen")

    run(cluster, counting)
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(*target, lambda *_: 1 / 0)
        run(cluster, both)
    run(cluster, both)
    assert latest(cluster, "sums") == by_city(ORDERS) and latest(cluster, "seen") == dict.fromkeys(KEYS, 3)


@pytest.mark.parametrize("route", ["with", "async with"])
def test_a_background_run_computes_additions(cluster, route):
    def ready():
        return dict(app.store("sums").items()), latest(cluster, "sums")

    async def in_loop():
        async with app:
            return ready()

    run(cluster, counting)
    app = version(cluster, counting, summing)
    if route == "with":
        with app:
            found = ready()
    else:
        found = asyncio.run(in_loop())
    assert found == (by_city(ORDERS),) * 2


def test_additions_are_computed_through_the_kafka_protocol(cluster):
    pytest.importorskip("confluent_kafka")
    with cluster.listen() as listener, streamlog.connect(f"kafka://{listener.bootstrap_servers}") as remote:
        run(remote, counting)
        run(remote, summing, lambda app, orders: orders.group_by_key().count("seen").to("seen"))
    assert latest(cluster, "sums") == by_city(ORDERS) and latest(cluster, "seen") == dict.fromkeys(KEYS, 3)


PROGRAM = """
import streamlog
from streamlog import Streams, col, sum_
with streamlog.open("data", shared=True) as cluster:
    app = Streams(cluster, "shop")
    orders = app.stream("orders", key="str", value="json")
    orders.group_by_key().count("seen").to("seen")
    orders.group_by(col.city).aggregate("sums", sum_(col.n)).to("sums")
    app.run(stop_at_end=True)
"""


def test_processes_that_start_together_compute_an_addition_once(tmp_path):
    with streamlog.open(tmp_path / "data", shared=True) as cluster:
        send(cluster, "orders", ORDERS), run(cluster, counting)
        workers = [subprocess.Popen([sys.executable, "-c", PROGRAM], cwd=tmp_path) for _ in range(3)]
        assert [worker.wait() for worker in workers] == [0] * 3
        assert sorted(written(cluster, "sums")) == sorted(by_city(ORDERS).items())
        assert len(written(cluster, "seen")) == len(KEYS)


@pytest.mark.parametrize(
    "step", [(changelog_swap, "_copy"), (table_outputs, "send_records")], ids=["store", "output"]
)
@pytest.mark.parametrize("second", ["run", "reset"])
def test_a_process_that_starts_during_the_work_of_another_waits(tmp_path, monkeypatch, step, second):
    builds = summing, lambda app, orders: orders.group_by_key().count("seen").to("seen")
    with (
        streamlog.open(tmp_path, shared=True) as cluster,
        open_guest(tmp_path) as guest,
        ThreadPoolExecutor() as pool,
    ):
        send(cluster, "orders", ORDERS), run(cluster, counting)
        lock, original, others = cluster.consumer_group("shop-__rebuild-lock"), getattr(*step), []

        def overtaken(*arguments):
            if not others:
                others.append(
                    pool.submit(run, guest, *builds) if second == "run" else pool.submit(reset, guest)
                )
                until(lambda: others[0].done() or len(lock.members()) == 2)
            original(*arguments)

        def reset(cluster):
            version(cluster, *builds).reset("sums")

        if second == "reset" and step[0] is table_outputs:
            step = publishing, "send_records"
        monkeypatch.setattr(*step, overtaken)
        run(cluster, *builds) if second == "run" else reset(cluster)
        others[0].result()
        assert sorted(written(cluster, "sums")) == sorted(by_city(ORDERS).items())


# -- outputs -------------------------------------------------------------------------------------------------


def rows(app):
    return app.table("orders", key="str", value="json")


TABLES = {
    "copy": lambda app, orders: rows(app),
    "sum": lambda app, orders: orders.map(dict).group_by(col.city).aggregate("s", sum_(col.n)),
    "members": lambda app, orders: orders.group_by_key().aggregate("s", a=count_distinct(col.n), b=count()),
    "windows": lambda app, orders: orders.group_by_key().window(tumbling("1h")).count("s"),
    "sessions": lambda app, orders: orders.group_by_key().window(session("1h")).count("s"),
    "to_table": lambda app, orders: orders.rekey(col.city).to_table("s"),
    "join": lambda app, _: rows(app).outer_join(app.table("cities", key="str", value="json")),
    "foreign key": lambda app, _: rows(app).join(app.table("cities", key="str", value="json"), on=col.city),
    "top": lambda app, orders: orders.group_by_key().aggregate("s", sum_(col.n)).top(2),
    "top of groups": lambda app, orders: orders.group_by(col.city).top(2, col.n),
}


@pytest.mark.parametrize("history", ["added", "deleted", "recreated"])
@pytest.mark.parametrize("table", TABLES)
def test_a_new_output_gets_the_current_rows(cluster, table, history):
    def build(*topics):
        def steps(app, orders):
            result = TABLES[table](app, orders)
            for topic in topics:
                result.to(topic)

        return steps

    run(cluster, build("out", *["new"] * (history != "added")))
    if table not in ("copy", "join", "foreign key", "top"):
        expire(cluster, "orders")
    if history != "added":
        cluster.delete_topic("new")
    if history == "recreated":
        cluster.create_topic("new", 3)
    before = written(cluster, "out")
    for _ in range(2):
        run(cluster, build("out", "new"))
        assert sorted(written(cluster, "new")) == sorted(latest(cluster, "out").items()) != []
    assert written(cluster, "out") == before


def test_an_output_of_events_starts_with_the_next_records(cluster, caplog):
    run(cluster, counting), send(cluster, "orders", LATER)
    with caplog.at_level("INFO", "streamlog.streams"):
        run(cluster, counting, copying)
    assert len(written(cluster, "copy")) == len(LATER) and not warned()
    assert "creates its output 'copy', which starts with the next records" in caplog.text


def sums(orders):
    return orders.group_by_key().aggregate("s", sum_(col.n))


EDITS = {
    "filter": [lambda app, orders, n=n: sums(orders).filter(col > n) for n in (0, 300, 295)],
    "map": [
        lambda app, orders: sums(orders).map(lambda n: n + 1),
        lambda app, orders: sums(orders).map(lambda n: -n),
    ],
    "added to a copy": [
        lambda app, _: rows(app),
        lambda app, _: rows(app).filter(col.n > 100),
        lambda app, _: rows(app),
    ],
    "join": [
        lambda app, _, kind=kind: getattr(rows(app), kind)(app.table("cities", key="str", value="json"))
        for kind in ("outer_join", "join", "left_join")
    ],
}


@pytest.mark.parametrize("edit", EDITS)
def test_an_edit_after_the_last_store_corrects_the_output(cluster, edit):
    send(cluster, "out", [("foreign", 1)])
    for number, table in enumerate(EDITS[edit]):
        before, count_before = latest(cluster, "out"), len(written(cluster, "out"))
        run(cluster, lambda *given, table=table: table(*given).to("out"))
        fresh = Streams(cluster, f"fresh{number}")
        table(fresh, fresh.stream("orders", key="str", value="json")).to(f"expected{number}")
        fresh.run(stop_at_end=True)
        after = latest(cluster, "out")
        assert after == {"foreign": 1, **latest(cluster, f"expected{number}")}
        differing = [key for key in before | after if before.get(key) != after.get(key)]
        assert not number or len(written(cluster, "out")) - count_before == len(differing) > 0
    assert not warned()


def test_an_edited_output_waits_for_the_old_version_to_stop(cluster):
    old, new = ((lambda *given, table=table: table(*given).to("out")) for table in EDITS["filter"][:2])
    run(cluster, old)
    with opened(version(cluster, old).program) as engine:
        while not engine.owns_all_partitions:
            engine.step(0.01)
        assert "another version with different outputs is running" in str(version(cluster, new).plan())


@pytest.mark.parametrize("publish", [{}, {"publish": False}])
def test_a_rebuild_corrects_its_outputs_by_default(cluster, publish):
    run(cluster, summing)
    app = version(cluster, lambda app, orders: summing(app, orders.filter(col.city == "x")))
    app.reset("sums", **publish)
    app.run(stop_at_end=True)
    assert latest(cluster, "sums") == (by_city(ORDERS) if publish else {"x": by_city(ORDERS)["x"]})


def test_publishing_does_not_delete_the_windows_of_another_application(cluster):
    def hourly(key):
        return lambda app, orders: orders.group_by(key).window(tumbling("1h")).count("n").to("out")

    other = Streams(cluster, "other")
    hourly(col.n)(other, other.stream("orders", value="json")), other.run(stop_at_end=True)
    app = run(cluster, hourly(col.city))
    before = written(cluster, "out")
    with pytest.raises(TopologyChangedError, match="windows of application 'other'") as caught:
        app.reset("n")
    follow(str(caught.value), "reset", app)
    assert written(cluster, "out") == before


# -- resets and rebuilds -------------------------------------------------------------------------------------


@pytest.mark.parametrize("loss", ["read", "unread", "recreated", "table recreated"])
def test_a_reset_that_loses_results_needs_one_acceptance(cluster, loss):
    def build(app, orders):
        (rows(app) if "table" in loss else orders).group_by(col.city).aggregate("sums", sum_(col.n))

    app = run(cluster, build)
    if loss == "unread":
        send(cluster, "orders", ORDERS)
    cluster.delete_topic("orders") if "recreated" in loss else expire(cluster, "orders")
    send(cluster, "orders", LATER)
    before = dict(app.store("sums").items())
    with pytest.raises(TopologyChangedError, match="would lose results") as caught:
        app.reset()
    assert version(cluster, build).store("sums") == before
    follow(str(caught.value), "accept", app)
    app.reset()
    assert run(cluster, build).store("sums") == by_city(LATER)


def stopped_under_traffic(cluster, build):
    """Stop an application while records wait in a repartition topic, and others are unread."""
    with opened(version(cluster, build).program) as engine:
        while not engine.batches_sent:
            engine.step(0.01)
    committed = cluster.consumer_group("shop").offsets()
    assert committed and {tp.topic for tp, offset in committed.items() if offset} == {"orders"}
    send(cluster, "orders", LATER)


def shapes(edit):
    def after_distinct(app, orders):
        firsts = orders.distinct(col.n, within="1d", store="firsts")
        summing(app, edit(firsts)), firsts.to("events")

    def before_distinct(app, orders):
        firsts = edit(orders).distinct(col.n, within="1d", store="firsts")
        summing(app, firsts), firsts.to("events")

    def shared_repartition(app, orders):
        moved = orders.repartition(2)
        summing(app, edit(moved)), counting(app, moved), moved.to("events")

    def unnamed_distinct(app, orders):
        summing(app, edit(orders).distinct(col.n, within="1d"))

    def alone(app, orders):
        summing(app, edit(orders))

    return {
        build.__name__: build
        for build in (after_distinct, before_distinct, shared_repartition, unnamed_distinct, alone)
    }


@pytest.mark.parametrize("is_edited", [True, False])
@pytest.mark.parametrize("shape", shapes(None))
def test_a_rebuild_after_a_stop_under_traffic_loses_and_repeats_nothing(cluster, shape, is_edited):
    stopped_under_traffic(cluster, shapes(lambda orders: orders.filter(col.n > -1))[shape])
    build = shapes(lambda orders: orders.filter(col.n > (0 if is_edited else -1)))[shape]
    version(cluster, build).reset("sums")
    app = run(cluster, build)
    fresh = {row["n"]: (key, row, time) for key, row, time in reversed(ORDERS + LATER)}
    counted = list(fresh.values()) if "distinct" in shape else ORDERS + LATER
    assert sum(latest(cluster, "sums").values()) == sum(by_city(counted).values())
    assert shape in ("alone", "unnamed_distinct") or len(written(cluster, "events")) == len(counted)
    assert shape != "shared_repartition" or app.store("seen") == dict.fromkeys(KEYS, 4)


@pytest.mark.parametrize("name", ["sums", None])
def test_an_aggregate_can_be_added_after_a_stop_under_traffic(cluster, name):
    def build(**more):
        return lambda app, orders: (
            orders.group_by(col.city).aggregate(*[name] * bool(name), rows=count(), **more).to("out")
        )

    stopped_under_traffic(cluster, build())
    run(cluster, build(n=sum_(col.n)))
    assert {city: row["n"] for city, row in latest(cluster, "out").items()} == by_city(ORDERS + LATER)
    assert sum(row["rows"] for row in latest(cluster, "out").values()) == len(ORDERS + LATER)


def test_a_failure_is_in_the_flow_until_the_next_start(cluster):
    def error():
        return next(node.error for node in cluster.flow().nodes if node.name == "shop")

    with pytest.raises(StreamProcessingError):
        run(cluster, lambda app, orders: orders.map(lambda row: 1 / 0).to("copy"))
    assert re.search(r"record 0 of orders-\d failed .* ZeroDivisionError", error())
    run(cluster, copying)
    assert not error()
