"""JSON documents are parsed regardless of line breaks, and a malformed one does not affect the others."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.files.documents import split_documents

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=6),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
)


def found(data: bytes) -> list[tuple[object, bytes]]:
    """Feed the data line by line, and return the location and text of each document. A bad line has no text."""
    result = []
    rest, first = b"", 1
    for line in [*data.splitlines(keepends=True), b""]:
        rest += line
        documents, bad, size = split_documents(rest, is_final=not line)
        entries = [*documents, *((row.line, 0, None) for row in bad)]
        result += [
            (f"{first + at} (element {n})" if n else first + at, text) for at, n, text in sorted(entries)
        ]
        if any(row.is_fatal for row in bad):
            return [*result, bad[-1].problem]
        first, rest = first + rest.count(b"\n", 0, size), rest[size:]
    return result


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b'{"a":1}\r\n\n  \n {"b": 2} \n', [(1, b'{"a":1}'), (4, b'{"b": 2}')]),
        (b'{\n  "a": 1.50,\n  "b": "x  }"\n}\n7\n', [(1, b'{"a":1.50,"b":"x  }"}'), (5, b"7")]),
        (b'[{"a":1},\n{"b":2}]\n', [("1 (element 1)", b'{"a":1}'), ("1 (element 2)", b'{"b":2}')]),
        (b'["]",[1, 2]]', [("1 (element 1)", b'"]"'), ("1 (element 2)", b"[1, 2]")]),
        (b"[]\n[\n]\n", []),
        (b'{"a":\n{"b":2}\n', [(1, None), (2, b'{"b":2}')]),
        (b"[info] started\n7\n", [(1, None), (2, b"7")]),
        (
            b'7\n[1,\n"two',
            [(1, b"7"), (3, None), "invalid JSON at column 1: Unterminated string starting at"],
        ),
        (b'{"a":1}\r{"a":2}{"a":3}\r', [(1, b'{"a":%d}' % n) for n in (1, 2, 3)]),
        (b'{"a":1},\n2026-01\n', [(1, None), (2, None)]),
    ],
    ids=[
        "lines",
        "indented",
        "array",
        "nested",
        "empty",
        "broken line",
        "log line",
        "cut off",
        "CR",
        "extra",
    ],
)
def test_input_is_split_into_documents(data: bytes, expected: list[tuple[object, bytes]]) -> None:
    assert found(data) == expected


@given(st.lists(JSON, max_size=5), st.sampled_from([None, 0, 2]))
def test_array_yields_its_elements_regardless_of_indentation(
    elements: list[object], indent: int | None
) -> None:
    data = json.dumps(elements, indent=indent).encode()
    assert [json.loads(text) for _, text in found(data)] == elements


@given(st.lists(st.dictionaries(st.text(max_size=4), JSON, min_size=1, max_size=3), max_size=5))
def test_consecutive_indented_objects_become_one_line_each(objects: list[object]) -> None:
    data = "\n".join(json.dumps(one, indent=2, ensure_ascii=False) for one in objects).encode()
    contents = [text for _, text in found(data)]
    assert [json.loads(text) for text in contents] == objects
    assert not any(b"\n" in text for text in contents), "a record is one line"


def test_line_truncated_anywhere_does_not_affect_the_next_ones() -> None:
    whole = rb'{"a": [1.5, {"b": "x\"[ NaN"}, NaN], "c": false}'
    for stray in (b"[WARN] body: {", b"[1] {", b"[1,", *(whole[:end] for end in range(1, len(whole)))):
        lines = [stray.strip(), whole, b'{"n":2}', b"7"]
        assert found(b"\n".join(lines)) == list(enumerate([None, *lines[1:]], 1))


@pytest.mark.parametrize("mark", [b"[", b"{", b",", b":", b"}", b"]"])
def test_document_may_break_its_lines_anywhere(mark: bytes) -> None:
    whole = b'{"data":[{"a":1},{"a":NaN}],"b":"NaN"}'
    for broken in (mark + b"\n", b"\r\n\n" + mark):
        assert [text for _, text in found(whole.replace(mark, broken))] == [whole]


def test_invalid_indented_document_fails_with_its_line_and_column() -> None:
    data = b'{\n "a": 1\n "b": [\n  2\n ]\n}'
    assert found(data) == [(3, None), "invalid JSON at column 2: Expecting ',' delimiter"]
