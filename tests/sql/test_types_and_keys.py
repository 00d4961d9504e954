"""A value keeps its type, and a key its identity, in pull, simple and nested queries over two partitions."""

from datetime import date, datetime
from decimal import Decimal
from struct import pack

import pytest

from streamlog.errors import SqlError
from tests.sql.typed_records import both_ways, memory_cluster, rows, spread, warnings, written


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


def declare(cluster, name, columns, *records, kind="STREAM"):
    cluster.sql(f"CREATE {kind} {name} ({columns}) WITH (partitions=2)")
    spread(cluster, name, *records)


@pytest.mark.parametrize("form", ["x", "ARRAY[x]", "STRUCT(f := x)"])
@pytest.mark.parametrize(
    ("left", "right", "values"),
    [("DECIMAL(10, 2)", "DOUBLE", (b"19.99", b"19.99")), ("DATE", "TIMESTAMP", (b"1", b"86400000"))],
)
def test_set_operations_compare_in_the_common_type(cluster, form, left, right, values):
    for name, type, value in zip("ab", (left, right), values, strict=True):
        declare(cluster, name, f"x {type}", *[b'{"x":%b}' % value] * 2)
    query = f"SELECT {form} AS x FROM a {{}} SELECT {form} FROM b"
    expected = rows(cluster, f"SELECT {form} FROM b LIMIT 1")
    assert both_ways(cluster, query.format("UNION")) == rows(cluster, query.format("INTERSECT")) == expected
    assert rows(cluster, query.format("EXCEPT")) == []


def test_branches_have_the_common_type(cluster):
    values = b'{"p":19.99,"d":1}', b'{"f":19.99,"t":86400000}'
    declare(cluster, "s", "p DECIMAL(10, 2), f DOUBLE, d DATE, t TIMESTAMP", *values)
    query = "SELECT COALESCE(p, f) AS x, CASE WHEN t IS NULL THEN d ELSE t END AS y FROM s"
    assert both_ways(cluster, query) == [(19.99, datetime(1970, 1, 2))] * 2


@pytest.mark.parametrize("source", ["s", "(SELECT * FROM s)"])
@pytest.mark.parametrize(
    ("interval", "expected"),
    [
        ("INTERVAL 12 HOURS", [datetime(2026, 1, 5, 12)] * 2),
        ("n * INTERVAL 12 HOURS", [datetime(2026, 1, 5, 12), datetime(2026, 1, 6)]),
        ("n * INTERVAL 1 DAY", [date(2026, 1, 6), date(2026, 1, 7)]),
        ("INTERVAL 1 MONTH", [date(2026, 2, 5)] * 2),
        ("EXPLODE(GENERATE_SERIES(n, n)) * INTERVAL 1 DAY", [date(2026, 1, 6), date(2026, 1, 7)]),
        (
            "EXPLODE(SLICE(ARRAY[n / 2e0], 1, 1)) * INTERVAL 1 DAY",
            [datetime(2026, 1, 5, 12), datetime(2026, 1, 6)],
        ),
    ],
)
def test_date_plus_interval_has_a_type(cluster, source, interval, expected):
    declare(cluster, "s", "d DATE, n INT", b'{"d":"2026-01-05","n":1}', b'{"d":"2026-01-05","n":2}')
    assert both_ways(cluster, f"SELECT d + {interval} AS due FROM {source}") == [(due,) for due in expected]


@pytest.mark.parametrize("condition", ["TRUE", "id = 6", "rowoffset = 3 AND id = 6"])
def test_a_fraction_beyond_the_sample_decides_division(cluster, condition):
    spread(cluster, "s", *(b'{"id":%d,"price":10}' % id for id in range(2400)), b'{"id":-1,"price":10.5}')
    query = f"SELECT id, price / 4 AS share FROM s WHERE {condition}"
    assert (6, 2.5) in both_ways(cluster, query)


def test_a_value_does_not_depend_on_its_block(cluster):
    declare(cluster, "s", "id INT, hours DOUBLE, x ANY", b'{"id":1,"x":10}', b'{"id":2}')
    spread(cluster, "s", b'{"id":3,"hours":7.5,"x":10.5}', b'{"id":4,"x":1.5}')
    query = "SELECT id, COALESCE(hours, 1) / 2 AS half, COALESCE(x, 1) / 4 AS share FROM s"
    expected = [(1, 0.5, 2.5), (2, 0.5, 0.25), (3, 3.75, 2.625), (4, 0.5, 0.375)]
    assert both_ways(cluster, query) == expected
    assert [rows(cluster, f"{query} WHERE id = {id}")[0] for id in range(1, 5)] == expected


