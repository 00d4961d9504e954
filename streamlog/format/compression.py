"""Compression of record batches, and decompression with a size limit.

The codec is in the low three bits of a batch's attributes. Everything after the batch header is compressed.

    codec   | number | library                    | frame
    none    |      0 | -                          | -
    gzip    |      1 | zlib (standard library)    | RFC 1952, several members allowed
    snappy  |      2 | cramjam (extra `kafka`)    | xerial blocks (Java), or one raw block (librdkafka)
    lz4     |      3 | cramjam (extra `kafka`)    | LZ4 frame of independent blocks
    zstd    |      4 | zstandard (core)           | RFC 8878, several frames allowed

Invariants:
 1. `decompress` never produces more than `bytes_max` bytes, whatever the input claims (zip bombs).
 2. Input that is invalid for its codec raises InvalidRecordError, never the library's own error.
 3. A zstd context is used by one thread at a time: it is popped from a pool and then put back (list.pop and
    append are atomic). A pool never grows beyond the peak number of concurrent users.

Libraries are imported on first use, because importing zstandard alone takes 10 to 20 ms.

Sources: KIP-110 (zstd), KIP-390 (levels); Kafka CompressionType; xerial SnappyOutputStream.
Not implemented: zstd dictionaries; the broken lz4 header checksums of message formats 0 and 1 (KIP-57).
"""

from collections.abc import Callable, Mapping
from enum import IntEnum
from typing import Any, Final, NoReturn
lazy import zlib

lazy import zstandard

from streamlog.errors import InvalidRecordError, UnsupportedCompressionTypeError

DECOMPRESSED_BYTES_MAX = 128 * 1024 * 1024
ZSTD_LEVEL_DEFAULT = 3

_XERIAL_MAGIC = b"\x82SNAPPY\x00"
# Version, lowest compatible version.
_XERIAL_HEADER = _XERIAL_MAGIC + (1).to_bytes(4, "big") + (1).to_bytes(4, "big")
_XERIAL_BLOCK_BYTES = 32 * 1024
_CHUNK_BYTES = 256 * 1024
_LZ4_RATIO_MAX = 255  # an LZ4 length byte adds at most 255 bytes


class Codec(IntEnum):
    """Kafka's compression types, with the numbers stored in a batch's attributes."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


CODECS: Final[Mapping[str, Codec | None]] = {
    "none": Codec.NONE, "uncompressed": Codec.NONE, "gzip": Codec.GZIP, "snappy": Codec.SNAPPY,
    "lz4": Codec.LZ4, "zstd": Codec.ZSTD, "producer": None,
}  # fmt: skip
"""The codecs for the values of `compression` and `compression.type`. None keeps the producer's codec."""

_compressors: dict[int, list[zstandard.ZstdCompressor]] = {}
_decompressors: list[zstandard.ZstdDecompressor] = []


def readable_codec(codec: Codec, data: bytes) -> Codec:
    """Return the codec with which to store `data`, which is none if readers would refuse to decompress that much."""
    return codec if len(data) <= DECOMPRESSED_BYTES_MAX else Codec.NONE


def compress(codec: Codec, data: bytes, level: int | None = None) -> bytes:
    """Compress `data`. A `level` of None (or -1 for gzip and lz4) selects the default; snappy has none."""
    if codec == Codec.ZSTD:
        return _compress_zstd(data, ZSTD_LEVEL_DEFAULT if level is None else level)
    if codec == Codec.NONE:
        return data
    if codec == Codec.GZIP:
        gzip = zlib.compressobj(-1 if level is None else level, zlib.DEFLATED, 31)  # 31 = a gzip frame
        return gzip.compress(data) + gzip.flush()
    cramjam = _cramjam(codec)
    if codec == Codec.LZ4:
        # Java clients cannot read linked blocks.
        lz4 = cramjam.lz4.Compressor(None if level == -1 else level, block_linked=False)
        lz4.compress(data)
        return bytes(lz4.finish())
    parts = [_XERIAL_HEADER]
    for start in range(0, len(data), _XERIAL_BLOCK_BYTES):
        block = bytes(cramjam.snappy.compress_raw(data[start : start + _XERIAL_BLOCK_BYTES]))
        parts += (len(block).to_bytes(4, "big"), block)
    return b"".join(parts)


def decompress(codec: Codec, data: bytes | memoryview, bytes_max: int = DECOMPRESSED_BYTES_MAX) -> bytes:
    """Decompress `data` to at most `bytes_max` bytes.

    Raises:
        InvalidRecordError: The data is invalid for the codec, or decompresses to more than `bytes_max`.
        UnsupportedCompressionTypeError: The codec's optional library is not installed.
    """
    return _DECOMPRESS[codec](data, bytes_max) if codec else bytes(data)


def try_decompress(codec: int, data: bytes) -> bytes | None:
    """Decompress like `decompress`, but return None for its errors. Bulk reads leave those to their fallback."""
    try:
        return _DECOMPRESS[codec](data, DECOMPRESSED_BYTES_MAX)
    except InvalidRecordError, UnsupportedCompressionTypeError:
        return None


def _compress_zstd(data: bytes, level: int) -> bytes:
    try:
        pool = _compressors[level]
    except KeyError:
        pool = _compressors.setdefault(level, [])
    try:
        compressor = pool.pop()
    except IndexError:
        compressor = zstandard.ZstdCompressor(level=level)
    compressed = compressor.compress(data)
    pool.append(compressor)
    return compressed


