"""JSON documents are parsed regardless of line breaks, and a malformed one does not affect the others."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.files.documents import Documents, Entries

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=6),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
)


def found(data: bytes) -> list[tuple[object, bytes]]:
    """Feed the data line by line and return the location and text of each document."""
    documents = Documents()
    taken = [documents.take(Entries([n], [line])) for n, line in enumerate(data.split(b"\n"), 1)]
    return [
        pair for some in (*taken, documents.end()) for pair in zip(some.locations, some.contents, strict=True)
    ]


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b'{"a":1}\r\n\n  \n {"b": 2} \n', [(1, b'{"a":1}'), (4, b'{"b": 2}')]),
        (b'{\n  "a": 1.50,\n  "b": "x  }"\n}\n7\n', [(1, b'{"a":1.50,"b":"x  }"}'), (5, b"7")]),
        (b'[{"a":1},\n{"b":2}]\n', [("1 (element 1)", b'{"a":1}'), ("1 (element 2)", b'{"b":2}')]),
        (b'["]",[1, 2]]', [("1 (element 1)", b'"]"'), ("1 (element 2)", b"[1, 2]")]),
        (b"[]\n[\n]\n", []),
        (b'{"a":\n{"b":2}\n', [(1, b'{"a":'), (2, b'{"b":2}')]),
        (b"[info] started\n7\n", [(1, b"[info] started"), (2, b"7")]),
        (b'7\n[1,\n"two', [(1, b"7"), (2, b'[1,\n"two')]),
    ],
    ids=["lines", "indented", "array", "nested", "empty", "broken line", "log line", "cut off"],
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
    for stray in (b"[WARN] body: {", b"[1] {", b"[", b"[1,", *(whole[:end] for end in range(1, len(whole)))):
        lines = [stray.strip(), whole, b'{"n":2}', b"7"]
        assert Documents().take(Entries(range(4), lines)) == Entries([0, 1, 2, 3], lines)


@pytest.mark.parametrize("mark", [b"[", b"{", b",", b":", b"}", b"]"])
def test_document_may_break_its_lines_anywhere(mark: bytes) -> None:
    whole = b'{"data":[{"a":1},{"a":NaN}],"b":"NaN"}'
    for broken in (mark + b"\n", b"\r\n\n" + mark):
        assert [text for _, text in found(whole.replace(mark, broken))] == [whole]


def test_invalid_indented_document_stays_in_one_piece() -> None:
    data = b'{\n "a": 1\n "b": [\n  2\n ]\n}'
    assert found(data) == [(1, data)]
