"""`streamlog produce` with CSV, with JSON that resembles records, and with overlong lines."""

import os
from pathlib import Path
from typing import Any

import pytest

from streamlog.cli.commands import produce_run


def records(cli: Any, topic: str) -> list[tuple[str, str | None]]:
    """Return the value and the column types header of each record."""
    found = cli("consume", topic, "--json").json_lines
    return [(record["value"], dict(record["headers"]).get("streamlog.column-types")) for record in found]


@pytest.mark.parametrize(
    ("flags", "types"),
    [
        (("--date-order", "mdy"), '{"id":"integer","price":"double:,","day":"date:mdy"}'),
        (
            ("--date-order", "dmy", "--types", "price=decimal:,,id=string"),
            '{"price":"decimal:,","day":"date:dmy"}',
        ),
    ],
)
def test_produce_and_connect_read_csv_alike(
    cli: Any, tmp_path: Path, flags: tuple[str, ...], types: str
) -> None:
    path = tmp_path / "orders.csv"
    path.write_bytes(
        'May\r\nid;price;day;city\r\n1;1.200,5;01/02/2024;"Bad\nEms"\r\n2;3;;Köln'.encode("utf-16")
    )
    os.utime(path, (0, 0))
    flags = (*flags, "--encoding", "utf-16")
    produced = cli("produce", "a", str(path), "--create", "--format", "csv", *flags)
    connected = cli("connect", str(path), "b", "--format", "csv", *flags)
    assert (produced.code, connected.code) == (0, 0)
    assert records(cli, "a") == records(cli, "b")
    assert records(cli, "a")[1] == ('{"id":"2","price":"3","day":null,"city":"Köln"}', types)


@pytest.mark.parametrize(("format", "text"), [("csv", "id,n\n1,5\n2,6\n"), ("json", '{"id":1}\n{"id":2}\n')])
def test_key_that_names_a_field_gets_advice_that_works(cli, tmp_path, format, text):
    path = tmp_path / "rows.txt"
    path.write_text(text)
    flags = "--format", format, "--key"
    assert "same key" not in cli("produce", "a", str(path), "--create", *flags, "shop").err
    assert cli("produce", "a", str(path), *flags, "id").err.count("same key, 'id'") == 1
    assert cli("connect", str(path), "b", *flags, "id").code == 0
    assert [line[:1] for line in cli("consume", "b", "--format", "key-value").out.splitlines()] == [
        b"1",
        b"2",
    ]


def test_connect_reports_that_new_options_do_not_change_copied_rows(cli: Any, tmp_path: Path) -> None:
    path = tmp_path / "days.csv"
    path.write_text("id,day\n1,01/02/2024\n")
    command = ("connect", str(path), "days", "--format", "csv")
    assert cli(*command, "--date-order", "mdy").err == ""
    assert "copy it to a new topic" in cli(*command, "--date-order", "dmy").err


def test_skip_rows(cli: Any, tmp_path: Path) -> None:
    path = tmp_path / "statement.csv"
    path.write_text("account,main\n\nname,x\na,b\n")
    flags = ("--format", "csv", "--skip-rows")
    cli("produce", "a", str(path), "--create", *flags, "2")
    cli("connect", str(path), "b", *flags, "2")
    assert records(cli, "a") == records(cli, "b") == [('{"name":"a","x":"b"}', None)]
    assert "no rows after the 4" in cli("produce", "a", str(path), *flags, "4").err


def test_csv_errors_name_the_line(cli: Any) -> None:
    content = b'a,b\n1,"x\ny"\n2,' + b"z" * 2000 + b"\n"
    flags = ("--create", "--config", "max.message.bytes=1000", "--format", "csv")
    cli("produce", "t", *flags, stdin=content).failed(1, "line 4 of stdin", "Wrote 1 record")
    cli("produce", "t", "--format", "csv", stdin=b"PK\x03\x04").failed(
        1, "stdin is not text", "Nothing was written"
    )


def test_flags_must_match_the_format(cli: Any) -> None:
    cli("produce", "t", "--delimiter", ";").failed(2, "--format csv")
    cli("produce", "t", "--no-envelopes").failed(2, "--format json")
    cli("produce", "t", "--format", "csv", "--key-file").failed(2, "cannot be used with --format csv")
    cli("produce", "t", "--format", "csv", "--types", "a=int,b").failed(2, "NAME=TYPE")


def test_readings_with_only_record_fields(cli: Any) -> None:
    reading = '{"timestamp":"2200-01-05T10:00:00Z","value":21.5}'
    flags = ("--create", "--format", "json")
    assert "--no-envelopes" in cli("produce", "a", *flags, stdin=b'{"timestamp":7,"value":21.5}').err
    assert cli("produce", "b", *flags, "--no-envelopes", stdin=reading.encode()).err == ""
    assert records(cli, "b") == [(reading, None)]
    cli("produce", "b", *flags, stdin=b'{"topic":"hall","value":21.5,"timestamp":7}').failed(
        1, "--no-envelopes"
    )
    assert len(records(cli, "b")) == 1


def test_overlong_line_is_rejected_before_its_end(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(produce_run, "LINE_BYTES_MAX", 0)
    flags = ("--create", "--config", "max.message.bytes=10000")
    content = b"short\n" + b"x" * 600_000
    cli("produce", "t", *flags, stdin=content).failed(
        1, "line 2 of stdin", "more than 20,000", "Wrote 1 record"
    )
    cli("produce", "t", "--whole-file", stdin=content).failed(1, "more than 20,000", "Nothing was written")
    assert cli("produce", "t", "--compression", "zstd", stdin=content).code == 0
    array = b"[" + b",".join([b'"%b"' % (b"x" * 5000)] * 120) + b"]"
    assert cli("produce", "t", "--format", "json", "--json", stdin=array).json["records"] == 120
