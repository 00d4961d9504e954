"""Programs that would have no results, or wrong ones, get the right ones or a named warning."""

import json
import time
from collections.abc import MutableMapping

import pytest

from streamlog import Streams, col, max_by, min_by, pitfalls, sum_, tumbling
from streamlog.files.column_types import HEADER
from streamlog.testing import TopologyDriver

HOUR = 3_600_000


def warned():
    return [text.rpartition("[")[2][:-1] for text in pitfalls.take()]


def send(cluster, topic, rows, key=None, **options):
    if topic not in cluster.topics:
        cluster.create_topic(topic, partitions=2, retention_ms=-1)
    with cluster.producer(value_serializer="json") as producer:
        for row in rows:
            producer.send(topic, row, key=key and str(row[key]).encode(), **options)


def read(cluster, topic):
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        return [json.loads(record.value) for record in consumer]


def enriched(cluster, **options):
    app = Streams(cluster, "shop")
    orders = app.stream("orders", value="json", **options).rekey(col.customer)
    orders.join(app.table("customers", value="json")).to("enriched")
    app.run(stop_at_end=True)
    return len(read(cluster, "enriched"))


def test_imported_events_of_today_find_rows_that_were_loaded_before(cluster):
    send(cluster, "customers", [{"id": n} for n in range(4)], "id")
    start = int(time.time() * 1000) - HOUR
    send(cluster, "orders", [{"id": n, "customer": n % 4, "time": start + n} for n in range(20)], "id")
    assert (enriched(cluster, timestamp=col.time), warned()) == (20, [])


@pytest.mark.parametrize(
    ("size", "grace", "expected"),
    [("1m", "1d", ["results-held-back"]), ("1m", "5s", []), ("1d", "1h", [])],
)
def test_results_that_wait_for_a_long_grace_period_are_reported(cluster, size, grace, expected):
    send(cluster, "clicks", [{"user": "a", "time": n * 60_000} for n in range(5)], "user")
    app = Streams(cluster, "site")
    clicks = app.stream("clicks", value="json", timestamp=col.time)
    clicks.group_by(col.user).window(tumbling(size, grace=grace)).count().emit("final").to("counts")
    app.run(stop_at_end=True)
    assert warned() == expected


def test_change_by_augmented_assignment_is_written(cluster):
    def hide(value):
        value |= {"password": ""}

    send(cluster, "signups", [{"id": 1, "password": "x"}], "id")
    app = Streams(cluster, "shop")
    app.stream("signups", value="json").peek(hide).to("public")
    app.run(stop_at_end=True)
    assert read(cluster, "public") == [{"id": 1, "password": ""}]


@pytest.mark.parametrize("step", ["peek", "filter", "rekey"])
def test_change_in_place_is_written(cluster, step):
    send(cluster, "signups", [{"id": 1, "password": "x"}, {"id": 2}], "id")
    app = Streams(cluster, "shop")
    signups = app.stream("signups", value="json")
    getattr(signups, step)(lambda value: value.pop("password", "none")).repartition(2).to("public")
    signups.to("private")
    app.run(stop_at_end=True)
    assert sorted(read(cluster, "public"), key=str) == [{"id": 1}, {"id": 2}]
    assert {"id": 1, "password": "x"} in read(cluster, "private")


@pytest.mark.parametrize(
    ("build", "expected"),
    [
        (lambda rows: rows.filter(col.paid).map(col.units * 2), [6]),
        (
            lambda rows: rows.filter(lambda row: row["paid"] == "true").map(lambda row: [row["units"]]),
            [["3"]],
        ),
    ],
)
def test_csv_cells_are_typed_for_expressions_and_text_for_functions(cluster, build, expected):
    types = [(HEADER, b'{"paid": "boolean", "units": "integer"}')]
    send(cluster, "orders", [{"paid": "true", "units": "3"}, {"paid": "false", "units": "4"}], headers=types)
    app = Streams(cluster, "shop")
    build(app.stream("orders", value="json")).to("out")
    app.run(stop_at_end=True)
    assert (read(cluster, "out"), warned()) == (expected, [])


def test_timer_keeps_its_schedule_across_restarts():
    app, fired = Streams(":memory:", "site"), []
    app.stream("visits")
    app.every("1d")(lambda now_ms: fired.append(now_ms))
    with TopologyDriver(app, partitions={"visits": 2}) as driver:
        for _ in range(5):
            driver.advance("10h")
            driver.restart()
    assert len(fired) == 4 and fired[2] - fired[0] == 24 * HOUR


@pytest.mark.parametrize("price", [col.price, lambda trade: trade["price"]])
def test_min_by_and_max_by_give_the_open_and_close(cluster, price):
    for trades in ([(5, 20), (3, 10), (4, 10), (None, 1), (6, None)], [(8, 30), (9, 30), (7, 25)]):
        send(cluster, "trades", [{"coin": "a", "price": p, "time": t} for p, t in trades], "coin")
        app = Streams(cluster, "candles")
        by_coin = app.stream("trades", value="json").group_by(col.coin)
        by_coin.aggregate("candles", open=min_by(price, col.time), close=max_by(price, col.time))
        app.run(stop_at_end=True)
    assert app.store("candles")["a"] == {"open": 3, "close": 9}


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        (col.n - col.get("off", 0), [4, 5, 5]),
        (col.get("off", col.n * 2), [1, 10, 10]),
        (col.get("user").get("age", 7) + col.n, [8, 12, 12]),
        (col.get, [0, 0, 0]),
    ],
)
def test_optional_field_has_a_default(expression, expected):
    app = Streams(":memory:", "shop")
    app.stream("orders", value="json").map(expression).to("out")
    with TopologyDriver(app) as driver:
        for extra in ({"off": 1, "user": {"age": 3}}, {"off": None, "user": {}}, {}):
            driver.send("orders", {"n": 5, "get": 0} | extra)
        assert [value for _, value in driver.read("out")] == expected


def test_filter_excludes_records_that_lack_a_later_field(cluster):
    send(cluster, "events", [{"id": 1, "type": "opened"}, {"id": 1, "type": "paid", "cents": 5}], "id")
    app = Streams(cluster, "bank")
    paid = app.stream("events", key="str", value="json").filter(col.type == "paid")
    paid.group_by_key().aggregate("balance", sum_(col.cents))
    app.run(stop_at_end=True)
    assert app.store("balance")["1"] == 5


def test_state_is_a_mutable_mapping():
    def use(state):
        state.setdefault("seen", []).append(1)
        state.update({"a": 1}, b=2)
        results = [len(state), sorted(state.keys()), state.pop("a"), state.pop("a", None), len(dict(state))]
        if len(state["seen"]) == 2:
            state.clear()
        return [*results, bool(state), sorted(state.values(), key=str), isinstance(state, MutableMapping)]

    app, model = Streams(":memory:", "shop"), {}
    app.stream("in").process(lambda record, state: {"results": use(state)}, store="state").to("out")
    with TopologyDriver(app, partitions={"in": 2}) as driver:
        for _ in range(3):
            driver.send("in", b"", key="k")
            assert driver.read("out") == [("k", {"results": use(model)})]
