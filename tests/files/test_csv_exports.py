"""CSV files as banks and spreadsheets export them."""

from __future__ import annotations

from datetime import date

import pytest

from streamlog.errors import ConfigError
from tests.files.csv_reading import Reading, column


@pytest.mark.parametrize(
    "content",
    [
        '"Konto:";"Giro";\n\n"Von:";"01.01.2024";\n"Bis:";"31.01.2024";\n"Saldo:";"1,50 EUR";\n\n'
        '"day";"text";"to";"x";\n"15.01.2024";"Miete";"A";"-1.200,00";\n',
        'Description,,Amount\nOpening,,"1,000.00"\nCredits,,0.00\nDebits,,"-1,200.00"\n\n'
        'day,text,to,x\n01/15/2024,Rent,A,"-1,200.00"\n',
    ],
)
def test_summary_that_is_longer_than_the_table_is_skipped(content: str) -> None:
    reading = Reading(content)
    assert [(row["day"], row["x"]) for row in reading.rows] == [(date(2024, 1, 15), -1200.0)]
    [warning] = reading.warnings
    assert "--skip-rows" in warning


def test_wide_row_after_an_empty_row_is_not_a_header() -> None:
    reading = Reading("name,x\na,1\n\nb,two,three\nc,4\nd,5\n")
    assert [row["name"] for row in reading.rows] == ["a", "b", "c", "d"]


def test_skip_rows_chooses_the_header() -> None:
    reading = Reading("account,1\n\ncurrency,EUR\nname,x\na,5\n", "b,6\n", skip_rows=3)
    assert (reading.x, reading.lines, reading.warnings) == ([5, 6], [5, 6], [])
    assert Reading("x\n1\n\nname,n\nb,2\n", skip_rows=0).x == ["1", "name", "b"]


@pytest.mark.parametrize("count", [-1, 1_001, True, "2"])
def test_invalid_skip_rows_is_rejected(count: object) -> None:
    with pytest.raises(ConfigError, match="skip_rows"):
        Reading("x\n1\n", skip_rows=count)


@pytest.mark.parametrize(
    "cells", [[" $1,234.50 ", " $-   ", " $(2.00)"], ["1.234,50 €", " -   € ", "-2,00 €"]]
)
def test_dash_with_a_currency_is_zero(cells: list[str]) -> None:
    reading = column(cells)
    assert (reading.x, reading.warnings) == ([1234.5, 0.0, -2.0], [])


@pytest.mark.parametrize("error", ["#DIV/0!", "#VALUE!", "#NV"])
def test_formula_error_is_null_with_a_warning(error: str) -> None:
    reading = column(["1.5", error, "2"])
    assert reading.x == [1.5, None, 2.0]
    [warning] = reading.warnings
    assert error in warning


@pytest.mark.parametrize("name", ["version", "App Version", "os_ver", "appVersion"])
def test_versions_remain_strings(name: str) -> None:
    content = f"id,{name}\n1,1.1\n2,1.10\n"
    assert [row[name] for row in Reading(content).rows] == ["1.1", "1.10"]
    assert [row[name] for row in Reading(content, types={name: "double"}).rows] == [1.1, 1.1]


def test_other_columns_are_not_taken_for_versions() -> None:
    reading = Reading("version,conversion,turnover\n1,1.10,2.5\n2,1.25,3.5\n")
    assert (reading.rows[0], reading.warnings) == ({"version": 1, "conversion": 1.1, "turnover": 2.5}, [])


@pytest.mark.parametrize("other", ["3.1", "3.9"])
def test_numbers_that_may_be_versions_get_a_warning(other: str) -> None:
    [warning] = column([other, "3.10"]).warnings
    assert "'3.10' is read as the number 3.1" in warning


@pytest.mark.parametrize(
    ("cells", "reason"), [(["$5", "€7"], "'€7' is not in $"), (["5%", "7"], "'7' is not in %")]
)
def test_mixed_units_are_named(cells: list[str], reason: str) -> None:
    reading = column(cells)
    assert reading.x == cells
    assert reason in reading.warnings[0]


@pytest.mark.parametrize(
    ("rows", "line"),
    [
        ("a,5\nb,6\nTotal amount,11\n", 4),
        ("a,5\nb,6\nEast Total,11\n", 4),
        ("a,5\nb,6\nGesamtergebnis,11\n", 4),
        ("a,5\nb,6\nTotal,11\nSource: survey,\n", 4),
        ("a,5\nb,6\n,11\n", 4),
        ("Total,9\n" + "a,1\n" * 9, 2),
    ],
)
def test_totals_row_gets_a_warning(rows: str, line: int) -> None:
    [warning] = Reading("name,x\n" + rows).warnings
    assert f"on line {line}, which was copied like the others; if it holds totals" in warning


@pytest.mark.parametrize("rows", ["a,5\nTotally,6\n", ",5\na,6\n,11\n"])
def test_ordinary_last_row_is_not_taken_for_totals(rows: str) -> None:
    assert not Reading("name,x\n" + rows).warnings


def test_ip_addresses_are_not_numbers_with_digit_groups() -> None:
    assert column(["192.168.100.200", "10.100.200.100"]).x == ["192.168.100.200", "10.100.200.100"]
    assert column(["1.000.000.000", "2.100.200.100"]).x == [1_000_000_000, 2_100_200_100]
