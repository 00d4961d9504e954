"""Detection of the layout of CSV files, and conversion of their rows to JSON."""

import random
from typing import Any

import pytest

from streamlog.errors import ConfigError, UnsupportedOperationError
from streamlog.files import csv_reader, csv_rows
from streamlog.files.csv_options import CsvOptions, csv_options
from streamlog.files.csv_reader import CsvReader
from tests.files.csv_reading import Reading

ROWS = [{"id": "007", "city": "Köln", "price": "1.234,50"}, {"id": "8", "city": "Bad Ems", "price": None}]
PLAIN = 'id,city,price\n007,Köln,"1.234,50"\n8,Bad Ems,\n'
GERMAN = "id;city;price\n007;Köln;1.234,50\n8;Bad Ems;\n"


@pytest.mark.parametrize(
    "content",
    [
        PLAIN,
        PLAIN[:-1],
        PLAIN.replace("\n", "\r\n"),
        PLAIN.replace("\n", "\r\r\n"),
        PLAIN.replace("\n", "\r"),
        GERMAN,
        GERMAN.replace(";", "\t"),
        GERMAN.replace(";", "|"),
        GERMAN.replace("\n", "\n\n"),
        GERMAN.replace("8;", ";;\n ; ;\n8;"),
        "sep=;\r\n" + GERMAN,
        "sep=:\r\n" + GERMAN.replace(";", ":"),
        "Orders of May\n\n" + GERMAN,
        "Orders of May;;\n;;\nin euros;;\n" + GERMAN,
        "\n" * 2000 + GERMAN,
        GERMAN.replace(";", "; "),
        PLAIN.replace("id,city", '"id "," city"'),
        'id,city,price,,\n007,Köln,"1.234,50",,\n8,Bad Ems,,,\n',
    ],
    ids=lambda content: ascii(content[-70:]),
)
def test_layouts_give_the_same_rows_without_warnings(content: str) -> None:
    reading = Reading(content)
    assert (reading.strings, reading.warnings) == (ROWS, [])
    assert reading.rows[0] == {"id": "007", "city": "Köln", "price": 1234.5}


@pytest.mark.parametrize(
    "above", ["Exported;2024-05-01\nBy;Ann\n\n", "Exported;2024-05-01;\n;;\n", "# units: none; sorted\n"]
)
def test_export_details_above_the_table_are_skipped_with_a_note(above: str) -> None:
    reading = Reading(above + "id;city;price\n007;Köln;1.234,50\n8;Ulm;2\n")
    assert reading.strings[0] == ROWS[0]
    [warning] = reading.warnings
    assert "above its table" in warning


@pytest.mark.parametrize(
    ("header", "names"),
    [
        ("price,price,Price", ["price", "price_2", "Price_3"]),
        (",a,,b", ["column_1", "a", "column_3", "b"]),
        ('"Price\n(EUR)",a b,c,d', ["Price (EUR)", "a b", "c", "d"]),
        ("2023,2024,2025", ["2023", "2024", "2025"]),
        (",0,1", ["column_1", "0", "1"]),
    ],
)
def test_column_names(header: str, names: list[str]) -> None:
    cells = [str(number) for number in range(len(names))]
    reading = Reading(f"{header}\n{','.join(cells)}\n")
    assert reading.strings == [dict(zip(names, cells, strict=True))]
    assert ["--header-row no" in warning for warning in reading.warnings] == [True] * header[-1].isdigit()


@pytest.mark.parametrize(
    "content",
    [
        "1,Oulu,9.50\n2,Turku,3.00\n",
        "Oulu,2024-01-01,\nTurku,2024-01-02,3\n",
        "Oulu,1999,x\nTurku,2004,y\n",
        "Oulu,n/a,true\nTurku,5,false\n",
        "1,Oulu,9.50\n",
    ],
)
def test_first_row_that_looks_like_data_is_a_record(content: str) -> None:
    reading = Reading(content)
    assert len(reading.rows) == content.count("\n")
    assert list(reading.rows[0]) == ["column_1", "column_2", "column_3"]
    assert "has no header row" in reading.warnings[0] and "--columns" in reading.warnings[0]


@pytest.mark.parametrize(
    ("content", "options", "rows"),
    [
        (
            "a,b\nc,d\n",
            {"header": False},
            [{"column_1": "a", "column_2": "b"}, {"column_1": "c", "column_2": "d"}],
        ),
        ("1,2\n3,4\n", {"header": True}, [{"1": 3, "2": 4}]),
        ("1,2\n3,4\n", {"columns": ["a", "b"]}, [{"a": 1, "b": 2}, {"a": 3, "b": 4}]),
        ("x,y\n3,4\n", {"columns": ["a", "b"]}, [{"a": 3, "b": 4}]),
        ("A,B\nc,d\n", {"columns": ["a", "b"]}, [{"a": "c", "b": "d"}]),
        ("a\n1,5\n2,5\n", {"delimiter": ";"}, [{"a": 1.5}, {"a": 2.5}]),
        ('a^b\n1^"x\ny"\n', {"delimiter": "^"}, [{"a": 1, "b": "x\ny"}]),
        ("a;b\tc\n1;2\t3\n", {"delimiter": "tab"}, [{"a;b": "1;2", "c": 3}]),
    ],
)
def test_options_settle_the_layout(content: str, options: dict[str, Any], rows: list[dict[str, Any]]) -> None:
    reading = Reading(content, **options)
    assert (reading.rows, reading.warnings) == (rows, [])