def test_round_of_a_wide_decimal(cluster):
    declare(cluster, "s", "k STRING, p DECIMAL(15, 2), n DECIMAL(15, 2)", b'{"k":"a","p":2,"n":1}')
    spread(cluster, "s", b'{"k":"a","p":3,"n":1}', b'{"k":"a","p":3,"n":1}')
    cluster.sql("CREATE TABLE t AS SELECT k, ROUND(SUM(p * n) / SUM(n * n), 2) AS mean FROM s GROUP BY k")
    assert rows(cluster, "SELECT mean FROM t") == [(Decimal("2.67"),)]


def test_range_frame_of_long_decimals(cluster):
    declare(cluster, "s", "p DECIMAL(38, 0)", *(b'{"p":%d}' % (10**35 + n) for n in (1, 2, 9)))
    query = "SELECT COUNT(*) OVER (ORDER BY p RANGE 1 PRECEDING) FROM s ORDER BY p"
    assert rows(cluster, query) == [(1,), (2,), (1,)]


@pytest.mark.parametrize(
    ("type", "exact", "inexact"),
    [
        ("INTEGER", b"2.0", b"2.75"),
        ("INTEGER", b'"2"', b'"2.75"'),
        ("DECIMAL(4, 2)", b"1.500", b"1.005"),
        ("ARRAY<STRUCT<N INTEGER>>", b'[{"n":2.0}]', b'[{"n":2.75}]'),
    ],
)
def test_a_declared_type_that_would_change_a_value_sets_it_aside(cluster, type, exact, inexact):
    declare(cluster, "s", f"x {type}", *[b'{"x":%b}' % exact] * 2)
    cluster.sql("CREATE STREAM kept AS SELECT x, 1 AS one FROM s")
    assert warnings(cluster, "SELECT x FROM s") == warnings(cluster, "SELECT x FROM kept") == ""
    spread(cluster, "s", b'{"x":%b}' % inexact)
    assert "would be rounded or truncated" in warnings(cluster, "SELECT x FROM kept")
    assert len(set(map(repr, rows(cluster, "SELECT x FROM s")))) == 2


def test_insert_that_rounds_warns_in_ksqldb_dialect(cluster):
    cluster.sql("CREATE STREAM s (x DECIMAL(4, 2)) WITH (kafka_topic='s', value_format='JSON', partitions=2)")
    assert "1 value changed in column x" in warnings(cluster, "INSERT INTO s VALUES (1.5), (1.005)")


@pytest.mark.parametrize("key", [b"00042", pack(">i", 42)])
@pytest.mark.parametrize("source", ["orders", "(SELECT * FROM orders)"])
def test_join_compares_the_values_of_keys(cluster, key, source):
    records = (key, b'{"city":"Oulu"}'), (b"007", b'{"city":"Pori"}')
    declare(cluster, "customers", "id INT PRIMARY KEY, city STRING", *records, kind="TABLE")
    declare(cluster, "orders", "customer INT")
    cluster.sql(f"CREATE STREAM j AS SELECT c.city FROM {source} o JOIN customers c ON o.customer = c.id")
    cluster.sql("SELECT * FROM j")
    spread(cluster, "orders", b'{"customer":42}', b'{"customer":7}')
    assert sorted(rows(cluster, "SELECT city FROM j")) == [("Oulu",), ("Pori",)]
    assert warnings(cluster, "SELECT city FROM j") == ""


def test_join_stops_at_a_spelling_that_appears_later(cluster):
    declare(cluster, "customers", "id INT PRIMARY KEY, city STRING", (b"1", b"{}"), kind="TABLE")
    declare(cluster, "orders", "customer INT")
    cluster.sql("CREATE STREAM j AS SELECT c.city FROM orders o JOIN customers c ON o.customer = c.id")
    assert warnings(cluster, "SELECT * FROM j") == ""
    spread(cluster, "customers", (b"042", b"{}"))
    with pytest.raises(SqlError, match="of customers has another spelling"):
        cluster.sql("SELECT * FROM j")


@pytest.mark.parametrize(
    ("columns", "keys"),
    [
        ("a INT PRIMARY KEY", (b"042", b"42")),
        ("a DATE PRIMARY KEY", (b"1", b"1970-01-02")),
        ("a INT PRIMARY KEY, b STRING PRIMARY KEY", (b'[1, "x"]', b'[1,"x"]')),
    ],
)
def test_table_has_one_row_for_two_spellings(cluster, columns, keys):
    declare(cluster, "t", f"{columns}, v INT", *((key, b'{"v":1}') for key in keys), kind="TABLE")
    assert both_ways(cluster, "SELECT v, COUNT(*) AS n FROM t GROUP BY v", "TABLE") == [(1, 1)]


@pytest.mark.parametrize("options", ["", "WITH (key_format='KAFKA')"])
def test_tombstone_gets_the_new_key(cluster, options):
    declare(cluster, "s", "id STRING KEY, city STRING", (b"ann", b'{"city":"Oulu"}'), (b"bob", None))
    cluster.sql(f"CREATE STREAM t {options} AS SELECT UCASE(id) AS id, city FROM s PARTITION BY UCASE(id)")
    assert written(cluster, "t") == {(b"ANN", b'{"city":"Oulu"}'), (b"BOB", None)}