def _decompress_zstd(data: bytes | memoryview, bytes_max: int) -> bytes:
    try:
        size_bytes = zstandard.frame_content_size(data)
        if size_bytes > bytes_max:
            _too_large(Codec.ZSTD, bytes_max)
        try:
            decompressor = _decompressors.pop()
        except IndexError:
            decompressor = zstandard.ZstdDecompressor()
        original = None
        if size_bytes > 0:
            try:
                original = decompressor.decompress(data, allow_extra_data=False)
            except zstandard.ZstdError:
                pass  # there may be more than one frame
        if original is None:
            # There are several frames, or a streaming writer (librdkafka, Java) omitted the size.
            original = _read_bounded(decompressor.stream_reader(data, read_across_frames=True), bytes_max)
    except zstandard.ZstdError as error:
        raise _invalid_data(Codec.ZSTD, error) from error
    _decompressors.append(decompressor)
    return original


def _read_bounded(reader: zstandard.ZstdDecompressionReader, bytes_max: int) -> bytes:
    pieces: list[bytes] = []
    size_bytes = 0
    while piece := reader.read(_CHUNK_BYTES):
        size_bytes += len(piece)
        if size_bytes > bytes_max:
            _too_large(Codec.ZSTD, bytes_max)
        pieces.append(piece)
    return b"".join(pieces)


def _decompress_gzip(data: bytes | memoryview, bytes_max: int) -> bytes:
    pieces: list[bytes] = []
    capacity_bytes = bytes_max
    rest: bytes | memoryview = data
    try:
        while True:
            member = zlib.decompressobj(31)
            piece = member.decompress(rest, capacity_bytes + 1)
            capacity_bytes -= len(piece)
            if capacity_bytes < 0:
                _too_large(Codec.GZIP, bytes_max)
            if not member.eof:
                raise _invalid_data(Codec.GZIP, "the stream is truncated")
            pieces.append(piece)
            rest = member.unused_data
            if not rest:
                return b"".join(pieces)
    except zlib.error as error:
        raise _invalid_data(Codec.GZIP, error) from error


def _decompress_lz4(data: bytes | memoryview, bytes_max: int) -> bytes:
    """Decompress into a buffer that grows until the output fits, because cramjam has no size limit."""
    cramjam = _cramjam(Codec.LZ4)
    data = bytes(data)
    limit_bytes = min(bytes_max, _LZ4_RATIO_MAX * len(data))
    capacity_bytes = min(limit_bytes, max(4 * len(data), 64 * 1024))
    while True:
        buffer = bytearray(capacity_bytes)
        try:
            return bytes(memoryview(buffer)[: cramjam.lz4.decompress_into(data, buffer)])
        except cramjam.DecompressionError as error:
            if "whole buffer" not in str(error):
                raise _invalid_data(Codec.LZ4, error) from error
            if capacity_bytes >= limit_bytes:
                _too_large(Codec.LZ4, bytes_max)
        capacity_bytes = min(limit_bytes, 4 * capacity_bytes)


def _decompress_snappy(data: bytes | memoryview, bytes_max: int) -> bytes:
    cramjam = _cramjam(Codec.SNAPPY)
    data = bytes(data)
    blocks: list[bytes] = []
    if data.startswith(_XERIAL_MAGIC):
        position = len(_XERIAL_HEADER)
        while position < len(data):
            end = position + 4 + int.from_bytes(data[position : position + 4], "big")
            if end > len(data):
                raise _invalid_data(Codec.SNAPPY, "a block is truncated")
            blocks.append(data[position + 4 : end])
            position = end
    else:
        blocks.append(data)
    pieces: list[bytes] = []
    capacity_bytes = bytes_max
    try:
        for block in blocks:
            capacity_bytes -= cramjam.snappy.decompress_raw_len(block)
            if capacity_bytes < 0:
                _too_large(Codec.SNAPPY, bytes_max)
            pieces.append(bytes(cramjam.snappy.decompress_raw(block)))
    except cramjam.DecompressionError as error:
        raise _invalid_data(Codec.SNAPPY, error) from error
    return b"".join(pieces)


_DECOMPRESS: Final[Mapping[int, Callable[[bytes | memoryview, int], bytes]]] = {
    Codec.GZIP: _decompress_gzip,
    Codec.SNAPPY: _decompress_snappy,
    Codec.LZ4: _decompress_lz4,
    Codec.ZSTD: _decompress_zstd,
}


def _cramjam(codec: Codec) -> Any:
    try:
        import cramjam  # type: ignore[import-not-found, unused-ignore]
    except ImportError as error:
        raise UnsupportedCompressionTypeError(
            f"{codec.name.lower()} compression requires the 'kafka' extra (cramjam): pip install "
            "'streamlog-embedded[kafka]'",
            codec=codec.name.lower(),
            extra="kafka",
        ) from error
    return cramjam


def _invalid_data(codec: Codec, reason: object) -> InvalidRecordError:
    name = codec.name.lower()
    return InvalidRecordError(f"the body of a batch is not valid {name} data: {reason}", codec=name)


def _too_large(codec: Codec, bytes_max: int) -> NoReturn:
    name = codec.name.lower()
    raise InvalidRecordError(
        f"the {name} body of a batch decompresses to more than {bytes_max} bytes",
        codec=name,
        bytes_max=bytes_max,
    )
