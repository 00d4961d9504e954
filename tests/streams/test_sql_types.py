"""An application that reads JSON gets the types of the decimals and durations that SQL has written as strings."""

from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal

import pytest

import streamlog
from streamlog import Streams, col, connectors, last, max_, max_by, min_, sum_
from streamlog.testing import wait_until
from tests.promises.archives import archives, extract, open_after

LOW, HIGH = Decimal("9.50"), Decimal("10.25")
SALES = "CREATE STREAM sales (k STRING, t DECIMAL(6, 2)) WITH (partitions=2)"
DECIMALS = {
    "declared stream": "CREATE STREAM v (k STRING, t DECIMAL(6, 2)) WITH (partitions=2); "
    "INSERT INTO v SELECT k, t FROM sales",
    "declared table": "CREATE TABLE v (k STRING PRIMARY KEY, t DECIMAL(6, 2)) WITH (partitions=2); "
    "INSERT INTO v VALUES ('a', 9.5), ('b', 10.25)",
    "stream": "CREATE STREAM v AS SELECT k, t FROM sales",
    "table": "CREATE TABLE v AS SELECT k, SUM(t) AS t FROM sales GROUP BY k",
    "average": "CREATE TABLE v AS SELECT k, AVG(t) AS t FROM sales GROUP BY k",
    "nested": "CREATE TABLE v AS SELECT k, MAX(t) AS t FROM (SELECT k, SUM(t) AS t FROM sales GROUP BY k) GROUP BY k",
    "other name": "CREATE STREAM w WITH (kafka_topic='v') AS SELECT k, t FROM sales",
}


@dataclass
class Call:
    k: str
    t: timedelta


@dataclass
class Version:
    t: str


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def run(cluster, build):
    app = Streams(cluster, "report")
    build(app)
    app.run(stop_at_end=True)
    return app


def results(cluster, method="stream"):
    def build(app):
        groups = getattr(app, method)("v", value="json").group_by(lambda _: "all")
        groups.aggregate("extremes", low=min_(col.t), high=max_(col.t))
        groups.top(1, by=col.t, store="best").to_stream().peek(best.append)

    best = []
    return run(cluster, build).store("extremes")["all"], best[-1][0]["t"]


@pytest.mark.parametrize("statement", DECIMALS)
def test_decimal_column_is_ordered_by_value(cluster, statement):
    cluster.sql(f"{SALES}; INSERT INTO sales VALUES ('a', 9.5), ('b', 10.25); {DECIMALS[statement]}")
    cluster.sql(f"SELECT * FROM {'w' if statement == 'other name' else 'v'}")
    method = "table" if "TABLE" in DECIMALS[statement] else "stream"
    assert results(cluster, method) == ({"low": LOW, "high": HIGH}, "10.25")


@pytest.mark.parametrize(
    "query", ["STREAM v AS SELECT * FROM calls", "TABLE v AS SELECT k, MAX(t) AS t FROM calls GROUP BY k"]
)
def test_duration_column_is_ordered_by_value(cluster, query):
    calls = cluster.declare_topic("calls", key=str, value=Call, partitions=2)
    low, high = timedelta(seconds=9), timedelta(seconds=10)
    for key, length in ("a", low), ("b", high):
        calls.write(Call(key, length), key=key)
    cluster.sql(f"CREATE {query}; SELECT * FROM v")
    assert results(cluster) == ({"low": low, "high": high}, "PT10S")


def test_expressions_get_the_type_and_functions_get_the_string(cluster):
    cluster.sql(f"{SALES}; INSERT INTO sales VALUES ('a', 9.5), ('b', 10.25)")
    seen = []

    def build(app):
        sales = app.stream("sales", value="json")
        sales.filter(col.t > 10).peek(seen.append).map(col.t * 2).peek(seen.append)
        sales.filter(col.t == "9.50").group_by(col.t).aggregate("strings", last(col.t))
        sales.group_by(lambda _: "all").aggregate("matches", sum_(col.t == "9.50"))

    app = run(cluster, build)
    assert dict(app.store("strings").items()) == {"9.50": "9.50"} and app.store("matches")["all"] == 1
    assert seen == [{"k": "b", "t": "10.25"}, Decimal("20.50")]


