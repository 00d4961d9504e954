"""A record without a key fails where a step needs one, and a computed None is a group of its own."""

import pytest

from streamlog import Streams, col, count, tumbling
from streamlog.errors import ConfigError, IllegalStateError, SqlError, StreamProcessingError
from streamlog.testing import TopologyDriver, read_records
from tests.streams.scenes import START, send, warned, written


def stream(app, topic="rows"):
    return app.stream(topic, key="str", value="json")


def table(app, topic="rows", kind="table"):
    return getattr(app, kind)(topic, key="str", value="json")


NEEDING_KEYS = {
    "count": lambda app: app.stream("rows").group_by_key().count().to("out"),
    "window": lambda app: stream(app).group_by_key().window(tumbling("1m")).count().to("out"),
    "mapped": lambda app: stream(app).map(col + 1).repartition().group_by_key().count().to("out"),
    "top": lambda app: stream(app).group_by_key().top(1).to("out"),
    "to_table": lambda app: stream(app).to_table().to("out"),
    "table": lambda app: table(app).to("out"),
    "lookup": lambda app: stream(app).join(table(app, "others")).to("out"),
    "left lookup": lambda app: stream(app).left_join(table(app, "others")).to("out"),
    "global lookup": lambda app: stream(app).join(table(app, "others", "global_table")).to("out"),
    "global table": lambda app: stream(app, "others").join(table(app, kind="global_table")).to("out"),
    "left side": lambda app: stream(app).join(stream(app, "others"), within="1m").to("out"),
    "right side": lambda app: stream(app, "others").join(stream(app), within="1m").to("out"),
}


@pytest.mark.parametrize("step", NEEDING_KEYS)
def test_record_without_a_key_fails_under_the_policy(cluster, step):
    def run(**options):
        NEEDING_KEYS[step](app := Streams(cluster, "shop", **options))
        app.run(stop_at_end=True)

    send(cluster, "others", [("a", 5, START)])
    send(cluster, "rows", [("a", 1, START + 1), (None, 7, START + 1)])
    with pytest.raises(StreamProcessingError, match="rekey"):
        run()
    failed = []
    run(on_error=lambda record, error: failed.append(record.key))
    assert (failed, len(read_records(cluster, "out")), warned()) == ([None], 1, {})


def test_filter_drops_records_without_keys(cluster):
    send(cluster, "rows", [("a", 1), (None, 7)])
    app = Streams(cluster, "shop")
    stream(app).filter(lambda key, _: key is not None, with_key=True).group_by_key().count("n")
    app.run(stop_at_end=True)
    assert dict(app.store("n")) == {"a": 1}


@pytest.mark.parametrize("kind", ["table", "global_table"])
def test_table_in_which_no_record_has_a_key_is_refused(cluster, kind):
    send(cluster, "rows", [(None, 1), (None, 2)]), send(cluster, "others", [])
    app = Streams(cluster, "shop", on_error="skip")
    stream(app, "others").join(table(app, kind=kind)).to("out")
    with pytest.raises(ConfigError, match="none of its records has a key"):
        app.run(stop_at_end=True)
    app = Streams(cluster, "fixed")
    stream(app).rekey(col).to_table("rows")
    app.run(stop_at_end=True)
    assert dict(app.store("rows")) == {1: 1, 2: 2}


@pytest.mark.parametrize("dialect", [False, True])
def test_sql_table_with_a_record_without_a_key(cluster, dialect):
    create = (
        "CREATE TABLE rows (id STRING PRIMARY KEY, n INT)"
        + " WITH (kafka_topic='rows', value_format='JSON')" * dialect
    )
    send(cluster, "rows", [(None, {"n": 7})]), send(cluster, "failed", [])
    if not dialect:
        with pytest.raises(SqlError, match="no record of rows has a key"):
            cluster.sql(create)
    send(cluster, "rows", [("a", {"n": 1})])
    cluster.sql(f"{create}; CREATE TABLE copy WITH (dead_letters='failed') AS SELECT id, n FROM rows")
    rows = cluster.sql("SELECT n FROM copy")
    assert ([row.n for row in rows], len(read_records(cluster, "failed"))) == ([1], 0 if dialect else 1)
    if dialect:
        assert [row.n for row in cluster.sql("SELECT n FROM rows")] == [1]
    else:
        with pytest.raises(SqlError, match="without a key"):
            list(cluster.sql("SELECT n FROM rows"))


