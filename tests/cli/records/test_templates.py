"""Output templates: fields and literal text, reproduced byte for byte."""

import re

import pytest

from streamlog.cli.commands.consume import DESCRIPTION
from streamlog.cli.records.templates import FIELDS, BadTemplate, from_kcat, parse_template
from streamlog.record import Record

RECORD = Record("logs", 1, 7, 1_700_000_000_000, b"k\xff", None, (("a", b"1"), ("b", None)))


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        (r"{topic}-{partition}@{offset}\n", b"logs-1@7\n"),
        ("{timestamp} {headers}", b"1700000000000 a=1,b=NIL"),
        ("{key}={value}", b"k\xff=NIL"),
        ("{key_bytes} {value_bytes}", b"2 -1"),
        (r'{{"o":{offset}}}\0\t\r\\\x21', b'{"o":7}\0\t\r\\!'),
        ("ä\udcff%", "ä".encode() + b"\xff%"),
    ],
)
def test_records(template: str, expected: bytes) -> None:
    assert parse_template(template, b"NIL")(RECORD) == expected


def test_every_field_renders_and_is_documented() -> None:
    for name in FIELDS:
        assert parse_template(f"{{{name}}}", b"")(RECORD) is not None
        assert f"{{{name}}}" in DESCRIPTION


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{offst}", "unknown field {offst}; did you mean {offset}?"),
        ("{}", "unknown field {}; valid fields: topic, "),
        ("{key", "unmatched {; for a literal brace, write {{"),
        ("key}", "unmatched }; for a literal brace, write }}"),
        (r"\d", r"unknown escape sequence \d; for a literal backslash, write \\"),
        ("{key}\\", "unknown escape sequence \\;"),
    ],
)
def test_errors(template: str, message: str) -> None:
    with pytest.raises(BadTemplate, match=re.escape(message)):
        parse_template(template, b"")


def test_kcat_format_is_translated() -> None:
    assert from_kcat(r"Topic %t [%p] at offset %o: key %k: %s\n") == (
        r"Topic {topic} [{partition}] at offset {offset}: key {key}: {value}\n"
    )
    assert from_kcat('{"%s": 5%%}') == '{{"{value}": 5%}}'
    assert from_kcat("100%") is None and from_kcat("{value}%") is None
