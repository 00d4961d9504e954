"""Detection of the layout of CSV files, and conversion of their rows to JSON."""

from __future__ import annotations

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
def test_export_details_above_the_table_are_skipped_with_a_warning(above: str) -> None:
    reading = Reading(above + "id;city;price\n007;Köln;1.234,50\n8;Ulm;2\n")
    assert reading.strings[0] == ROWS[0]
    [warning] = reading.warnings
    assert "above its table" in warning


@pytest.mark.parametrize(
    ("encoding", "city"), [(None, "Köln"), ("cp1251", "Омск"), ("gbk", "联通"), ("gbk", "Köln")]
)
def test_other_encodings(encoding: str | None, city: str) -> None:
    """Some GBK strings are also valid UTF-8, so the encoding is not chosen row by row."""
    actual = "utf-8" if city == "Köln" and encoding else encoding or "latin-1"
    content = f"id,city\n1,{city}\n2,Омск\n" if encoding else f"id,city\n1,{city}\n"
    reading = Reading(content.encode(actual), encoding=encoding)
    assert reading.strings[0] == {"id": "1", "city": city}
    assert len(reading.warnings) == (encoding is None)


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
    "content", ["ann,active\nbob,active\n", "ann,ann@example.org\nbob,bob@example.org\n"]
)
def test_doubtful_header_of_strings_is_reported(content: str) -> None:
    [warning] = Reading(content).warnings
    assert "--header-row no" in warning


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


def test_rows_of_another_width_lose_nothing_and_are_reported() -> None:
    reading = Reading("a,b\n1\n1,2,3,,5\n")
    assert reading.strings == [{"a": "1", "b": None}, {"a": "1", "b": "2", "column_3": "3", "column_5": "5"}]
    assert "only 1 of 2 cells on line 2" in reading.warnings[0]
    assert "5 cells on line 3" in reading.warnings[1]


@pytest.mark.parametrize(
    ("row", "count", "warning"),
    [
        ("a,b", 2, "repeats its header on line 5"),
        ("Total,3", 3, "labeled 'Total' on line 5"),
        ('"say \\"hi\\"",3', 3, "after a closing quote or a stray carriage return on line 5"),
        ('"open,3', 3, "unclosed quote"),
    ],
)
def test_suspicious_rows_are_reported_with_their_line(row: str, count: int, warning: str) -> None:
    reading = Reading('a,b\n"x\ny",1\n', f"z,2\n{row}\n")
    assert reading.lines == [2, 4, 5][:count]
    assert warning in reading.warnings[0]


def test_cells_are_unchanged_in_the_json() -> None:
    cells = ["=1+1", "'=1", "007", "1e5", "TRUE", "null", 'say "x"\n;', "a\u00a0b ", "1\u202f234,5", "a\0"]
    cells.append('long, "and" quoted' * 20_000)
    quoted = [f'"{cell.replace(chr(34), chr(34) * 2)}"' for cell in cells]
    reading = Reading("n,t\n" + "".join(f"1, {cell}\n" for cell in quoted))
    assert [row["t"] for row in reading.strings] == cells
    assert len(reading.warnings) == 1 and "the apostrophe" in reading.warnings[0]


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
    reading = Reading("a;x\nb;1.234\n")
    reading.add("c;1.234\n", decimal=",")
    reading.add("d;1.234\n", decimal=",")
    assert reading.x == ["1.234", 1234, 1234]
    assert len(reading.warnings) == 2 and "copy it to a new topic" in reading.warnings[1]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"encoding": "utf-16"}, "byte order mark"),
        ({"encoding": "latin-99"}, "such as 'cp1251'"),
        ({"format": "json", "encoding": "latin-1"}, "with format='csv'"),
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
