"""Results and parameters as web handlers use them."""

import uuid
from contextlib import closing

import pytest

from streamlog.errors import SqlError, UnsupportedOperationError


@pytest.fixture
def sql(streamlog_cluster):
    streamlog_cluster.declare_topic("t", key=str, value=int, partitions=2).write(1, key="a")
    return streamlog_cluster.sql


def test_dicts(sql):
    rows = sql("SELECT key, value FROM t")
    assert rows.dicts() == [rows[0]._asdict()] == [{"key": "a", "value": 1}]
    assert sql("SELECT * FROM t WHERE value = 2").dicts() == []
    assert list(sql("SELECT a.key, b.key FROM t a JOIN t b ON a.key = b.key").dicts()[0].values()) == [
        "a",
        "a",
    ]
    with closing(sql("SELECT * FROM t EMIT CHANGES")) as changes, pytest.raises(UnsupportedOperationError):
        changes.dicts()


@pytest.mark.parametrize(
    ("condition", "values"), [("key = ?", ("a",)), ("key IN (?, ?)", ["a", "b"]), ("TRUE LIMIT ?", [1])]
)
def test_parameters_in_one_list_get_a_hint(sql, condition, values):
    text = f"SELECT value FROM t WHERE {condition}"
    with pytest.raises(SqlError, match=r"cluster.sql\(text, \*values\)\n"):
        sql(text, values)
    assert list(sql(text, *values)) == [(1,)]


def test_uuid_in_a_tuple_gets_the_hint(sql):
    value = uuid.UUID(int=1)
    text = f"SELECT value FROM t WHERE CAST('{value}' AS UUID) = ?"
    with pytest.raises(SqlError, match=r"UUID and ARRAY<\w+> cannot be compared.*one argument for each"):
        sql(text, (value,))
    assert list(sql(text, value)) == [(1,)]


def test_named_parameters_get_a_hint(sql):
    with pytest.raises(SqlError, match="one argument for each"):
        sql("SELECT * FROM t WHERE key = :key", {"key": "a"})


def test_list_is_still_an_array(sql):
    assert list(sql("SELECT value FROM t WHERE ARRAY_CONTAINS(?, key)", ["a", "b"])) == [(1,)]
    with pytest.raises(SqlError) as raised:
        sql("SELECT missing FROM t WHERE ARRAY_CONTAINS(?, key)", ["a"])
    assert "*values" not in str(raised.value)


def test_slice_of_a_row_is_a_tuple(sql):
    (row,) = sql("SELECT 1, 'a', 2")
    assert (row[1:], row[::-1], row[5:]) == (("a", 2), (2, "a", 1), ())
