"""The fields of records as typed columns, in the list and in a CSV file."""

import csv
import io
import json

import pytest

from streamlog import serde
from streamlog.files.column_types import HEADER, NATIVE_HEADER
from streamlog.ui.browsing import export, scanning
from tests.ui.consoles import FIELDS, avro


def write(cluster, *values, headers=(), partition=0, **options):
    cluster.create_topic("t", partitions=2, exist_ok=True)
    with cluster.producer(**options) as producer:
        for value in values:
            producer.send("t", value, key=b"=k", headers=headers, partition=partition)


def exported(client, query=""):
    """Return the header and the rows, without their positions and times."""
    text = client.http.get(f"/topics/t/export?format=csv&layout=fields&{query}").text
    return [row[3:] for row in csv.reader(io.StringIO(text, newline=""))]


def test_export_has_every_field_and_no_formulas(cluster, client, monkeypatch):
    monkeypatch.setattr(scanning, "BATCH_RECORDS", 1)
    monkeypatch.setattr(export, "SPOOL_BYTES", 1)
    write(cluster, b'{"id":-9007199254740993,"@a":"=1+1"}', b'{"@a":"x,\\n\\"y","key":{"b":[1.10]}}')
    write(cluster, {"id": 3}, value_serializer=serde.avro(avro(FIELDS)), partition=1)
    assert exported(client) == [
        ["rowkey", "id", "'@a", "key", "city"],
        ["'=k", "-9007199254740993", "'=1+1", "", ""],
        ["'=k", "", 'x,\n"y', '{"b":[1.10]}', ""],
        ["'=k", "3", "", "", "Oulu"],
    ]
    assert exported(client, "q=oulu") == [["rowkey", "id", "city"], ["'=k", "3", "Oulu"]]
    assert exported(client, "q=nothing") == [["rowkey"]]


def test_values_that_do_not_fit_the_columns_are_exported_whole(cluster, client, monkeypatch):
    monkeypatch.setattr(export, "FIELDS_MAX", 1)
    write(cluster, b'{"rowkey":1}', b'{"b":2}', None, b"\xff", b"+text")
    assert [row[1:] for row in exported(client)] == [
        ["_rowvalue", "_rowformat", "rowkey"],
        ["", "", "1"],
        ['{"b":2}', "json", ""],
        ["", "null", ""],
        ["/w==", "base64", ""],
        ["'+text", "text", ""],
    ]


def test_log_lines_are_exported_with_their_columns(cluster, client):
    line = '10.0.0.1 - - [01/Mar/2024:10:00:00 +0000] "GET /a HTTP/1.1" 404 12'
    write(cluster, line.encode())
    row = dict(zip(*exported(client), strict=True))
    assert (row["status"], row["rowvalue"]) == ("404", line)


@pytest.mark.parametrize(
    ("header", "types", "values"),
    [
        (HEADER, ["decimal:,", "date:dmy", "double:ieee"], ["-1.234,50", "01.03.2024", "-inf"]),
        (NATIVE_HEADER, ["decimal:10,2", "date", "double"], [-1234.5, "2024-03-01", "-Infinity"]),
    ],
)
def test_column_types_are_shown_and_applied(cluster, client, header, types, values):
    types, values = (dict(zip(("price", "day", "low"), some, strict=True)) for some in (types, values))
    write(
        cluster,
        json.dumps({**values, "code": "007"}).encode(),
        headers=[(header, json.dumps(types).encode())],
    )
    page = client.json("/topics/t/messages")
    assert page["types"] == {"price": "decimal", "day": "date", "low": "double"}
    assert page["columns"] == {"price": "number", "day": "time", "low": "number", "code": "string"}
    assert page["records"][0]["fields"]["day"]["text"] == values["day"]
    assert exported(client)[1] == ["'=k", "-1234.50", "2024-03-01", "'-inf", "007"]
