"""Keys and values in the forms that Kafka Connect and ksqlDB write, and the WITH properties that select them."""

from datetime import UTC, date, datetime, time
from decimal import Decimal
from struct import pack

import pytest

from streamlog.errors import SqlError
from tests.sql.typed_records import both_ways, memory_cluster, rows, stored, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


TIMES = (date(2026, 1, 1), time(9, 30), datetime(2026, 1, 1, 9, 30))


@pytest.mark.parametrize(
    ("format", "value"),
    [
        ("JSON", '{"d":20454,"t":34200000,"s":1767259800000}'),
        ("JSON", '{"d":1767259800000,"t":"10:30:00+01:00","s":"2026-01-01T10:30:00+01:00"}'),
        ("DELIMITED", "20454,34200000,1767259800000"),
        ("DELIMITED", "2026-01-01,09:30:00Z,2026-01-01 09:30:00"),
    ],
)
def test_dates_and_times_are_read_in_each_form(cluster, format, value):
    cluster.sql(f"CREATE STREAM t (k DATE KEY, d DATE, t TIME, s TIMESTAMP) WITH (value_format='{format}')")
    write(cluster, "t", ("20454", value))
    day, clock, moment = TIMES
    clock = clock.replace(tzinfo=UTC) if "+01:00" in value or "Z" in value else clock
    moment = moment.replace(tzinfo=UTC) if "+01:00" in value else moment
    assert both_ways(cluster, "SELECT d, t, s, k + 0 AS k2 FROM t") == [(day, clock, moment, day)]


def test_nested_and_inserted_dates_are_days(cluster):
    cluster.sql("CREATE STREAM t (a ARRAY<STRUCT<d DATE>>, d DATE); INSERT INTO t (d) VALUES (-1)")
    write(cluster, "t", '{"a":[{"d":1}],"d":20260101}')
    assert rows(cluster, "SELECT a[1]->d, d FROM t") == [
        (None, date(1969, 12, 31)),
        (date(1970, 1, 2), 20260101),
    ]


@pytest.mark.parametrize(
    ("options", "value"),
    [
        ("", '{"p":"0.00000010","d":"2026-01-01","t":"09:30:00","s":"2026-01-01T09:30:00"}'),
        ("type_encoding='KSQLDB'", '{"p":0.00000010,"d":20454,"t":34200000,"s":1767259800000}'),
        ("type_encoding='KSQLDB', format='DELIMITED'", "0.00000010,20454,34200000,1767259800000"),
    ],
)
def test_type_encoding(cluster, options, value):
    cluster.sql(f"CREATE STREAM t (p DECIMAL(9, 8), d DATE, t TIME, s TIMESTAMP) WITH ({options})")
    cluster.sql("INSERT INTO t VALUES (0.0000001, ?, ?, ?)", *TIMES)
    assert stored(cluster, "t") == [(None, value)]
    assert rows(cluster, "SELECT * FROM t") == [(Decimal("0.0000001"), *TIMES)]


def test_struct_keys_are_equal_regardless_of_spacing_and_order(cluster):
    cluster.sql("CREATE TABLE t (k STRUCT<a INT, b STRING> PRIMARY KEY, n INT)")
    write(
        cluster,
        "t",
        ('{"a":1,"b":"x"}', '{"n":1}'),
        ('{"b": "x", "a": 1}', '{"n":2}'),
        ('{"a":2}', '{"n":4}'),
    )
    write(cluster, "t", ('{"a": 2}', None))
    assert both_ways(
        cluster, "SELECT k->b AS b, SUM(n) AS n FROM t WHERE k->a = 1 GROUP BY k->b", "TABLE"
    ) == [("x", 2)]
    cluster.sql("CREATE STREAM s (a INT); INSERT INTO s VALUES (1)")
    assert both_ways(cluster, "SELECT n FROM s JOIN t ON STRUCT(a := s.a, b := 'x') = t.k") == [(2,)]


@pytest.mark.parametrize("options", ["key_format='JSON'", "format='JSON'"])
def test_json_string_keys_match_plain_ones(cluster, options):
    cluster.sql(f"CREATE TABLE t (k STRING PRIMARY KEY, n INT) WITH ({options})")
    write(cluster, "t", ("a", '{"n":1}'), ('"a"', '{"n":2}'), ('"\\"b\\""', '{"n":3}'))
    cluster.sql("""INSERT INTO t VALUES ('"b"', 4)""")
    assert both_ways(cluster, "SELECT k, n FROM t", "TABLE") == [('"b"', 4), ("a", 2)]
    cluster.sql("CREATE STREAM s (id STRING KEY, x INT); INSERT INTO s VALUES ('a', 0)")
    assert both_ways(cluster, "SELECT id, n FROM s JOIN t ON id = k") == [("a", 2)]