@pytest.mark.parametrize("declaration", ["STREAM v (t STRING)", "SOURCE STREAM v (t DECIMAL(6, 2))", "class"])
def test_other_strings_remain_text(cluster, declaration):
    is_class = declaration == "class"
    topic = cluster.declare_topic("v", key=str, value=Version if is_class else "json", partitions=2)
    for text in "9.50", "10.25":
        topic.write(Version(text), key=text)
    cluster.sql("CREATE STREAM v (t DECIMAL(6, 2))" if is_class else f"CREATE {declaration}")
    assert results(cluster) == ({"low": "10.25", "high": "9.50"}, "9.50")


@pytest.mark.parametrize("archive", archives("queries"), ids=lambda path: path.parent.name)
def test_query_of_an_earlier_release_has_types(archive, tmp_path, monkeypatch):
    def build(app):
        app.table("revenue", value="json").group_by(lambda _: "all").aggregate("highest", max_(col.total))

    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1) as cluster:
        [(expected,)] = cluster.sql("SELECT MAX(total) FROM revenue")
        assert run(cluster, build).store("highest")["all"] == expected


def write(cluster, **totals):
    with cluster.producer(value_serializer="json") as producer:
        for key, total in totals.items():
            producer.send("v", total and {"k": key, "t": total}, key=key.encode(), timestamp=1_000)


def declare(cluster, type="DECIMAL(6, 2)"):
    """Make the type known after a run without it, whose state is like that of an earlier release."""
    cluster.sql(f"CREATE STREAM v (k STRING, t {type})")


@pytest.mark.parametrize("window", [None, "tumbling", "session", "sliding"])
@pytest.mark.parametrize("new", ["10.25", "3.00"])
@pytest.mark.parametrize("type", ["DECIMAL(6, 2)", "DOUBLE"])
def test_stream_continues_with_stored_strings(cluster, window, new, type):
    def build(app):
        groups = app.stream("v", value="json").group_by(lambda _: "all")
        groups = groups.window(getattr(streamlog, window)("1h")) if window else groups
        extremes = groups.aggregate("extremes", high=max_(col.t), k=max_by(col.k, col.t))
        extremes.to_stream().peek(lambda row: seen.update(row))
        if window in (None, "tumbling"):
            groups.top(1, by=col.t, store="best").to_stream().peek(
                lambda rows: seen.update(best=rows[0]["k"])
            )

    seen = {}
    cluster.create_topic("v", partitions=2)
    write(cluster, a="9.50")
    run(cluster, build)
    assert seen["high"] == "9.50"
    declare(cluster, type)
    write(cluster, b=new)
    run(cluster, build)
    high, key = max((LOW, "a"), (Decimal(new), "b"))
    assert (Decimal(seen["high"]), seen["k"], seen.get("best", key)) == (high, key, key)


def test_table_retracts_stored_strings(cluster):
    cluster.create_topic("v", partitions=2)
    write(cluster, a="9.50", b="9.50", c="9.5", d="100.00", e="2.00")
    assert results(cluster, "table") == ({"low": "100.00", "high": "9.50"}, "9.50")
    declare(cluster)
    for changes, low, high in [
        ({"d": "10.25", "a": None}, "2.00", "10.25"),
        ({"d": None, "e": None, "b": "1.00"}, "1.00", "9.5"),
        ({"c": None}, "1.00", "1.00"),
    ]:
        write(cluster, **changes)
        assert results(cluster, "table") == ({"low": Decimal(low), "high": Decimal(high)}, high)


def import_csv(cluster, path, text):
    path.write_text(text)
    cluster.create_topic("rows", partitions=2)
    with connectors.Worker(cluster) as worker:
        worker.source("import", connectors.files(path, format="csv"), "rows")
        worker.run(stop_at_end=True)


