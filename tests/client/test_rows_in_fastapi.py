"""FastAPI encodes a SQL result as a list of its rows."""

import pytest

import streamlog

fastapi = pytest.importorskip("fastapi")


@pytest.mark.parametrize("columns", ["a", "a, b", "b, a, keys"])
@pytest.mark.parametrize("count", [0, 1, 3])
def test_result_is_a_list_of_objects(columns, count):
    encode = fastapi.encoders.jsonable_encoder
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (a STRING, b DATE, keys INT) WITH (partitions=2)")
        for number in range(count):
            inserted = cluster.sql("INSERT INTO s VALUES ('ab', ?, ?)", f"2026-01-0{number + 1}", number)
            assert encode(inserted) == []
        rows = cluster.sql(f"SELECT {columns} FROM s ORDER BY keys")
    every = [{"a": "ab", "b": f"2026-01-0{number + 1}", "keys": number} for number in range(count)]
    expected = [{name: row[name] for name in columns.split(", ")} for row in every]
    assert encode(rows) == encode(list(rows)) == expected
    assert encode({"first": rows[:1]}) == {"first": expected[:1]}
