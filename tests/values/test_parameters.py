"""Parameters of SQL statements whose Python types SQL lacks."""

from datetime import time
from enum import Enum
from pathlib import PurePath
from uuid import UUID

import pytest

from streamlog.errors import SqlError
from tests.values.topics import EAST
from tests.values.topics import cluster as cluster

Color = Enum("Color", {"RED": "red"})


@pytest.mark.parametrize(
    ("type", "value"),
    [
        ("STRING", UUID(int=7)),
        ("STRING", Color.RED),
        ("STRING", PurePath("a")),
        ("ARRAY<STRING>", (UUID(int=7),)),
        ("BYTES", bytearray(b"a")),
        ("TIME", time(10, tzinfo=EAST)),
    ],
)
def test_parameter_matches_the_row_that_it_inserted(cluster, type, value):
    cluster.sql(f"CREATE STREAM s (x {type}) WITH (partitions=2)")
    cluster.sql("INSERT INTO s VALUES (?)", value)
    found = cluster.sql("SELECT 1 FROM s WHERE x = ? AND x IN (?)", value, value)
    assert (len(list(found)), found.warnings) == (1, ())


@pytest.mark.parametrize("condition", ["x = ?", "? <> x", "x IN (?)", "x < ?", "x BETWEEN 0 AND ?"])
def test_parameter_without_a_sql_type_cannot_be_compared(cluster, condition):
    cluster.sql("CREATE STREAM s (x INT) WITH (partitions=2); INSERT INTO s VALUES (1)")
    cluster.sql(f"SELECT x FROM s WHERE {condition}", None)
    with pytest.raises(SqlError, match="type object cannot be compared"):
        cluster.sql(f"SELECT x FROM s WHERE {condition}", object())


@pytest.mark.parametrize("value", [{1}, range(2)], ids=lambda value: type(value).__name__)
def test_other_collections_can_be_searched(cluster, value):
    found = cluster.sql("SELECT ARRAY_CONTAINS(?, 1), ARRAY_CONTAINS(?, 2)", value, value)
    assert (list(found), found.warnings) == ([(True, False)], ())
