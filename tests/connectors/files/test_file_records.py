"""Splitting the content of a file into records."""

import json

import pytest

from streamlog import Record
from streamlog.connectors.files.file_records import json_documents, lines, rows
from streamlog.errors import UnsupportedOperationError
from streamlog.files import csv_rows

HEADERS = (("file", b"a"),)
documents = json_documents([])


def split_values(
    split, content: bytes, *, line: bool = False, record: bool = False
) -> tuple[list[bytes], bytes]:
    """Return the record values and the content that was not consumed."""
    records, size = split(content, HEADERS, line, record)
    assert all(found.headers == HEADERS for found in records)
    return [found.value for found in records], content[size:]


def test_lines() -> None:
    assert split_values(lines, b"a\r\n\nb") == ([b"a\r", b""], b"b")
    assert split_values(lines, b"a\nb", line=True) == ([b"a", b"b"], b"")
    assert split_values(lines, b"") == ([], b"")


@pytest.mark.parametrize(
    ("content", "found", "left"),
    [
        (b'{"a":1}\r\n\n{"a":2}\n', [b'{"a":1}', b'{"a":2}'], b""),
        (b'{"a":1}\n{"a":2}', [b'{"a":1}', b'{"a":2}'], b""),  # nothing but a newline can follow
        (b'{"a":1}\n{"a":{}', [b'{"a":1}'], b'{"a":{}'),
        (b"1\n2", [b"1"], b"2"),
        (b'{\n "a": 1\n}\n{\n "a":', [b'{"a":1}'], b'{\n "a":'),
        (b'[\n {"a": 1},\n {"a": 2}\n]', [b'{"a": 1}', b'{"a": 2}'], b""),
        (b'7\n[{"a": 1},\n', [b"7"], b'[{"a": 1},\n'),
        (b"no JSON\n", [], b""),
    ],
)
def test_documents(content: bytes, found: list[bytes], left: bytes) -> None:
    bad = []
    assert split_values(json_documents(bad), content) == (found, left)
    assert [row.text for row in bad] == [b"no JSON"] * content.count(b"no JSON")


def test_envelope_describes_a_whole_record() -> None:
    text = b'{"key": "k", "value": {"n": 1}, "timestamp": 7, "headers": [["a", "b"]]}\n'
    [record], _ = documents(text, HEADERS, False, False)
    assert record == Record(key=b"k", value=b'{"n":1}', timestamp=7, headers=(("a", b"b"), *HEADERS))


def test_content_split_at_any_byte_gives_the_same_documents() -> None:
    rows = [{"n": number, "text": 'x"]}\\'} for number in range(5)]
    whole = json.dumps(rows, indent=1).encode() + b"\n" + b"\n".join(json.dumps(row).encode() for row in rows)
    expected = [record.value for record in documents(whole, (), False, False)[0]]
    assert [json.loads(value) for value in expected] == rows * 2
    for end in range(len(whole)):
        first, size = documents(whole[:end], (), False, False)
        second, _ = documents(whole[size:], (), False, False)
        assert [record.value for record in first + second] == expected


@pytest.mark.parametrize(
    ("content", "found", "left"),
    [
        (b'a,b\n1,"x\ny"\n2,z\n3', [b"a,b", b'1,"x\ny"', b"2,z"], b"3"),
        (b'1;"x\r\ny";3\r\n"say ""a"",\n b";z\r\n', [b'1;"x\r\ny";3\r', b'"say ""a"",\n b";z\r'], b""),
        (b'1,"x\ny', [], b'1,"x\ny'),  # the row may continue
        (b'1,5" pipe\n2,"a,"\n3,",b"\n', [b'1,5" pipe', b'2,"a,"', b'3,",b"'], b""),
    ],
)
def test_csv_rows(content: bytes, found: list[bytes], left: bytes) -> None:
    assert split_values(rows, content) == (found, left)


def test_unclosed_quote_does_not_swallow_later_rows() -> None:
    content = b'1,"x\n2,y\n3,"z\n4"\n5'
    assert split_values(rows, content, line=True, record=True)[0][-1] == b"5"
    assert split_values(rows, b'1,"x\n2,y\n3', line=True, record=True) == ([b'1,"x', b"2,y", b"3"], b"")


def test_size_limit_after_an_unclosed_quote_does_not_split_a_row(monkeypatch) -> None:
    monkeypatch.setattr(csv_rows, "ROW_BYTES_MAX", 8)
    assert split_values(rows, b'1,"x\n2,y\n3,z', line=True, record=True) == ([b'1,"x', b"2,y"], b"3,z")
    assert split_values(rows, b'1,"x\n2,y\n3', line=True, record=False) == ([b'1,"x\n2,y\n3'], b"")


@pytest.mark.parametrize(
    "document",
    [
        b'{"timestamp":"2026-01-05T10:00:00Z","value":21.5}',
        b'{"timestamp":7,"value":"on"}',
        b'{"topic":"news","value":"x"}',
    ],
)
def test_data_that_resembles_an_envelope_is_rejected(document: bytes) -> None:
    content = (document + b"\n") * 2
    with pytest.raises(UnsupportedOperationError, match="--no-envelopes"):
        split_values(json_documents([]), content)
    if b"topic" not in document:
        keyed = document.replace(b"{", b'{"key":null,') + b"\n"
        assert split_values(json_documents([]), keyed)[0] in ([b"21.5"], [b"on"])
    assert split_values(json_documents([], envelopes=False), content) == ([document] * 2, b"")
