import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.errors import InvalidRequestError
from streamlog.wire.protocol.frames import FrameReader


def framed(*requests: bytes) -> bytes:
    return b"".join(len(request).to_bytes(4, "big") + request for request in requests)


@given(st.lists(st.binary(max_size=40), max_size=8), st.lists(st.integers(1, 30), min_size=1, max_size=40))
def test_frames_are_reassembled_from_arbitrary_chunks(requests: list[bytes], cuts: list[int]) -> None:
    reader, stream, found = FrameReader(1_000), framed(*requests), []
    at = turn = 0
    while at < len(stream):
        piece = stream[at : at + cuts[turn % len(cuts)]]
        found += [bytes(frame) for frame in reader.feed(piece)]
        at, turn = at + len(piece), turn + 1
    assert found == requests
    assert reader.buffered_bytes == 0


@pytest.mark.parametrize("size", [-1, 1_001, 0x47455420])  # the last one is "GET " from an HTTP client
def test_invalid_size_is_rejected_before_allocating_memory(size: int) -> None:
    reader = FrameReader(1_000)
    with pytest.raises(InvalidRequestError, match=f"request size {size}:") as caught:
        reader.feed(size.to_bytes(4, "big", signed=True))
    assert caught.value.allowed_bytes == 1_000


def test_declared_size_is_not_preallocated() -> None:
    reader = FrameReader(100 * 1024 * 1024)
    assert reader.feed((100 * 1024 * 1024).to_bytes(4, "big") + b"abc") == []
    assert reader.buffered_bytes == 7