def test_stream_with_json_keys_is_grouped_by_the_decoded_key(cluster):
    cluster.sql("CREATE STREAM s (k STRING KEY, n INT) WITH (key_format='JSON', partitions=4)")
    write(cluster, "s", *[(key, '{"n":1}') for key in ('"a"', "a", '"b"', "b", '"b"')])
    assert both_ways(cluster, "SELECT k, SUM(n) AS n FROM s GROUP BY k", "TABLE") == [("a", 2), ("b", 3)]
    assert len(both_ways(cluster, "SELECT k, n FROM s")) == 5


@pytest.mark.parametrize(
    ("options", "key"),
    [("key_format='JSON'", '{"a":"x|y","b":1}'), ("key_format='DELIMITED', key_delimiter='|'", '"x|y"|1')],
)
def test_keys_with_several_columns(cluster, options, key):
    cluster.sql(f"CREATE STREAM s (a STRING KEY, b INT KEY, n INT) WITH ({options})")
    cluster.sql("INSERT INTO s VALUES ('x|y', 1, 5)")
    cluster.sql(f"CREATE TABLE t WITH ({options}) AS SELECT a, b, SUM(n) AS n FROM s GROUP BY a, b")
    assert stored(cluster, "s") == stored(cluster, "t") == [(key, '{"n":5}')]
    assert rows(cluster, "SELECT * FROM t WHERE a = 'x|y' AND b = 1") == [("x|y", 1, 5)]


@pytest.mark.parametrize("format", ["JSON", "DELIMITED"])
def test_join_on_a_converted_key_with_several_columns(cluster, format):
    cluster.sql(f"""
        CREATE TABLE t (a STRING PRIMARY KEY, d DATE PRIMARY KEY, n INT) WITH (key_format='{format}', partitions=3);
        CREATE STREAM s (x STRING, y DATE) WITH (partitions=2);
    """)
    write(cluster, "t", ('{"d":20454,"A":"x"}' if format == "JSON" else "x,20454", '{"n":5}'))
    cluster.sql("INSERT INTO s VALUES ('x', '2026-01-01'), ('x', '2026-01-02')")
    assert both_ways(cluster, "SELECT n FROM s JOIN t ON y = d AND x = a") == [(5,)]


def test_windowed_json_keys(cluster):
    cluster.sql("CREATE STREAM s (a STRING); INSERT INTO s (a, rowtime) VALUES ('x', 1500)")
    query = "SELECT a, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY a"
    cluster.sql(f"CREATE TABLE t WITH (key_format='JSON') AS {query}")
    assert stored(cluster, "t") == [('"x"@1000', '{"n":1}')]
    assert rows(cluster, "SELECT * FROM t") == [("x", 1, 1000, 2000)]


def test_binary_table_key_with_four_digits_is_decoded_once(cluster):
    cluster.sql("CREATE TABLE t (k INT PRIMARY KEY, n INT) WITH (key_format='KAFKA')")
    write(cluster, "t", (pack(">i", 1234), '{"n":1}'))
    assert both_ways(cluster, "SELECT k, k + n AS m FROM t", "TABLE") == [(1234, 1235)]


@pytest.mark.parametrize(
    ("type", "value", "expected"),
    [
        ("ARRAY<INT>", "[1,2]", [1, 2]),
        ("MAP<STRING, INT>", '{"v":1}', {"v": 1}),
        ("STRING", '"a"', "a"),
        ("INT", "5", 5),
    ],
)
def test_unwrapped_values(cluster, type, value, expected):
    cluster.sql(f"CREATE STREAM s (v {type}) WITH (wrap_single_value=false)")
    write(cluster, "s", value)
    assert both_ways(cluster, "SELECT v FROM s") == [(expected,)]
    cluster.sql("CREATE STREAM bare WITH (wrap_single_value=false) AS SELECT v FROM s")
    assert stored(cluster, "bare") == [(None, value)]


