"""The bytes that identify the schema of a key or value."""

import pytest

from streamlog.schemas import frames


@pytest.mark.parametrize(
    ("indexes", "data"), [((0,), b"\0"), ((1,), b"\2\2"), ((0, 0), b"\4\0\0"), ((1, 64), b"\4\2\x80\1")]
)
def test_message_indexes_are_zigzag_varints(indexes, data):
    assert frames.indexes_frame(indexes) == data
    assert frames.read_indexes(b"ab" + data + b"rest", 2) == (indexes, 2 + len(data))


@pytest.mark.parametrize("data", [b"", b"\1", b"\4\2", b"\x80" * 1000])
def test_invalid_message_indexes_are_rejected(data):
    with pytest.raises(ValueError, match="indexes"):
        frames.read_indexes(data, 0)