def test_unwrapped_null_is_a_tombstone(cluster):
    declare(cluster, "s", "id STRING KEY, city STRING", (b"ann", b'{"city":"null"}'), (b"bob", b"{}"))
    cluster.sql("CREATE STREAM t WITH (wrap_single_value=false) AS SELECT id, city FROM s")
    assert written(cluster, "t") == {(b"ann", b'"null"'), (b"bob", None)}


def test_maps_keep_a_null_key(cluster):
    declare(cluster, "s", "k STRING, n INT", b'{"n":1}', b'{"k":"a","n":1}')
    query = "SELECT MAP(k := n) AS m, AS_MAP(ARRAY[k], ARRAY[n]) AS o FROM s"
    assert both_ways(cluster, query) == [({"a": 1}, {"a": 1}), ({"null": 1}, {"null": 1})]


def test_unchanged_json_keeps_its_bytes(cluster):
    same = b'{ "x": 0.12345678901234567890123, "id": 1 }'
    declare(cluster, "s", "id INT, x DOUBLE", same, b'{"id":2,"x":1.5,"secret":1}', b'{"id":0}')
    cluster.sql("CREATE STREAM t AS SELECT * FROM s WHERE id > 0")
    assert written(cluster, "t") == {(None, same), (None, b'{"id":2,"x":1.5}')}


@pytest.mark.parametrize("semantics", ["ksqldb", "standard"])
@pytest.mark.parametrize("groups", ["k", "k, j"])
def test_true_and_1_are_different_groups_within_a_batch(cluster, groups, semantics):
    cluster.create_topic("mixed", partitions=2)
    with cluster.producer(value_serializer="json") as producer:
        for key in ("x", True, 1, 0, False, 1):
            producer.send("mixed", {"k": key, "j": "a"}, partition=0)
    query = f"SELECT {groups}, COUNT(*) AS n FROM mixed GROUP BY {groups}"
    cluster.sql(f"CREATE TABLE counts WITH (semantics='{semantics}') AS {query}")
    assert sorted(row.n for row in cluster.sql("SELECT n FROM counts")) == [1, 1, 1, 1, 2]


def test_range_over_strings_with_different_utc_offsets(cluster):
    cluster.sql("CREATE STREAM events (i INT, t STRING) WITH (partitions=2)")
    for row in enumerate(["02:10+02:00", "02:50+02:00", "02:05+01:00", "02:45+01:00", "03:05+01:00"]):
        cluster.sql("INSERT INTO events VALUES (?, '2026-10-25T' || ?)", *row)
    query = "SELECT i, COUNT(*) OVER (ORDER BY t RANGE INTERVAL 30 MINUTES PRECEDING) AS n FROM events"
    assert [row.n for row in cluster.sql(f"{query} ORDER BY i")] == [1, 1, 2, 1, 2]
    cluster.sql(f"CREATE TABLE counts AS {query}")
    assert [row.n for row in cluster.sql("SELECT * FROM counts ORDER BY i")] == [1, 1, 2, 1, 2]


@pytest.mark.parametrize(
    ("kind", "query", "expected"),
    [
        ("STREAM", "SELECT i, ROW_NUMBER() OVER (ORDER BY t) AS n FROM events", [1, 2]),
        ("TABLE", "SELECT i, ROW_NUMBER() OVER (ORDER BY t DESC) AS n FROM events", [2, 1]),
        ("TABLE", "SELECT i, i AS n FROM events ORDER BY t DESC LIMIT 1", [1]),
    ],
)
def test_text_event_time_is_ordered_by_its_instant(cluster, kind, query, expected):
    cluster.sql(f"""
        CREATE STREAM events (i INT, t STRING) WITH (partitions=2, timestamp='t');
        INSERT INTO events VALUES (0, '2026-10-25T02:50+02:00'), (1, '2026-10-25T02:05+01:00');
        CREATE {kind} result AS {query};
    """)
    assert [row.n for row in cluster.sql("SELECT * FROM result ORDER BY i")] == expected


@pytest.mark.parametrize(("key", "parameters"), [("?", ["n"]), ("?", [1]), ("'n'", []), ("n, ?", ["n"])])
@pytest.mark.parametrize("form", ["{}", "SELECT * FROM ({})", "CREATE TABLE best AS {}"])
def test_order_by_a_constant_is_rejected(cluster, form, key, parameters):
    declare(cluster, "s", "n INT", b'{"n":1}', b'{"n":2}')
    with pytest.raises(SqlError, match="a constant has no order"):
        cluster.sql(form.format(f"SELECT n FROM s ORDER BY {key} DESC LIMIT 1"), *parameters)
    query = "SELECT n FROM s ORDER BY CASE WHEN ? = 'n' THEN n END DESC"
    assert [row.n for row in cluster.sql(query, "n")] == [2, 1]
