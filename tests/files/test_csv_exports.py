"""CSV files as banks and spreadsheets export them."""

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
    assert [row["name"] for row in reading.rows] == ["a", "c", "d"] and len(reading.bad) == 1


def test_skip_rows_chooses_the_header() -> None:
    reading = Reading("account,1\n\ncurrency,EUR\nname,x\na,5\n", "b,6\n", skip_rows=3)
    assert (reading.x, reading.warnings) == ([5, 6], [])
    assert Reading("x\n1\n\nname,n\nb,2\n", skip_rows=0).x == [1]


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
def test_formula_error_is_null(error: str) -> None:
    reading = column(["1.5", error, "2"])
    assert reading.x == [1.5, None, 2.0]


@pytest.mark.parametrize("name", ["version", "App Version", "os_ver", "appVersion"])
def test_versions_remain_strings(name: str) -> None:
    content = f"id,{name}\n1,1.1\n2,1.10\n"
    assert [row[name] for row in Reading(content).rows] == ["1.1", "1.10"]
    assert [row[name] for row in Reading(content, types={name: "double"}).rows] == [1.1, 1.1]


def test_other_columns_are_not_taken_for_versions() -> None:
    reading = Reading("version,conversion,turnover\n1,1.10,2.5\n2,1.25,3.5\n")
    assert (reading.rows[0], reading.warnings) == ({"version": 1, "conversion": 1.1, "turnover": 2.5}, [])


@pytest.mark.parametrize(
    "rows",
    [
        "a,5\nb,6\nTotal amount,11\n",
        "a,5\nb,6\nEast Total,11\n",
        "a,5\nb,6\nGesamtergebnis,11\n",
        "a,5\nb,6\nTOTAL:,11\nSource: survey,\n",
        "Total,11\na,5\nb,6\n",
        "a,0.33\nb,0.33\nc,0.33\nSum,1.00\n",
        'a,"1.000,5"\nb,"2,5"\nSumme,"1.003,0"\n',
        "a,0\nTotal,0\n",
    ],
)
def test_totals_row_is_left_out_with_a_note(rows: str) -> None:
    reading = Reading("name,x\n" + rows)
    assert len(reading.rows) == rows.count("\n") - 1 and reading.rows[0]["name"] == "a" and not reading.bad
    assert "was left out" in reading.warnings[0]


@pytest.mark.parametrize(
    ("rows", "line", "column"),
    [
        ("a,5\nb,6\nTotal,12\n", 3, "name"),
        ("a,5\nb,6\nTotal,\n", 3, "name"),
        ("Total,\na,5\nb,6\n", 1, "name"),
        (",kg\na,5\nb,6\n", 1, "x"),
    ],
)
def test_doubtful_row_stops_the_file_unless_types_confirm_it(rows: str, line: int, column: str) -> None:
    [bad] = Reading("name,x\n" + rows).bad
    assert (bad.line, bad.is_fatal) == (line, True) and f"--types {column}=string" in bad.problem
    confirmed = Reading("name,x\n" + rows, types={column: "string"})
    assert len(confirmed.rows) == 3 and not confirmed.bad


@pytest.mark.parametrize(
    "rows",
    ["a,5\nTotally,6\n", ",5\na,6\n,11\n", "a,5\nTotal Recall,5\n", "a,5\nTotal,1\nb,6\n", "a,b\ntotal,c\n"],
)
def test_ordinary_last_row_is_not_taken_for_totals(rows: str) -> None:
    reading = Reading("name,x\n" + rows)
    assert len(reading.rows) == rows.count("\n") and not (reading.warnings or reading.bad)


def test_ip_addresses_are_not_numbers_with_digit_groups() -> None:
    assert column(["192.168.100.200", "10.100.200.100"]).x == ["192.168.100.200", "10.100.200.100"]
    assert column(["1.000.000.000", "2.100.200.100"]).x == [1_000_000_000, 2_100_200_100]
