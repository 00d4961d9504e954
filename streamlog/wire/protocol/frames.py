"""Split the byte stream from a socket into complete requests (sans-I/O).

    | size i32 | request ... | size i32 | request ... | size i32 | requ      the remainder is buffered

A request that arrives in one piece is returned as a view of the received bytes, without copying. Memory is
allocated as bytes arrive, never on the basis of a declared size.

Source: Kafka NetworkReceive; `socket.request.max.bytes`.
"""

from streamlog.errors import InvalidRequestError

SIZE_BYTES = 4


class FrameReader:
    """Splits a connection's bytes into frames. After an error, the connection must be closed."""

    __slots__ = ("frame_bytes_max", "_pieces", "_missing", "buffered_bytes")

    def __init__(self, frame_bytes_max: int) -> None:
        self.frame_bytes_max = frame_bytes_max
        self._pieces: list[bytes] = []
        self._missing = 0
        """The number of bytes still missing from the buffered frame, or from its size prefix."""
        self.buffered_bytes = 0

    def __repr__(self) -> str:
        return f"FrameReader({self.buffered_bytes} bytes buffered, {self._missing} missing)"

    def feed(self, data: bytes) -> list[memoryview]:
        """Add received bytes, and return the requests that are now complete, without their size prefixes.

        Raises InvalidRequestError if a size is negative or exceeds `frame_bytes_max`.
        """
        if self.buffered_bytes:
            self._pieces.append(data)
            self.buffered_bytes += len(data)
            self._missing -= len(data)
            if self._missing > 0:
                return []
            data = b"".join(self._pieces)
            self._pieces.clear()
            self.buffered_bytes = 0
        if int.from_bytes(data[:SIZE_BYTES], "big") == len(data) - SIZE_BYTES <= self.frame_bytes_max:
            return [memoryview(data)[SIZE_BYTES:]]  # the common case: exactly one request
        frames = []
        view, position, end = memoryview(data), 0, len(data)
        while end - position >= SIZE_BYTES:
            size = int.from_bytes(view[position : position + SIZE_BYTES], "big", signed=True)
            if not 0 <= size <= self.frame_bytes_max:
                raise InvalidRequestError(
                    f"invalid request size {size}: expected 0 to {self.frame_bytes_max} bytes; the client may not be "
                    "a Kafka client, or may be using TLS",
                    size_bytes=size,
                    allowed_bytes=self.frame_bytes_max,
                )
            next_position = position + SIZE_BYTES + size
            if next_position > end:
                self._missing = next_position - end
                break
            frames.append(view[position + SIZE_BYTES : next_position])
            position = next_position
        else:
            self._missing = SIZE_BYTES - (end - position)
        if position < end:
            self._pieces.append(data[position:] if position else data)
            self.buffered_bytes = end - position
        return frames

    def discard(self) -> None:
        """Discard a partially received request when no more data will arrive."""
        self._pieces.clear()
        self.buffered_bytes = 0
