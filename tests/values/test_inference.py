"""The common kind of a field's values, and the columns within nested ones."""

from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from streamlog.values.inference import LONG, MIXED, common_kind, kind_of, kinds_of, nested_columns, promoted


@pytest.mark.parametrize(
    ("kinds", "exact", "approximate"),
    [
        ("string", "string", "string"),
        ("integer long", "integer", "integer"),
        ("integer double", "double", "double"),
        ("long double", "decimal", "double"),
        ("integer decimal", "decimal", "decimal"),
        ("double decimal", "decimal", "double"),
        ("date timestamp", "timestamp", "timestamp"),
        ("timestamp timestamptz", MIXED, MIXED),
        ("integer boolean", MIXED, MIXED),
        ("array object", MIXED, MIXED),
    ],
)
def test_common_kind(kinds, exact, approximate):
    kinds = set(kinds.split())
    assert (common_kind(kinds), common_kind(kinds, is_exact=False)) == (exact, approximate)


def test_kind_of_an_integer_depends_on_its_size():
    integers = [2**53, -(2**53), 2**53 + 1, -(2**63), 2**63, -(2**63) - 1]
    assert list(map(kind_of, integers)) == ["integer", "integer", LONG, LONG, "decimal", "decimal"]


def test_nulls_have_no_kind_and_time_zones_have_their_own():
    naive = datetime(2024, 3, 1)
    assert kinds_of([None, True, naive.replace(tzinfo=UTC), naive]) == {
        *("boolean", "timestamptz", "timestamp")
    }


def test_promoted_values_keep_their_meaning():
    assert [promoted(value, "decimal") for value in (0.1, 2**64, None)] == [Decimal("0.1"), 2**64, None]
    assert promoted(date(2024, 3, 1), "timestamp") == datetime(2024, 3, 1)


def test_nested_columns():
    columns = dict(nested_columns([{"a": [1, None]}, None, {"a": 2}, [3]]))
    assert list(columns.items())[1:] == [((None,), [3]), (("a",), [[1, None], 2]), (("a", None), [1, None])]
