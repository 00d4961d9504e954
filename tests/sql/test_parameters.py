"""The Python values that a statement accepts as parameters."""

from collections import OrderedDict, deque, namedtuple
from datetime import datetime, timedelta
from uuid import UUID

import pytest

from streamlog.errors import SqlError
from tests.sql.sample_sources import cluster as cluster
from tests.sql.typed_records import rows


def test_pandas_parameters(cluster):
    pandas = pytest.importorskip("pandas")
    cluster.sql("CREATE STREAM times (at TIMESTAMP, missing TIMESTAMP, n INT, several ARRAY<TIMESTAMP>)")
    at, expected = pandas.Timestamp("2026-01-01 12:00+02:00"), datetime(2026, 1, 1, 10)
    cluster.sql("INSERT INTO times VALUES (?, ?, ?, ?)", at, pandas.NaT, pandas.NA, [at])
    assert rows(cluster, "SELECT * FROM times") == [(expected, None, None, [expected])]
    assert rows(cluster, "SELECT at + ? FROM times", pandas.Timedelta("1h")) == [
        (expected + timedelta(hours=1),)
    ]


def test_tuple_parameter_is_not_a_list_of_values(cluster):
    with pytest.raises(SqlError):
        cluster.sql("SELECT id FROM s WHERE id NOT IN (?)", (1, 2))


IDS = [UUID(int=1), UUID(int=3)]
COLLECTIONS = {
    "set": set,
    "frozenset": frozenset,
    "keys": lambda ids: dict.fromkeys(ids).keys(),
    "values": lambda ids: dict(enumerate(ids)).values(),
    "deque": deque,
    "named tuple": namedtuple("Pair", "first second")._make,
    "array": lambda ids: pytest.importorskip("numpy").array(ids),
    "series": lambda ids: pytest.importorskip("pandas").Series(ids),
}


@pytest.mark.parametrize("kind", COLLECTIONS)
def test_collection_is_an_array(streamlog_cluster, kind):
    table = streamlog_cluster.declare_topic("t", key=UUID, value=int, table=True, partitions=2)
    for number in range(4):
        table.write(number, key=UUID(int=number))
    text = "SELECT value FROM t WHERE ARRAY_CONTAINS(?, key) ORDER BY 1"
    assert rows(streamlog_cluster, text, COLLECTIONS[kind](IDS)) == [(1,), (3,)]


def test_set_is_sorted_so_that_a_persistent_query_stays_the_same(cluster):
    assert rows(cluster, "SELECT ?, ?", {16, 9, 1}, {"b", None, "a"}) == [([1, 9, 16], ["a", "b", None])]


def test_mapping_is_converted_like_a_dict(cluster):
    assert rows(cluster, "SELECT ?", OrderedDict(id=IDS[0])) == [({"id": str(IDS[0])},)]


@pytest.mark.parametrize("value", [iter(IDS), (id for id in IDS), map(str, IDS), [iter(IDS)]])
def test_other_iterables_are_rejected(cluster, value):
    with pytest.raises(SqlError, match=r"has no SQL type; .* list\(\)"):
        cluster.sql("SELECT id FROM s WHERE ARRAY_CONTAINS(?, id)", value)


def test_model_is_not_taken_for_an_iterable(cluster):
    model = pytest.importorskip("pydantic").create_model("Point", x=int)
    cluster.sql("CREATE STREAM points (point ANY) WITH (partitions=2)")
    cluster.sql("INSERT INTO points VALUES (?)", model(x=1))
    assert rows(cluster, "SELECT point FROM points") == [({"x": 1},)]
