"""Record input and output formats."""

import json
import re
from argparse import ArgumentTypeError

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.cli.records.formats import full, make_format, record_format
from streamlog.errors.wording import readable
from streamlog.files.json_records import BadLine, parse_json
from streamlog.record import Record

DATA = st.none() | st.binary(max_size=12) | st.text(max_size=6).map(str.encode)
HEADERS = st.lists(st.tuples(st.text(max_size=4), DATA), max_size=3).map(tuple)


@given(DATA, DATA, HEADERS, st.integers(-1, 2**50))
def test_json_keeps_every_byte(
    key: bytes | None, value: bytes | None, headers: object, timestamp: int
) -> None:
    record = Record("t", 1, 2, timestamp, key, value, headers)  # type: ignore[arg-type]
    line = make_format("json", b"\t")([record])
    assert line.endswith(b"\n") and line.count(b"\n") == 1
    back = parse_json(line)
    assert (back.key, back.value, back.headers, back.timestamp) == (key, value, record.headers, timestamp)
    assert json.loads(line)["offset"] == 2


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("value", b"v\nnull\n\xff\n"),
        ("raw", b"v\xff"),
        ("key", b"k\nnull\nnull\n"),
        ("key-value", b"k::v\nnull::null\nnull::\xff\n"),
    ],
)
def test_text_formats(name: str, expected: bytes) -> None:
    records = [
        Record(key=b"k", value=b"v"),
        Record(),
        Record(value=b"\xff", headers=(("streamlog.line-end", b""),)),
    ]
    assert make_format(name, b"::")(records) == expected
    as_read = make_format(name, b"::", preserve_line_ends=True)(records)
    assert as_read == (expected.removesuffix(b"\n") if "value" in name else expected)


def test_full_format_escapes_control_characters() -> None:
    record = Record("t", 0, 5, -1, b"k\n", b"\x1b[2J\xff\ttab \xc3\xa4", (("h", None),))
    line = full(record)
    assert line == "t-0@5  -  key=k\\n  h=null  \\x1b[2J\\xff\ttab ä".encode()
    assert readable("\u202e".encode()) == "\\u202e"
    assert full(Record("t", 0, 5, 2**62)).startswith(b"t-0@5  4611686018427387904 ms")


def test_format_argument_is_validated() -> None:
    for name in ("value", "json", "key-value", "key", "raw", "full", "{value} 100%", "{key}{{"):
        assert record_format(name) == name
    for wrong, message in (
        ("%s", "did you mean '{value}'"),
        ("jsn", "did you mean 'json'"),
        ("", "invalid format"),
    ):
        with pytest.raises(ArgumentTypeError, match=re.escape(message)):
            record_format(wrong)


@pytest.mark.parametrize(
    "line",
    [
        *(
            b"",
            b"{",
            b"\xff",
            b'{"key":"k"}',
            b'{"value":1,"headers":{"a":1}',
            b'{"value":"x","timestamp":true}',
        ),
        *(
            b'{"value":"x","timestamp":-5}',
            b'{"value":"x","timestamp":1e3}',
            b'{"value":"x","timestamp":"noon"}',
        ),
    ],
)
def test_bad_json(line: bytes) -> None:
    with pytest.raises(BadLine):
        parse_json(line)


def test_json_error_shows_the_offending_text() -> None:
    with pytest.raises(BadLine, match=r"invalid JSON: .* at 'NaN}'"):
        parse_json(b'{"a":NaN}')


@pytest.mark.parametrize("text", [b"3", b"null", b'"x"', b"{}", b'{"value":1,"unit":"C"}', b'{"a" : 1.50}'])
def test_json_that_is_not_a_record_becomes_the_value(text: bytes) -> None:
    assert parse_json(text) == Record(value=text)


@pytest.mark.parametrize(
    ("given", "timestamp"),
    [
        *(("1714564800000", 1714564800000), ("0", 0), ("-1", -1), ("null", -1)),
        ('"2024-05-01T12:00:00Z"', 1714564800000),
        ('"2024-05-01 14:00:00.5+02:00"', 1714564800500),
        ('"2024-05-01T12:00:00.123456789Z"', 1714564800123),
    ],
)
def test_timestamps_are_parsed(given: str, timestamp: int) -> None:
    assert parse_json(b'{"value":"v","timestamp":%s}' % given.encode()).timestamp == timestamp


@pytest.mark.parametrize("given", ["1714564800", "1714564800.25"])
def test_timestamp_in_seconds_is_rejected_with_its_value_in_ms(given: str) -> None:
    with pytest.raises(
        BadLine, match=f'"timestamp" {given} appears to be in seconds; .* 1714564800[02][05]0'
    ):
        parse_json(b'{"value":"v","timestamp":%s}' % given.encode())


def test_timestamp_written_by_consume_is_never_taken_for_seconds() -> None:
    record = Record("t", 0, 7, 1_714_564_800, None, b"made in 1970")
    assert parse_json(make_format("json", b"")([record])).timestamp == 1_714_564_800
