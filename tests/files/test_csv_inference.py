"""Inference of the types of CSV columns, checked through the values that their header converts them to."""

import random
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest

from streamlog.errors import UnsupportedOperationError
from streamlog.files.column_types import HEADER, column_types, types_of
from tests.files.csv_reading import Reading, column

MARCH = [date(2024, 3, 1), date(2024, 3, 31)]
AFTERNOON = datetime(2024, 3, 31, 14, 30)


def same(found: list[Any], expected: list[Any]) -> bool:
    """Compare values and their types, because 1 == 1.0 == True."""
    return found == expected and list(map(type, found)) == list(map(type, expected))


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (["1", "-20", "", "0", "+3 "], [1, -20, None, 0, 3]),
        (["9223372036854775807"], [2**63 - 1]),
        (["1", "2.5", ".5", "1E-3"], [1.0, 2.5, 0.5, 0.001]),
        (["1.234", "5.678"], [1.234, 5.678]),
        (["0.30000000000000004", "0.10000000000000001"], [0.1 + 0.2, 0.1]),
        (["12345678901234567.89", "1"], [Decimal("12345678901234567.89"), Decimal(1)]),
        (["9007199254740993", "0.5"], [Decimal(2**53 + 1), Decimal("0.5")]),
        (["9.50", "1,200.00"], [9.5, 1200.0]),
        (["1,200", "1,200,000", "12,34,567"], [1200, 1_200_000, 1_234_567]),
        (["1.200,5", "3", "1.200"], [1200.5, 3.0, 1200.0]),
        (["0,125", "1,250"], [0.125, 1.25]),
        (["1 200,5", "1\u00a0200", "1\u202f200"], [1200.5, 1200.0, 1200.0]),
        (["1'200.50"], [1200.5]),
        (["(5)", "5-", "\u22125"], [-5, -5, -5]),
        (["$1,200.50", "-$3", "($4)", "$-5", "6"], [1200.5, -3.0, -4.0, -5.0, 6.0]),
        (["1.200,50 €"], [1200.5]),
        (["true", "FALSE", "Yes", "no"], [True, False, True, False]),
        (["2024-03-01", "2024/3/31"], MARCH),
        (["Mar 1 2024", "Sunday, March 31st, 2024"], MARCH),
        (["01-Mar-24", "31\u00a0March  2024"], MARCH),
        (["01/03/2024", "31/03/2024"], MARCH),
        (["3/1/24", "3/31/24"], MARCH),
        (["01.03.2024", "1.4.2024"], [MARCH[0], date(2024, 4, 1)]),
        (
            ["2024-03-31 14:30:00", "2024-03-31T14:30", "2024-03-01"],
            [AFTERNOON, AFTERNOON, datetime(2024, 3, 1)],
        ),
        (
            ["3/31/2024 2:30 PM", "3/31/2024 12:00:00.5 AM"],
            [AFTERNOON, datetime(2024, 3, 31, 0, 0, 0, 500_000)],
        ),
        (
            ["2024-03-31T14:30:00Z", "2024-03-31 16:30:00+02", "Sun, 31 Mar 2024 09:00:00 -0530"],
            [AFTERNOON.replace(tzinfo=UTC)] * 3,
        ),
        (["14:30", "2:30:05 pm"], [time(14, 30), time(14, 30, 5)]),
    ],
    ids=ascii,
)
def test_clear_columns_are_typed_without_warnings(cells: list[str], values: list[Any]) -> None:
    reading = column(cells)
    assert same(reading.x, values)
    assert reading.warnings == []
    assert [row["x"] or "" for row in reading.strings] == cells


@pytest.mark.parametrize(
    "cells",
    [
        ["007", "8"],
        [*map(str, range(1, 500)), "0123"],
        ["+358401234567", "+4915112345678"],
        ["1.2.10", "1.3.11"],
        ["10.0.0.1", "192.168.1.1"],
        ["NO"],
        ["NA", "EU"],
        ["1_000"],
        ["2024-03"],
        ["Ann", "Bob", "42"],
    ],
    ids=lambda cells: cells[-1],
)
def test_identifiers_and_words_remain_strings(cells: list[str]) -> None:
    reading = column(cells)
    assert (reading.x, reading.warnings) == (cells, [])


@pytest.mark.parametrize(
    ("cells", "separator", "option", "options", "values"),
    [
        (["1.234", "5"], ";", "--decimal", {"decimal": ","}, [1234, 5]),
        (["1,234", "5"], ";", "--decimal", {"decimal": ","}, [1.234, 5.0]),
        (["1,234", "5"], "\t", "--decimal", {"decimal": "."}, [1234, 5]),
        (["01/03/2024"], ",", "--date-order", {"date_order": "dmy"}, MARCH[:1]),
        (["03/01/2024"], ",", "--date-order", {"types": {"X": "date:mdy"}}, MARCH[:1]),
        (["24-03-01", "24-03-31"], ",", "--date-order", {"date_order": "ymd"}, MARCH),
        (["1,200", "950"], ",", "--decimal", {"decimal": "."}, [1200, 950]),
    ],
)
def test_ambiguous_column_is_rejected_until_an_option_settles_it(
    cells: list[str], separator: str, option: str, options: dict[str, Any], values: list[Any]
) -> None:
    with pytest.raises(UnsupportedOperationError, match=f"{cells[0]}.*'x'.*{option}"):
        column(cells, separator=separator)
    settled = column(cells, separator=separator, **options)
    assert same(settled.x, values) and settled.warnings == []


