"""Helpers for the tests of the CSV reader."""

import csv
import io
import json
from typing import Any

from streamlog.files.bad_rows import BadRow
from streamlog.files.column_types import column_types
from streamlog.files.csv_options import csv_options
from streamlog.files.csv_reader import CsvReader


class Reading:
    """The result of reading batches of content, with a new reader and a JSON round trip of the state each."""

    def __init__(self, *batches: str | bytes, **options: Any) -> None:
        self.warnings: list[str] = []
        self.strings: list[dict[str, Any]] = []
        self.rows: list[dict[str, Any]] = []
        self.bad: list[BadRow] = []
        self.state: dict[str, Any] = {}
        for content in batches:
            self.add(content, **options)

    def add(self, content: str | bytes, **options: Any) -> None:
        data = content.encode() if isinstance(content, str) else content
        batch = CsvReader(self.state, csv_options("csv", **options), self.warnings.append).read(
            data, True, True
        )
        self.state = json.loads(json.dumps(self.state))
        assert batch.size == len(data) or not data.strip()
        self.bad += batch.bad
        for value, types in zip(batch.values, batch.types, strict=True):
            self.strings.append(json.loads(value))
            self.rows.append(column_types(types or b"{}").convert(json.loads(value)))

    @property
    def x(self) -> list[Any]:
        """The converted values of the column `x`."""
        return [row["x"] for row in self.rows]


def column(*batches: list[str], separator: str = ",", **options: Any) -> Reading:
    """Read batches of cells as the column `x`, next to a column of strings."""
    contents = []
    for number, cells in enumerate(batches):
        content = io.StringIO()
        rows = [["name", "x"]] * (number == 0) + [["item", cell] for cell in cells]
        csv.writer(content, delimiter=separator).writerows(rows)
        contents.append(content.getvalue())
    return Reading(*contents, **options)
