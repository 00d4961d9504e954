"""With default options, a record gets the row of its time, or fails."""

from random import Random

import pytest

import streamlog
from streamlog import Streams, col
from streamlog.streams.deletion import delete_application
from streamlog.streams.tasks.checkpoint import LEAST_RECORDS
from streamlog.testing import MovingClock, read_records
from tests.streams.pricing import GONE, Price, Pricing
from tests.streams.scenes import DAY, HOUR, START, send, warned, written

ROUTES = ["python", "derived", "repartitioned", "disk", "sql", "sql_nested"]


def changed(cluster, route, versioned=None, **options):
    """Return topics in which a join has seen the prices of hours 0, 4 and 8, and farm 1 closed at hour 4."""
    pricing = Pricing(cluster, **options)
    for hour in (0, 4, 8):
        pricing.price_all(hour, 40 + hour)
        if hour == 4:
            pricing.price(1, 4, None)
        pricing.run(route, versioned)
    return pricing


@pytest.mark.parametrize("versioned", [None, True])
@pytest.mark.parametrize("route", ROUTES)
def test_delayed_records_after_compaction_and_restarts(cluster, route, versioned):
    pricing = Pricing(cluster)
    random = Random(route)
    pricing.price_all(0, 1)
    pricing.run(route, versioned)
    for hour in (1, 6, 11):
        for farm in random.sample(range(8), 6):  # the partitions are not in time order
            for offset in sorted(random.sample(range(5), 2)):
                pricing.price(farm, hour + offset, random.choice([None, *range(2, 9)]))
        for _ in range(20):
            pricing.pickup(random.randrange(9), random.randrange(hour + 5))
        cluster.clean()
        assert pricing.run(route, versioned) == pricing.expected()
    assert not warned()


@pytest.mark.parametrize("route", ["python", "derived", "sql", "ksqldb"])
def test_latest_row_on_request(cluster, route):
    pricing = Pricing(cluster)
    run = (lambda: pricing.query("", "ksqldb")) if route == "ksqldb" else lambda: pricing.run(route, False)
    pricing.price_all(0, 40)
    pricing.price_all(4, 50)
    run()
    cluster.clean()
    pricing.pickup(0, 2)
    assert run() == [50]
    assert not [topic for topic in cluster.topics if "versions" in topic]


@pytest.mark.parametrize("lag", [0, "30d"])
@pytest.mark.parametrize("route", ["python", "derived", "sql"])
def test_version_that_is_older_than_a_day(cluster, route, lag):
    pricing = changed(cluster, route, hours_ago=100, min_compaction_lag_ms=lag)
    for hour in (40, 80, 81):
        pricing.price(7, hour, hour)
        pricing.pickup(7, hour)
        pricing.run(route)
        pricing.pickup(7, hour)
        pricing.price(6, hour, hour)
    for hour in (82, 83):  # a run expires what its earlier batches have passed
        for farm in range(2, 7):
            pricing.price(farm, hour, hour)
        pricing.run(route)
    cluster.clean()
    count = len(pricing.events)
    for farm, hour in (0, 2), (1, 2), (0, 9), (7, 79), (30, 60):
        pricing.pickup(farm, hour)
    assert pricing.run(route)[count:] == ([40, 40] if lag else [GONE, GONE]) + [48, 40, None]


@pytest.mark.parametrize("route", ["python", "sql"])
def test_versions_last_while_the_application_is_stopped(route):
    clock = MovingClock()
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        pricing = changed(cluster, route)
        pricing.pickup(0, 7)
        clock.advance("5d")
        pricing.price_all(100, 90)
        cluster.clean()
        assert pricing.run(route) == [44]


@pytest.mark.parametrize("is_compacted", [False, True])
def test_join_that_kept_no_versions_so_far(cluster, is_compacted):
    pricing = changed(cluster, "python", versioned=False)
    if is_compacted:
        cluster.clean()
    pricing.pickup(0, 2), pricing.pickup(0, 9)
    assert pricing.run("python") == [GONE if is_compacted else 40, 48]


def test_checkpoint_without_the_times_of_rows(cluster):
    def run(**options):
        app = Streams(cluster, "paid")
        prices = app.stream("prices", key="str", value="json").map(col + 0).to_table("rows")
        sales = app.stream("sales", key="str", value="json")
        (sales.join(prices) if options else sales).to("paid")
        app.run(stop_at_end=True)

    rows = [(str(number), 1, START) for number in range(3 * LEAST_RECORDS)]
    send(cluster, "prices", [*rows, *((key, 1, START + HOUR) for key in "abde")])
    send(cluster, "sales", [])
    run()
    send(cluster, "sales", [("7", 2, START + 1)])
    run(joins=True)
    assert written(cluster, "paid") == [("7", [2, 1])]


def test_vacuum_erases_replaced_rows(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        pricing = Pricing(cluster)
        pricing.price(0, 0, 987654321), pricing.price(1, 0, 40)
        pricing.run("python")
        pricing.price(0, 4, None)
        pricing.run("python")
    streamlog.vacuum(tmp_path)
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and b"987654321" in path.read_bytes()]
    with streamlog.open(tmp_path) as cluster:
        reopened = Pricing(cluster)
        reopened.start_ms = pricing.start_ms
        reopened.pickup(0, 2), reopened.pickup(0, 5), reopened.pickup(1, 2)
        assert reopened.run("python") == [GONE, None, 40]


