"""examples/price_files.py reads the same prices from files saved by different programs."""

import gzip
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

JANUARY_31, FEBRUARY_1 = 1_706_659_200_000, 1_706_745_600_000
ROWS = [("AAA", 1234.5, JANUARY_31), ("BBB", 500.0, FEBRUARY_1)]
PLAIN = "symbol,date,price\nAAA,2024-01-31,1234.5\nBBB,2024-02-01,500\n"


def read(example: ModuleType, path: Path, content: str | bytes, **layout: str) -> list[Any]:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return [
        (row.symbol, row.price, row.timestamp_ms)
        for row in example.read_prices(path, example.Layout(**layout))
    ]


@pytest.mark.parametrize(
    "content",
    [
        PLAIN,
        PLAIN.encode("utf-8-sig"),
        PLAIN.replace(",", "\t"),
        PLAIN.replace("\n", "\r\n"),
        PLAIN.upper(),
        PLAIN.replace("symbol,date,price", "Ticker , Timestamp , Close "),
        "price,symbol,date\n1234.5,AAA,2024-01-31\n500,BBB,2024-02-01\n",
        'symbol, date, price\nAAA, 2024-01-31, "1,234.50"\nBBB, 2024-02-01, $500.00\n',
        "sep=;\nsymbol;date;price\nAAA;31.01.2024;1.234,50 €\nBBB;01.02.2024;500,00 €\n",
        "symbol;date;price\nAAA;31.01.2024;1\u202f234,5\nBBB;01.02.2024;5e2\n",
        "symbol,date,price\n\uff21AA,2024-01-31,\uff11234.5\nBBB,2024-02-01,500\u00a0\n",
        "Symbol,Date,Price\nAAA,1/31/2024,1234.5\nBBB,2/1/2024,500\n",
        "Symbol,Date,Price\nAAA,31/01/2024 00:00,1234.5\nBBB,01/02/2024 00:00,500\n",
        "Quotes,,\n,,\nsymbol,date,price\nAAA,Jan 31 2024,1234.5\nBBB,Feb 1 2024,500\n",
        "Details,,Price\nsymbol,date,price\nAAA,2024-01-31T00:00:00Z,1234.5\nBBB,2024-02-01T00:00:00+00:00,500\n",
    ],
)
def test_all_file_formats_give_the_same_rows(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str], content: str | bytes
) -> None:
    assert read(example, tmp_path / "ticks.csv", content) == ROWS
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    "row", [",,", "  ", "CCC", "CCC,2024-02-01", "CCC,2024-02-01,", "CCC,2024-02-01,NaN", "CCC,2024-02-01,inf",
            "CCC,2024-02-01,#N/A", "CCC,2024-02-01,1.2.3", "Total,,1734.5"],
)  # fmt: skip
def test_rows_without_a_price_are_skipped_and_counted(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str], row: str
) -> None:
    path = tmp_path / "ticks.csv"
    assert read(example, path, f"{PLAIN}{row}\n\n") == ROWS
    assert capsys.readouterr().err == f"{path}: skipped 1 row with a missing symbol or price or time\n"
    assert read(example, path, PLAIN.replace("AAA", f"{row}\n{row}\nAAA")) == ROWS
    assert "skipped 2 rows" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("content", "option", "formats"),
    [
        ("symbol;price\nA;1.234\nB;2.345\n", "decimal", {".": [1.234, 2.345], ",": [1234, 2345]}),
        ("symbol\tprice\nA\t1,234\n", "decimal", {".": [1234], ",": [1.234]}),
        (
            "price,date\n1,03/04/2024\n",
            "time_format",
            {"%m/%d/%Y": [1_709_510_400_000], "%d/%m/%Y": [1_712_102_400_000]},
        ),
    ],
)
def test_ambiguous_format_requires_an_option(
    example: ModuleType, tmp_path: Path, content: str, option: str, formats: dict[str, list[float]]
) -> None:
    path = tmp_path / "ticks.csv"
    with pytest.raises(SystemExit) as raised:
        read(example, path, content)
    for choice, values in formats.items():
        assert f"--{option.replace('_', '-')} '{choice}'" in str(raised.value)
        rows = read(example, path, content, **{option: choice})
        assert [row[1 if option == "decimal" else 2] for row in rows] == values


def test_comma_separated_file_uses_a_decimal_point(example: ModuleType, tmp_path: Path) -> None:
    assert [row[1] for row in read(example, tmp_path / "t.csv", 'price\n1.234\n"43,250"\n')] == [
        1.234,
        43_250,
    ]


def test_unparseable_times_are_reported(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "ticks.csv"
    assert read(example, path, "price,date\n1,45322\n") == [("", 1, None)]
    assert capsys.readouterr().err == f"{path}: cannot parse the time in 1 row; set --time-format\n"


@pytest.mark.parametrize("content", ["", "a,b\n1,2\n"])
def test_missing_price_column_is_reported(example: ModuleType, tmp_path: Path, content: str) -> None:
    with pytest.raises(
        SystemExit,
        match=r"has no column named price or close \(columns: (none|a, b)\); select one with --price-column",
    ):
        read(example, tmp_path / "ticks.csv", content)


def test_compressed_file_is_read(example: ModuleType, tmp_path: Path) -> None:
    assert read(example, tmp_path / "ticks.csv.gz", gzip.compress(PLAIN.encode())) == ROWS