def test_last_column_needs_no_name() -> None:
    assert Reading("a,b,\n1,2,\n1,2,3\n").strings[1] == {"a": "1", "b": "2", "column_3": "3"}


@pytest.mark.parametrize(
    ("row", "problem"),
    [
        ("z", "1 cells instead of 2"),
        ("z,1,,5", "4 cells instead of 2"),
        ('"say \\"hi\\"",3', "after a closing quote"),
        ('"open,3', "unclosed quote"),
        ("# checked by Ann,", "comment"),
    ],
)
def test_irregular_rows_are_rejected_with_their_line(row: str, problem: str) -> None:
    reading = Reading(f'a,b\n"x\ny",1\na,b\n{row}\nz,2\n')
    [bad] = reading.bad
    assert [row["b"] for row in reading.rows] == [1, 2]
    assert (bad.line, bad.text, bad.is_fatal) == (4, row.encode(), False) and problem in bad.problem


def test_cells_are_unchanged_in_the_json() -> None:
    cells = ["=1+1", "'=1", "007", "1e5", "TRUE", "null", 'say "x"\n;', "a\u00a0b ", "1\u202f234,5"]
    cells.append('long, "and" quoted' * 20_000)
    quoted = [f'"{cell.replace(chr(34), chr(34) * 2)}"' for cell in cells]
    reading = Reading("n,t\n" + "".join(f"1, {cell}\n" for cell in quoted))
    assert [row["t"] for row in reading.strings] == cells


def test_single_column() -> None:
    assert Reading("name\nann\n\nbob\n").rows == [{"name": "ann"}, {"name": "bob"}]
    assert Reading("name\n").rows == Reading("").rows == []


def test_content_split_at_any_byte_gives_the_same_rows() -> None:
    content = 'Title\n\nid;note\r\n1;"a\n""b"";"\r\n2;ö\r\n3;""\r\n4;"x"'.encode()
    expected = CsvReader({}, CsvOptions(), pytest.fail).read(content, True, True)
    assert len(expected.values) == 4
    for end in range(len(content)):
        reader = CsvReader({}, CsvOptions(), pytest.fail)
        first = reader.read(content[:end], False, False)
        assert first.values + reader.read(content[first.size :], True, True).values == expected.values


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"PK\x03\x04\x14\0", "workbook"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1", "workbook"),
        (b"%PDF-1.7\n", "PDF"),
        (b"a\n" + random.Random(1).randbytes(2000), "binary"),
        ("a,b\n1,2\n".encode("utf-16-le"), "UTF-16"),
        (b"a,b\n1,K\xf6ln\n", "--encoding cp1252"),
        (b'"a"x,b\n1,2\n', "broken quotes in its header"),
        (b"<!DOCTYPE html>\n<p>Sign in", "HTML"),
        (b'{"a":1,"b":2}\n', "--format json"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_other_formats_are_rejected(content: bytes, message: str) -> None:
    with pytest.raises(UnsupportedOperationError, match=message):
        Reading(content)


def test_row_over_the_size_limit_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(csv_reader, "ROW_BYTES_MAX", 8)
    monkeypatch.setattr(csv_rows, "ROW_BYTES_MAX", 8)
    with pytest.raises(UnsupportedOperationError, match="row of more than"):
        CsvReader({}, CsvOptions(), pytest.fail).read(b"0123456789", False, True)


def test_changed_options_are_reported() -> None:
    reading = Reading("a;x\nb;1.234\n", types={"x": "string"})
    reading.add("c;1.234\n", decimal=",")
    reading.add("d;1.234\n", decimal=",")
    assert reading.x == ["1.234", 1234, 1234]
    assert len(reading.warnings) == 1 and "copy it to a new topic" in reading.warnings[0]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"encoding": "latin-99"}, "such as 'cp1252'"),
        ({"format": "parquet", "encoding": "latin-1"}, "with format='csv'"),
        ({"header": "yes"}, "true or false"),
        ({"delimiter": "::"}, "one ASCII character"),
        ({"decimal": ";"}, "'.' or ','"),
        ({"date_order": "ydm"}, "'dmy', 'mdy' or 'ymd'"),
        ({"columns": "a,b"}, "a list"),
        ({"columns": ["a", "A"]}, "distinct"),
        ({"types": ["a"]}, "a mapping"),
        ({"types": {"a": "money"}}, "one of the types string, boolean"),
    ],
)
def test_invalid_options_are_rejected(options: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        csv_options(**{"format": "csv", **options})