def test_expired_rows_leave_the_topic(cluster):
    pricing = Pricing(cluster, hours_ago=300)
    for day in range(12):
        pricing.price_all(24 * day, 7000 + day)
        pricing.run("python")
    kept = b"".join(record.value for record in read_records(cluster, "paid-versions.prices-changelog"))
    assert b"7010" in kept and b"7005" not in kept


def test_deletion_of_the_application_removes_the_versions(cluster):
    changed(cluster, "python")
    delete_application(cluster, "paid")
    assert sorted(cluster.topics) == ["paid", "pickups", "prices"]


@pytest.mark.parametrize("versioned", [None, True])
@pytest.mark.parametrize("route", ["python", "sql"])
def test_backdated_row_applies_until_the_next_version(cluster, route, versioned):
    pricing = changed(cluster, route, versioned, hours_ago=200)
    pricing.price(0, 2, 42)
    for hour in (1, 3, 5, 9):
        pricing.pickup(0, hour)
    assert pricing.run(route, versioned) == [40, 42, 44, 48]
    for hour in (50, 100, 150, 190):
        pricing.price(5, hour, hour)
        pricing.pickup(0, hour)
        cluster.clean()
        assert pricing.run(route, versioned)[-1] == 48


def test_backdated_deletion_is_final(cluster):
    pricing = changed(cluster, "python")
    pricing.price(0, 6, None)
    for hour in (5, 7, 9):
        pricing.pickup(0, hour)
    assert pricing.run("python") == [44, None, None]


@pytest.mark.parametrize("route", ["python", "sql"])
def test_history_that_is_sorted_by_key_and_larger_than_a_batch(cluster, route):
    pricing = Pricing(cluster, min_compaction_lag_ms="7d")
    with cluster.producer() as producer:
        for farm in range(4):
            for step in range(15_000):
                producer.send(
                    pricing.prices, Price(step), key=f"farm-{farm}", timestamp=pricing.start_ms + step * 3600
                )
    for farm in range(4):
        pricing.pickup(farm, 1)
    assert pricing.run(route, versioned=True) == [1000] * 4


STREAMS = {
    "direct": lambda orders: orders,
    "rekeyed": lambda orders: orders.rekey(col.customer),
    "rekeyed twice": lambda orders: orders.rekey(col.placed).repartition().rekey(col.customer),
}
TABLES = {
    "table": lambda app: app.table("customers", key="str", value="json"),
    "rekeyed": lambda app: app.stream("customers", value="json").rekey(col.id).to_table(),
    "aggregate": lambda app: (
        app.stream("customers", key="str", value="json").group_by_key().reduce(lambda _, new: new)
    ),
}


@pytest.mark.parametrize("age_ms", [1, 30_000, HOUR, 400 * DAY])
@pytest.mark.parametrize("is_live", [False, True])
@pytest.mark.parametrize(("stream", "table"), [*zip(STREAMS, TABLES, strict=True), ("rekeyed", "table")])
def test_event_before_its_first_row_sees_the_key_as_of_its_writing(cluster, stream, table, is_live, age_ms):
    def run():
        app = Streams(cluster, "shop")
        orders = STREAMS[stream](app.stream("orders", key="str", value="json", timestamp=col.placed))
        orders.left_join(TABLES[table](app), lambda _, customer: [customer and customer["city"]]).to("out")
        app.run(stop_at_end=True)

    def customer(key, city, time_ms):
        send(cluster, "customers", [(key, {"id": key, "city": city}, time_ms)])
        if is_live:
            run()

    send(cluster, "orders", [])
    customer("old", "Rome", START - 500 * DAY)
    customer("a", "Oslo", START), customer("d", "Bern", START), customer("d", "Genf", START + 1)
    customer("old", "Pisa", START + 1)
    for key in ("a", "b", "d", "old"):
        send(cluster, "orders", [(key, {"customer": key, "placed": START - age_ms}, START + 2)])
    customer("a", "Bodø", START + 3), customer("b", "Linz", START + 3)
    run()
    assert {key: city for key, (city,) in written(cluster, "out")} == {
        "a": "Oslo",
        "b": None,
        "d": "Genf",
        "old": "Rome",
    }
    assert not any(record.headers for record in read_records(cluster, "out"))


@pytest.mark.parametrize("table", ["table", "aggregate"])
def test_records_that_return_to_their_task(cluster, table):
    send(cluster, "customers", [("a", "Oslo", START), ("d", "Bern", START), ("d", "Genf", START + 2)])
    send(cluster, "orders", [("a", "d", START + 1)])
    app = Streams(cluster, "shop")
    customers = TABLES[table](app)
    orders = app.stream("orders", key="str", value="json").join(customers, lambda friend, _: friend)
    orders.rekey(col).join(customers, lambda _, city: [city]).to("out")
    app.run(stop_at_end=True)
    assert written(cluster, "out") == [("d", ["Bern"])]
