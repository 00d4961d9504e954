"""A record fails if compaction may have removed its row before the join read it, and only then."""

from contextlib import nullcontext, suppress
from decimal import Decimal
from uuid import UUID

import pytest

import streamlog
from streamlog import Streams, col, sum_
from streamlog.errors import SqlError, StreamProcessingError
from tests.streams.pricing import GONE, KEY_TYPES, Pickup, Price, Pricing
from tests.streams.scenes import START, send, warned, written
from tests.support.backend_kinds import cluster_of_kind

ROUTES = ["python", "derived", "repartitioned", "sql", "sql_nested"]


def edited(cluster, *arguments, **options):
    """Return topics in which the prices of hour 4 have replaced those of hour 0."""
    pricing = Pricing(cluster, *arguments, **options)
    pricing.price_all(0, 40)
    pricing.price_all(4, 50)
    cluster.clean()
    return pricing


@pytest.mark.parametrize(("hour", "price"), [(2, GONE), (4, 50)])
@pytest.mark.parametrize(
    ("route", "key"), [(route, key) for route in ROUTES for key in KEY_TYPES if key is UUID or "sql" in route]
)
def test_new_join(cluster, route, key, hour, price):
    pricing = edited(cluster, key, stream_partitions=3 if key is int and "sql" in route else 2)
    pricing.pickup(0, hour)
    assert pricing.run(route) == [price]


@pytest.mark.parametrize("route", ["python", "sql"])
def test_one_record_among_many(cluster, route):
    pricing = Pricing(cluster)
    pricing.price_all(0, 40)
    pricing.price(0, 4, 50)
    pricing.price(0, 5, 50)
    with cluster.producer() as producer:
        for number in range(24_000):
            farm = 0 if number == 23_456 else 1 + number % 7
            producer.send(pricing.pickups, Pickup(number), key=f"farm-{farm}", timestamp=pricing.time_ms(2))
    pricing.events = range(24_000)
    cluster.clean()
    assert pricing.run(route).count(GONE) == 1


@pytest.mark.parametrize("keeps_up", [False, True])
@pytest.mark.parametrize("route", ROUTES)
def test_compaction_that_does_not_wait(cluster, route, keeps_up):
    pricing = Pricing(cluster, min_compaction_lag_ms="7d")
    for hour in (0, 2, 4):
        pricing.price_all(hour, 40 + hour)
        pricing.pickup(0, hour + 1)
        if not hour or (keeps_up and hour == 2):
            pricing.run(route)
    pricing.prices.alter_config(min_compaction_lag_ms=0, max_compaction_lag_ms=1)
    cluster.clean()
    assert pricing.run(route) == [40, 42 if keeps_up else GONE, 44]


@pytest.mark.parametrize("kind", ["guest", "kafka"])
def test_gap_of_one_record_on_other_backends(tmp_path, kind):
    with streamlog.open(tmp_path) as owner:
        pricing = Pricing(owner)
        pricing.price(0, 0, 40)
        pricing.pickup(0, 2)
        pricing.price_all(4, 50)
        owner.clean()
    with cluster_of_kind(kind, tmp_path) as cluster:
        reopened = Pricing(cluster)
        reopened.events = pricing.events
        assert reopened.run("python") == [GONE]


def test_unedited_rows_of_a_repartitioned_table(cluster):
    pricing = Pricing(cluster, Decimal, hours_ago=100)
    pricing.price_all(0, 40)
    for farm in range(1, 8):
        pricing.pickup(farm, 1)
    for hour in (2, 3, 4):
        pricing.price(0, hour, 50)
    cluster.clean()
    assert pricing.run("sql") == [40] * 7
    assert not warned()


def test_rows_that_no_gap_could_have_held(cluster):
    pricing = Pricing(cluster)
    for farm in range(10, 18):
        pricing.price(farm, 1, 30)
    pricing.price_all(2, 40)
    pricing.price_all(4, 50)
    cluster.clean()
    pricing.pickup(10, 0)  # its row precedes the gap
    pricing.pickup(0, 0)  # it precedes the gap itself
    pricing.pickup(99, 3)  # a tombstone would still be there
    pricing.query("", pauses=False)
    pricing.pickup(20, 5)  # its row is written after the compaction
    pricing.price(20, 6, 60)
    assert GONE not in pricing.query("")


@pytest.fixture(params=["owner", "kafka"])
def any_cluster(request, tmp_path):
    with cluster_of_kind(request.param, tmp_path) as cluster:
        yield cluster


def test_transactions_leave_no_gap(any_cluster):
    pricing = Pricing(any_cluster, min_compaction_lag_ms="7d")
    with any_cluster.producer(transactional_id="prices") as producer:
        for hour in range(12):
            with suppress(LookupError), producer.transaction():
                time_ms = pricing.time_ms(hour)
                producer.send(pricing.prices, Price(40), key=f"farm-{hour}", timestamp=time_ms).result()
                if hour % 3 == 0:
                    raise LookupError
    pricing.pickup(11, 10)
    assert pricing.run("python") == [None]


@pytest.mark.parametrize("delete_retention_ms", [0, "1d"])
def test_deleted_row(cluster, delete_retention_ms):
    pricing = Pricing(cluster, delete_retention_ms=delete_retention_ms)
    pricing.price(9, 0, 40)
    pricing.pickup(9, 1)
    pricing.price(9, 2, None)
    pricing.price_all(3, 50)
    cluster.clean()
    cluster.clean()
    assert pricing.run("python") == [GONE]


