"""CSV files through the file source: the last row, stored positions and column types."""

import json
import os
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from streamlog import Record, connectors
from streamlog.connectors.files.csv_records import CsvRecords
from streamlog.errors import ConfigError
from streamlog.files.column_types import types_of
from streamlog.files.csv_options import CsvOptions


def typed(records: list[Record]) -> list[list[Any]]:
    rows = [(json.loads(record.value), types_of(record.headers)) for record in records]
    return [list((types.convert(row) if types else row).values()) for row, types in rows]


class GrowingFile:
    """Passes appended content to a new splitter each time, as the source does after a restart."""

    def __init__(self, log: dict[str, Any] | None = None) -> None:
        self.log, self.rest = log or {}, b""
        self.warnings: list[str] = []

    def append(self, content: bytes, is_finished: bool = True) -> list[list[Any]]:
        self.log, self.rest = json.loads(json.dumps(self.log)), self.rest + content
        split, found = CsvRecords(self.log, CsvOptions(), self.warnings.append, [], is_finished), []
        for is_at_end in (False, True):
            records, size = split(self.rest, (), False, is_at_end)
            found, self.rest = found + records, self.rest[size:]
        return typed(found)


def test_last_row_of_a_finished_file_needs_no_newline() -> None:
    file = GrowingFile()
    assert file.append(b"item,code\npen,2\nlamp,030") == [["pen", "2"], ["lamp", "030"]]
    assert file.append(b"") == []
    assert file.append(b"\r\ndesk,4") == [["desk", "4"]]
    assert (file.rest, file.warnings) == (b"", [])


def test_last_row_waits_until_the_file_is_finished() -> None:
    file = GrowingFile()
    assert file.append(b"item,price\npen,2\nlamp,3", is_finished=False) == [["pen", 2]]
    assert file.append(b"0") == [["lamp", 30]]


@pytest.mark.parametrize(("start", "end"), [(b"la", b"mp,x\n"), (b'lamp,"', b'x"\n')])
def test_incomplete_last_row_waits_even_in_a_finished_file(start: bytes, end: bytes) -> None:
    file = GrowingFile()
    assert file.append(b"item,note\npen,y\n" + start) == [["pen", "y"]]
    assert file.append(end) == [["lamp", "x"]]
    assert file.warnings == []


def test_row_that_continues_is_copied_in_full_and_later_rows_wait() -> None:
    file = GrowingFile()
    assert file.append("item,price\nÖl,3".encode()) == [["Öl", 3]]
    assert file.append(b"0") == []
    assert file.append(b"0\npen,1") == [["Öl", 300]]
    assert file.append(b"") == []
    assert file.append(b"2\n") == [["pen", 12]]
    [warning] = file.warnings
    assert "copied again in full" in warning


def test_source_applies_options_and_takes_the_last_row(tmp_path: Path) -> None:
    path = tmp_path / "orders.csv"
    path.write_bytes(b"1.200:01/02/2024:10115\n3:02/02/2024:20095")
    os.utime(path, (0, 0))
    source = connectors.files(
        path,
        format="csv",
        header=False,
        columns=["price", "day", "zip"],
        delimiter=":",
        decimal=",",
        date_order="dmy",
        types={"zip": "string"},
    )
    records, _ = next(source(None))
    assert typed(records) == [[1200, date(2024, 2, 1), "10115"], [3, date(2024, 2, 2), "20095"]]
    assert records[0].value == b'{"price":"1.200","day":"01/02/2024","zip":"10115"}'


def test_named_workbook_is_rejected() -> None:
    with pytest.raises(ConfigError, match="save it as CSV"):
        connectors.files("Orders.XLSX", format="csv")