def test_push_query_gives_a_null_key_no_match(cluster):
    send(cluster, "others", [("a", {"m": 5}, START)])
    send(cluster, "rows", [(None, {"n": 7}, START + 1), ("a", {"n": 1}, START + 2)])
    cluster.sql(
        "CREATE STREAM rows (id STRING KEY, n INT); CREATE TABLE others (id STRING PRIMARY KEY, m INT)"
    )
    query = "SELECT n, m FROM rows r LEFT JOIN others o ON r.id = o.id EMIT CHANGES LIMIT 2"
    assert set(map(tuple, cluster.sql(query))) == {(7, None), (1, 5)}


GROUPS = {
    "expression": lambda app: stream(app).group_by(col.get("shop")),
    "function": lambda app: stream(app).group_by(lambda sale: sale["shop"] or None),
    "typed": lambda app: stream(app).group_by(col.shop, format=str),
    "rekey": lambda app: stream(app).rekey(col.shop).group_by_key(),
    "table": lambda app: table(app).group_by(col.shop),
}


@pytest.mark.parametrize("store", ["memory", "disk"])
@pytest.mark.parametrize("group", GROUPS)
def test_none_is_a_group(cluster, group, store):
    for run in (1, 2):
        shops = ["null", None, "", None] if group != "function" else ["null", None, None]
        send(cluster, "rows", [(f"{run} {n}", {"shop": shop}) for n, shop in enumerate(shops)])
        app = Streams(cluster, "shop", store=store)
        counts = GROUPS[group](app).aggregate("n", count())
        counts.to_stream().filter(lambda key, _: key is None, with_key=True).rekey(lambda _: "none").to("out")
        app.run(stop_at_end=True)
        assert dict(app.store("n")) == {shop: run * shops.count(shop) for shop in shops}
        assert written(cluster, "out")[-1] == ("none", 2 * run)
    assert not warned()


@pytest.mark.parametrize("group", GROUPS)
def test_driver_reads_the_group_of_none(cluster, group):
    app = Streams(cluster, "shop")
    GROUPS[group](app).count().to("out")
    with TopologyDriver(app) as driver:
        driver.send("rows", {"shop": None}, key="a")
        assert driver.read("out") == [(None, 1)]


def test_computed_none_matches_no_row(cluster):
    send(cluster, "rows", [(None, {"shop": None}), (None, {"shop": "a"})])
    send(cluster, "others", [("a", 5, START)])
    app = Streams(cluster, "shop")
    stream(app).rekey(col.shop).left_join(table(app, "others"), lambda _, row: [row]).to("out")
    app.run(stop_at_end=True)
    assert dict(written(cluster, "out")) == {None: [None], "a": [5]}


@pytest.mark.parametrize("is_rekeyed", [False, True])
def test_lookup_of_a_key_that_several_partitions_hold(cluster, is_rekeyed):
    def add(record, state):
        state["all"] = state.get("all", 0) + 1

    send(cluster, "rows", [(key, 1) for key in "abde"])
    app = Streams(cluster, "shop")
    (stream(app).rekey(lambda _: "all") if is_rekeyed else stream(app)).process(add, store="n")
    app.run(stop_at_end=True)
    store = app.store("n")
    assert "all" in store and list(store.items()) == ([("all", 4)] if is_rekeyed else [("all", 2)] * 2)
    if not is_rekeyed:
        with pytest.raises(IllegalStateError, match="rekey"):
            store.get("all")
