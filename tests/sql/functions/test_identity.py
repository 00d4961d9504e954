"""The stored form of a value does not depend on the other values of its column."""

from datetime import date, datetime, time
from decimal import Decimal

import pytest

from streamlog.sql.functions.identity import storable


@pytest.mark.parametrize("kept", [None, (Decimal,)])
def test_storable_converts_a_column_like_each_value(kept):
    column = [
        None,
        True,
        2**70,
        float("nan"),
        "x",
        Decimal("1.50"),
        date(1, 1, 1),
        time(9, 30),
        datetime(2026, 1, 5),
    ]
    mixed = storable([*column, [b"nested"]], kept)
    assert repr(storable(column, kept)) == repr(mixed[:-1])
    assert mixed[-2:] == ["2026-01-05T00:00:00", ["bmVzdGVk"]]
