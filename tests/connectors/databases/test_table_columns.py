"""A batch that is written as columns leaves the same table as one that is written by rows."""

import time

import msgspec
import pytest

from streamlog.connectors.databases import row_statements, sql_sink
from tests.connectors.databases.helpers import csv_row, export, run, send_records

TYPES = {"id": "integer", "price": "double:,", "paid": "boolean", "at": "timestamp", "day": "date:dmy"}


@pytest.mark.parametrize("key", [None, b"%d", b'{"id":"%d"}'])
def test_columns_equal_rows(cluster, url: str, monkeypatch, key: bytes | None) -> None:
    now_ms = int(time.time() * 1000)
    for numbers in (range(2), range(60)):
        records = []
        for n in numbers:
            cells = {"price": f"1.00{n % 10},5", "paid": ["yes", "no", ""][n % 3], "day": "01.03.2026"}
            at = ["2026-03-01 12:00:00", "2026-03-01T12:00:00.25", "n/a"][n % 3]
            row = csv_row(TYPES, id=str(n % 40), at=at, **cells, **{"a b?": f"0{n}"})
            records.append(msgspec.structs.replace(row, key=key and key % (n % 40), timestamp=now_ms))
        for topic in ("by_rows", "by_columns"):
            send_records(cluster, topic, *records)
        with monkeypatch.context() as patch:
            for module in (sql_sink, row_statements):
                patch.setattr(module, "ROWS_MIN", 1_000)
            export(cluster, url, "by_rows", key_ignore=False)
        with monkeypatch.context() as patch:
            if len(records) >= sql_sink.ROWS_MIN:
                patch.delattr(sql_sink.SqlSink, "_changes")
            export(cluster, url, "by_columns", key_ignore=False)
    expected = run(url, "SELECT * FROM by_rows")
    assert len(expected) == (40 if key else 62)
    assert run(url, "SELECT * FROM by_columns") == expected