def test_spelling_that_does_not_matter_is_not_asked_for() -> None:
    assert column(["1.234", "5"], separator="\t").x == [1.234, 5.0]
    assert column(["01/03/2024", "02/03/2024", "soon"]).x == ["01/03/2024", "02/03/2024", "soon"]


def test_other_columns_settle_an_ambiguous_one() -> None:
    reading = Reading("x;price;start;end\n1.234;9,50;01/03/2024;31/03/2024\n")
    assert reading.rows == [{"x": 1234, "price": 9.5, "start": MARCH[0], "end": MARCH[1]}]
    assert reading.warnings == []


@pytest.mark.parametrize(
    "cells",
    [
        ["1", "2", "approx. 3"],
        ["1.5", "2.5", "3,5"],
        ["1", "2", "1e999"],
        ["$1", "$2", "€3"],
        ["1%", "2%", "3"],
        ["2024-01-01", "2024-01-02", "2024-02-30"],
        ["31/01/2024", "30/01/2024", "01/31/2024"],
        ["2024-01-01 10:00Z", "2024-01-01 11:00Z", "2024-01-01 12:00"],
        ["yes", "no", "maybe"],
    ],
    ids=lambda cells: ascii(cells[-1]),
)
def test_cell_that_does_not_fit_is_kept(cells: list[str]) -> None:
    """In the first batch it makes the column a string. Later it is a string only in its own record."""
    early = column(cells)
    assert early.x == cells
    late = column(cells[:2], cells[::-1])
    assert [isinstance(value, str) for value in late.x] == [False, False, True, False, False]
    assert late.x[2] == cells[-1] and not early.warnings + late.warnings


@pytest.mark.parametrize(
    ("first", "later", "values"),
    [
        (["1"], ["2.5", "3"], [1, 2.5, 3.0]),
        (["1"], ["2,5"], [1, 2.5]),
        (["2.5"], ["1,200", "3"], [2.5, 1200.0, 3.0]),
        (["2,5"], ["1.200"], [2.5, 1200.0]),
        ([""], ["1"], [None, 1]),
        (["a"], ["1"], ["a", "1"]),
        (["1"], ["007", "2"], [1, "007", 2]),
        (["1"], ["5%"], [1, "5%"]),
        (["31/03/2024"], ["01/03/2024"], MARCH[::-1]),
        (["2024-03-01"], ["2024-03-31 14:30"], [MARCH[0], AFTERNOON]),
    ],
)
def test_later_batches_continue_from_the_stored_type(
    first: list[str], later: list[str], values: list[Any]
) -> None:
    assert same(column(first, later, separator=";").x, values)


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (["1", "N/A", "NaN", "-"], [1, None, None, None]),
        (["12.5%", "100%", "0"], [0.125, 1.0, 0.0]),
        (["5 kg", "12 kg"], ["5 kg", "12 kg"]),
    ],
)
def test_null_markers_percentages_and_units(cells: list[str], values: list[Any]) -> None:
    reading = column(cells)
    assert same(reading.x, values) and not reading.warnings


@pytest.mark.parametrize(
    ("kind", "cells", "values"),
    [
        ("string", ["1", "N/A"], ["1", "N/A"]),
        ("int", ["007", "12.0"], [7, 12]),
        ("double", ["1", "$2"], [1.0, 2.0]),
        ("decimal", ["9,50"], [Decimal("9.50")]),
        ("boolean", ["1", "N"], [True, False]),
        ("date", ["20240301"], MARCH[:1]),
        ("timestamp", ["2024-03-01"], [datetime(2024, 3, 1)]),
    ],
)
def test_declared_types(kind: str, cells: list[str], values: list[Any]) -> None:
    reading = column(cells, types={"x": kind})
    assert same(reading.x, values) and reading.warnings == []


def test_declared_type_keeps_cells_that_do_not_fit() -> None:
    reading = column(["1", "1.5", "many"], types={"x": "integer", "y": "date"})
    assert reading.x == [1, "1.5", "many"]
    assert "no column 'y'" in reading.warnings[0]
    zones = column(["2024-03-31 14:30", "2024-03-31 14:30Z"], types={"x": "timestamp"})
    assert zones.x == [AFTERNOON, "2024-03-31 14:30Z"]


def test_asterisk_declares_all_other_columns() -> None:
    assert Reading("a,b\n1,2\n", types={"*": "string", "b": "double"}).rows == [{"a": "1", "b": 2.0}]


@pytest.mark.parametrize(("group", "mark"), [(",", "."), (".", ","), (" ", ","), ("'", "."), ("", ",")])
def test_random_amounts_survive_formatting(group: str, mark: str) -> None:
    generator = random.Random(group + mark)
    amounts = [generator.randint(-(10**power), 10**power) / 100 for power in range(1, 14) for _ in range(20)]
    cells = [f"{amount:,.2f}".translate({ord(","): group, ord("."): mark}) for amount in amounts]
    reading = column(cells[:50], cells[50:], separator=";")
    assert (reading.x, reading.warnings) == (amounts, [])


def test_foreign_or_malformed_header_loses_nothing() -> None:
    assert types_of([("file", b"a")]) is None
    for header in (b"\xff", b"[]", b'{"a":"money"}', b'{"a":"date:xyz"}'):
        assert column_types(header).convert({"a": "1"}) == {"a": "1"}
    types = types_of([(HEADER, b'{"a":"integer","b":"date","c":"double"}')])
    assert types is not None and types.convert({"a": [1], "b": "soon"}) == {"a": [1], "b": "soon"}
