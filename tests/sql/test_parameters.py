"""The Python values that a statement accepts as parameters."""

from __future__ import annotations

from datetime import datetime, timedelta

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