@pytest.mark.parametrize(
    ("option", "query", "record"),
    [
        ("", "SELECT a, b, n FROM s", ('["x",1]', '{"a":"x","b":1,"n":5}')),
        ("key_in_value=false", "SELECT a, b, n FROM s", ('["x",1]', '{"n":5}')),
        ("key_in_value=true", "SELECT n, a FROM s PARTITION BY a", ("x", '{"n":5,"a":"x"}')),
        ("key_in_value=true", "SELECT a, COUNT(*) AS c FROM s GROUP BY a", ("x", '{"a":"x","c":1}')),
        ("key_in_value=false", "SELECT ARRAY[n] AS k, COUNT(*) AS c FROM s GROUP BY ARRAY[n]", ("[5]", '{"c":1}')),
        ("key_in_value=false", "SELECT STRUCT(n := n) AS k, a FROM s PARTITION BY STRUCT(n := n)",
            ('{"n":5}', '{"a":"x"}')),
    ],
)  # fmt: skip
def test_key_in_value(cluster, option, query, record):
    cluster.sql("CREATE STREAM s (a STRING KEY, b INT KEY, n INT); INSERT INTO s VALUES ('x', 1, 5)")
    cluster.sql(f"CREATE {'TABLE' if 'GROUP' in query else 'STREAM'} t WITH ({option}) AS {query}")
    assert stored(cluster, "t") == [record]
    assert rows(cluster, "SELECT * FROM t") == rows(cluster, query.partition(" PARTITION")[0])


def test_key_columns_can_be_selected_in_another_order(cluster):
    cluster.sql("CREATE STREAM s (a STRING, b INT, n INT); INSERT INTO s VALUES ('x', 1, 5)")
    assert both_ways(cluster, "SELECT b, a, SUM(n) AS n FROM s GROUP BY a, b", "TABLE") == [(1, "x", 5)]
    cluster.sql("CREATE STREAM moved AS SELECT n, b, a FROM s PARTITION BY a, b")
    assert rows(cluster, "SELECT * FROM moved") == [(5, 1, "x")]


def test_fields_of_a_struct_are_fixed_when_the_query_is_created(cluster):
    cluster.sql("CREATE STREAM s (p STRUCT<x INT>); CREATE STREAM t AS SELECT p->*, 1 AS one FROM s")
    cluster.sql("CREATE OR REPLACE STREAM s (p STRUCT<w INT, x INT>); PAUSE ALL; RESUME ALL")
    write(cluster, "s", '{"p":{"w":1,"x":2}}')
    assert stored(cluster, "t") == [(None, '{"x":2,"one":1}')]


def test_key_format_none_removes_the_keys(cluster):
    cluster.sql("CREATE STREAM s (k STRING KEY, n INT); INSERT INTO s VALUES ('a', 1)")
    cluster.sql("CREATE STREAM t WITH (key_format='NONE') AS SELECT n FROM s")
    assert stored(cluster, "t") == [(None, '{"n":1}')]


def test_topic_properties(cluster):
    cluster.sql("CREATE STREAM s (n INT) WITH (retention_ms=60000, key_format='NONE')")
    query = "SELECT n, COUNT(*) AS c FROM s WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY n"
    cluster.sql(f"CREATE TABLE t WITH (retention_ms=5000) AS {query}")
    configs = [cluster.topic(name).config for name in "st"]
    assert [(one["retention.ms"], one["cleanup.policy"]) for one in configs] == [
        ("60000", "delete"),
        ("5000", "compact,delete"),
    ]
    with pytest.raises(SqlError, match="already exists with retention_ms=60000"):
        cluster.sql("CREATE STREAM u (n INT) WITH (kafka_topic='s', retention_ms=1)")


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("STREAM t (h BYTES HEADER('a'), H BYTES HEADER('b'))", "H appears twice"),
        ("STREAM t (h BYTES HEADER('a'), H INT)", "H appears twice"),
        ("STREAM t (a INT, b INT) WITH (wrap_single_value=false)", "exactly one value column"),
        ("STREAM t (a INT) WITH (wrap_single_value='no')", "true or false"),
        ("STREAM t (a INT) WITH (value_schema_id=1)", "Schema Registry"),
        ("STREAM t (a INT KEY, b INT) WITH (key_delimiter='|')", "needs key_format='DELIMITED'"),
        ("STREAM t (a INT) WITH (null_keys='drop')", "needs a query with GROUP BY"),
        ("TABLE t (a INT PRIMARY KEY, b INT) WITH (retention_ms=5)", "no effect on a compacted topic"),
        ("STREAM t WITH (key_in_value=false) AS SELECT a, n FROM s", "every key column selected once"),
    ],
)
def test_invalid_declarations(cluster, statement, message):
    cluster.sql("CREATE STREAM s (a STRING KEY, b INT KEY, n INT)")
    with pytest.raises(SqlError, match=message):
        cluster.sql(f"CREATE {statement}")