@pytest.mark.parametrize("text", ["k,t\na,0.100\nb,1.200\n", "k;t\na;0,100\nb;1,2\n"])
@pytest.mark.parametrize("writer", ["query", "application"])
def test_decimal_that_was_computed_from_csv_is_not_read_as_a_cell(cluster, tmp_path, writer, text):
    import_csv(cluster, tmp_path / "rows.csv", text)
    if writer == "query":
        cluster.sql("CREATE STREAM v AS SELECT k, CAST(t AS DECIMAL(6, 3)) AS t FROM rows; SELECT * FROM v")
    else:
        app = Streams(cluster, "writer")
        rows = app.stream("rows", value="json")
        rows.map(lambda row: {"t": round(Decimal(row["t"].replace(",", ".")), 3)}).to("v")
        app.run(stop_at_end=True)
    assert results(cluster) == ({"low": Decimal("0.1"), "high": Decimal("1.2")}, "1.200")


def test_cells_keep_their_spelling_in_a_stream_that_is_declared_over_csv(cluster, tmp_path):
    import_csv(cluster, tmp_path / "rows.csv", "k;t\na;1.234\nb;2,5\n")
    cluster.sql("CREATE STREAM rows (k STRING, t DECIMAL(8, 3))")

    def build(app):
        app.stream("rows", value="json").group_by(lambda _: "all").aggregate("total", sum_(col.t))

    assert run(cluster, build).store("total")["all"] == 1236.5


DAY = date(2026, 3, 16)


@pytest.mark.parametrize(
    "condition",
    [
        col.day == DAY,
        col.day != date(2026, 3, 15),
        col.day >= DAY,
        date(2026, 3, 15) < col.day,
        col.day.is_in([DAY]),
        col.at == datetime(2026, 3, 16, 10),
        col.at > datetime(2026, 3, 16),
    ],
    ids=repr,
)
@pytest.mark.parametrize("source", ["sql", "csv"])
def test_date_constant_is_compared_with_the_date_in_a_string(cluster, tmp_path, source, condition):
    rows = [("a", "2026-03-15", "2026-03-15 10:00"), ("b", "2026-03-16", "2026-03-16 10:00")]
    if source == "sql":
        cluster.sql("CREATE STREAM rows (k STRING, day DATE, at TIMESTAMP) WITH (partitions=2)")
        cluster.sql(f"INSERT INTO rows VALUES {rows[0]}, {rows[1]}")
    else:
        import_csv(cluster, tmp_path / "rows.csv", "\n".join(["k,day,at", *map(",".join, rows), ""]))
    seen = []
    run(cluster, lambda app: app.stream("rows", value="json").filter(condition).map(col.k).peek(seen.append))
    assert seen == ["b"]


@pytest.mark.parametrize("step", ["peek", "process", "table"])
def test_null_group_of_a_view_has_the_key_none(cluster, step):
    cluster.sql(f"{SALES}; INSERT INTO sales VALUES ('a', 9.5), (NULL, 10.25)")
    cluster.sql("CREATE TABLE v AS SELECT k, SUM(t) AS t FROM sales GROUP BY k; SELECT * FROM v")
    seen = {}

    def build(app):
        if step == "table":
            app.table("v", key="str", value="json", store="rows")
        elif step == "peek":
            app.stream("v", key="str", value="json").peek(seen.__setitem__, with_key=True)
        else:
            app.stream("v", key="str", value="json").process(lambda row: seen.update({row.key: row.value}))

    app = run(cluster, build)
    found = dict(app.store("rows").items()) if step == "table" else seen
    assert found == {"a": {"t": "9.50"}, None: {"t": "10.25"}}


@pytest.mark.parametrize("is_finite", [True, False])
def test_application_runs_the_queries_that_feed_it(tmp_path, is_finite):
    with streamlog.open(tmp_path) as cluster:
        cluster.sql(f"{SALES}; CREATE STREAM w AS SELECT * FROM sales; CREATE STREAM v AS SELECT k FROM w")
    with streamlog.open(tmp_path) as cluster:
        cluster.topic("sales").write(b'{"k": "a", "t": "9.50"}')
        app, seen = Streams(cluster, "report"), []
        app.stream("v", value="json").peek(seen.append)
        if is_finite:
            app.run(stop_at_end=True)
        else:
            with app:
                wait_until(lambda: seen)
        assert seen == [{"k": "a"}]