@pytest.mark.parametrize("hour", [2, 5])
def test_table_with_computed_keys(cluster, hour):
    pricing = edited(cluster)
    pricing.pickup(0, hour)
    app = Streams(cluster, "paid")
    total = app.table(pricing.prices).group_by(lambda price: "all").aggregate("total", sum_(col.cents))
    app.stream(pricing.pickups).rekey(lambda pickup: "all").join(total).to("paid")
    with pytest.raises(StreamProcessingError, match="compaction") if hour == 2 else nullcontext():
        app.run(stop_at_end=True)


@pytest.mark.parametrize("stream_partitions", [2, 3])
@pytest.mark.parametrize("route", ROUTES)
def test_lookup_of_the_latest_row_needs_no_earlier_version(cluster, route, stream_partitions):
    pricing = edited(cluster, stream_partitions=stream_partitions if "sql" in route else 2)
    for farm in range(8):
        pricing.pickup(farm, 2)
    pricing.pickup(0, 5)
    assert pricing.run(route, versioned=False) == [50] * 9


@pytest.mark.parametrize("route", ["python", "sql"])
def test_lookup_of_the_latest_row_follows_a_complete_history(cluster, route):
    pricing = Pricing(cluster)
    for hour, cents in ((0, 40), (4, 50)):
        pricing.price_all(hour, cents)
        pricing.pickup(0, hour + 1)
    assert pricing.run(route, versioned=False) == [40, 50]


def test_lookup_of_the_latest_row_in_an_aggregate(cluster):
    pricing = edited(cluster)
    pricing.pickup(0, 2)
    app = Streams(cluster, "paid")
    prices = app.table(pricing.prices, versioned=False)
    total = prices.group_by(lambda price: "all").aggregate("total", sum_(col.cents))
    app.stream(pricing.pickups).rekey(lambda pickup: "all").join(total, lambda _, cents: cents).to("paid")
    app.run(stop_at_end=True)
    assert written(cluster, "paid") == [("all", 400)]


@pytest.mark.parametrize("is_repartitioned", [False, True])
def test_old_events_that_are_imported_after_the_last_edit(cluster, is_repartitioned):
    def run(**options):
        app = Streams(cluster, "paid")
        events = app.stream("imported", key="str", value="json", timestamp=col)
        prices = app.table(pricing.prices, **options)
        (events.repartition() if is_repartitioned else events).join(prices, lambda _, price: price.cents).to(
            "paid"
        )
        app.run(stop_at_end=True)

    pricing = edited(cluster)
    send(cluster, "imported", [("farm-0", START)])
    for _ in range(2):  # the second run no longer reads the gap
        with pytest.raises(
            StreamProcessingError, match=r"compaction.*min_compaction_lag_ms.*versioned=False"
        ):
            run()
    run(versioned=False)
    assert written(cluster, "paid") == [("farm-0", 50)]


@pytest.mark.parametrize("hour", [2, 5])
@pytest.mark.parametrize("history", ["compacted", "one batch", "kept up", "unedited"])
def test_new_lookup_in_a_view(cluster, history, hour):
    view = "CREATE TABLE IF NOT EXISTS listed AS SELECT key AS farm, cents FROM prices; SELECT * FROM listed"
    pricing = Pricing(cluster, min_compaction_lag_ms="7d" if history == "one batch" else 0)
    pricing.price_all(0, 40)
    if history == "kept up":
        cluster.sql(view)
        cluster.topic("listed").alter_config(min_compaction_lag_ms="7d")
    if history != "unedited":
        pricing.price_all(4, 50)
    pricing.pickup(0, hour)
    cluster.clean()
    cluster.sql(view)
    cluster.sql("""CREATE STREAM paid WITH (on_error='skip') AS
        SELECT v.cents FROM pickups p LEFT JOIN listed v ON p.key = v.farm""")
    rows = cluster.sql("SELECT cents FROM paid")
    is_gone = hour == 2 and history in ("compacted", "one batch")
    assert bool(rows.warnings) == is_gone
    assert [row.cents for row in rows] == ([] if is_gone else pricing.expected())


PAID = "CREATE STREAM paid {} AS SELECT p.id, r.cents FROM {} p JOIN prices {} r ON p.key = r.key"


@pytest.mark.parametrize(
    ("source", "options", "clause", "cents"),
    [
        ("pickups", "WITH (allow_loss=true)", "", []),
        ("copied", "", "FOR SYSTEM_TIME AS OF PROCTIME() AS", [50]),
    ],
)
def test_new_query_is_rejected_until_it_follows_the_advice(cluster, source, options, clause, cents):
    edited(cluster, stream_partitions=3).pickup(0, 2)
    cluster.sql("CREATE STREAM copied AS SELECT key, id FROM pickups; SELECT * FROM copied")
    topics = set(cluster.topics)
    with pytest.raises(SqlError, match=r"compaction.*PROCTIME\(\).*allow_loss=true"):
        cluster.sql(PAID.format("", source, ""))
    assert set(cluster.topics) == topics
    cluster.sql(PAID.format(options, source, clause))
    assert [row.cents for row in cluster.sql("SELECT cents FROM paid")] == cents


def test_new_query_is_accepted_if_only_other_keys_are_compacted(cluster):
    pricing = Pricing(cluster)
    pricing.price_all(0, 40)
    pricing.price(0, 4, 50)
    pricing.price(0, 5, 50)
    pricing.pickup(1, 2)
    cluster.clean()
    cluster.sql(PAID.format("", "pickups", ""))
    assert [row.cents for row in cluster.sql("SELECT cents FROM paid")] == [40]
