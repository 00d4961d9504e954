"""Input that a program did not expect gives the right result or a warning, and other input gives no warning."""

import msgspec
import pytest

from streamlog import Streams, col, max_, max_by, min_, serde
from streamlog.errors import SqlError
from tests.streams.scenes import expire, latest, send, warned, written


class Added(msgspec.Struct, tag=True):
    pass


class Paid(msgspec.Struct, tag=True):
    pass


class Envelope(msgspec.Struct, tag_field="kind", tag=7):
    type: str
    event: Added | Paid


def test_expressions_read_the_tags_of_structs(cluster):
    send(cluster, "carts", [("a", Envelope("web", Added())), ("d", Envelope("app", Paid()))])
    app = Streams(cluster, "shop")
    carts = app.stream("carts", value=serde.json(Envelope))
    carts.filter((col.event.type == "Paid") & (col.type == "app")).map(col.kind + col.get("kind")).to("out")
    app.run(stop_at_end=True)
    assert written(cluster, "out") == [("d", 14)]


@pytest.mark.parametrize(
    ("values", "expected", "letters"),
    [
        (["n/a", 3, 9, 5], (3, 9), []),
        ([{}, 3, "n/a", 9], (3, 9), ["n/a"]),
        ([0, "2025-01-02", "2025-01-01"], ("2025-01-01", "2025-01-02"), []),
        (["A1", 12, "C3", "B2"], ("A1", "C3"), [12]),
    ],
)
def test_bad_value_does_not_displace_good_ones(cluster, values, expected, letters):
    send(cluster, "prices", [("a", {"price": value}) for value in values])
    app = Streams(cluster, "shop", dead_letters="dead")
    prices = app.stream("prices", value="json").group_by_key()
    prices.aggregate("range", low=min_(col.price), high=max_(col.price), by=max_by(col.price, col.price)).to(
        "out"
    )
    app.run(stop_at_end=True)
    assert tuple(latest(cluster, "out")["a"].values()) == (*expected, expected[1])
    assert [row["price"] for _, row in written(cluster, "dead")] == letters


@pytest.mark.parametrize(
    ("keys", "method", "expected"),
    [("aaaa", "stream", ["records-missed"]), ("bcde", "stream", []), ("aaaa", "table", [])],
)
def test_compaction_of_unread_records_is_told_from_transaction_markers(cluster, keys, method, expected):
    cluster.create_topic("users", partitions=2, cleanup_policy="compact")
    app = Streams(cluster, "audit")
    getattr(app, method)("users").to("out")
    with cluster.producer(transactional_id="users") as producer:
        for some in ("a", keys):
            for key in some:
                with producer.transaction():
                    producer.send("users", b"1", key=key.encode())
            cluster.clean()
            app.run(stop_at_end=True)
    assert list(warned()) == expected


def test_refusal_names_the_edited_clause(cluster):
    query = "CREATE OR REPLACE TABLE totals AS SELECT tenant, SUM(tokens) FROM usage {} GROUP BY tenant"
    cluster.sql("CREATE STREAM usage (tenant STRING, api STRING, tokens INT) WITH (partitions=2)")
    cluster.sql(f"{query.format('')}; INSERT INTO usage VALUES ('a', 'chat', 1); SELECT * FROM totals")
    expire(cluster, "usage")
    with pytest.raises(SqlError, match=r"new query: WHERE has changed from nothing to \(?api = 'chat'"):
        cluster.sql(query.format("WHERE api = 'chat'"))


def test_refusal_names_the_added_step(cluster):
    send(cluster, "usage", [("a", 1)])
    old, new = Streams(cluster, "meter"), Streams(cluster, "meter")
    old.stream("usage", value="json").group_by_key().count("n")
    new.stream("usage", value="json").filter(col > 1).group_by_key().count("n")
    old.run(stop_at_end=True)
    assert "different program: filter((col > 1)) was added" in str(new.plan())


def test_query_rejects_a_time_column_that_is_too_far_ahead(cluster):
    cluster.sql("""
        CREATE STREAM scans (id STRING KEY, day DATE) WITH (timestamp='day', max_ahead='1 HOUR', partitions=2);
        CREATE TABLE daily AS SELECT id, COUNT(*) AS n FROM scans WINDOW TUMBLING (SIZE 1 DAY) GROUP BY id;
        INSERT INTO scans VALUES ('a', '2025-01-05'), ('a', '2999-01-01'), ('a', NULL), ('a', '2025-01-05')
    """)
    assert [row.n for row in cluster.sql("SELECT n FROM daily")] == [2]
    assert [row["day"] for _, row in written(cluster, "daily-dead-letters")] == ["2999-01-01", None]
