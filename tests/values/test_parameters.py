"""Parameters of SQL statements whose Python types SQL lacks."""

from datetime import time
from enum import Enum
from pathlib import PurePath
from uuid import UUID

import pytest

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


def test_parameter_without_a_sql_type_causes_a_warning(cluster):
    assert "has no SQL type" in str(cluster.sql("SELECT 'a' = ?", object()).warnings)
