"""Tests for constructing, printing and joining `Columns`."""

import itertools
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import streamlog
from streamlog.columns import FIELDS, checked_fields, columns_of, joined
from streamlog.errors import ConfigError
from streamlog.record import Record


def test_columns_can_be_constructed_directly_and_have_a_short_repr() -> None:
    columns = streamlog.Columns("t", 3, range(5, 7), values=[b"a" * 1000, None])
    assert len(columns) == 2 and columns.keys is None and columns.timestamps is None
    assert repr(columns) == "<Columns t-3@5..6 2 records: values>"
    assert repr(streamlog.Columns("t", 0, [])) == "<Columns t-0 0 records: offsets>"


@given(st.lists(st.integers(0, 60), unique=True, min_size=1), st.data())
def test_joined_parts_equal_the_columns_of_all_records(numbers: list[int], data: Any) -> None:
    records = [
        Record("t", 0, number, 1000 + number, b"k%d" % number, None, (("h", b""),))
        for number in sorted(numbers)
    ]
    fields = checked_fields(data.draw(st.lists(st.sampled_from(FIELDS), unique=True)))
    cuts = sorted(data.draw(st.sets(st.integers(1, len(records)))) | {0, len(records)})
    parts = [columns_of(records[a:b], fields) for a, b in itertools.pairwise(cuts)]
    whole = columns_of(records, fields)
    assert isinstance(whole.offsets, range) == (max(numbers) - min(numbers) + 1 == len(numbers))
    assert whole.between(0, 1) == columns_of(records[:1], fields)
    assert joined(parts) == whole
    there = (whole.keys, whole.values, whole.timestamps, whole.headers)
    assert [column is not None for column in there] == [field in fields for field in FIELDS]


@pytest.mark.parametrize("fields", ["value", ("values",), ("value", 3), 7, [["key"]], None])
def test_invalid_fields_are_rejected(fields: Any) -> None:
    with pytest.raises(ConfigError, match="'key', 'value', 'timestamp', 'headers'"):
        checked_fields(fields)
