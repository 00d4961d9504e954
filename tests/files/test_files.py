"""Compressed and encoded files are decoded regardless of chunk boundaries. Plain files are unchanged."""

import bz2
import csv
import gzip
import io
import lzma
import os
import random
import tracemalloc
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from streamlog.errors import DamagedFileError, UnsupportedOperationError
from streamlog.files import content_of, open_binary, open_text

TEXT = "Zoë,5\r\nnaïve\n漢字 \N{GRINNING FACE}\n\nlast".encode()
SKIPPABLE = b"\x50\x2a\x4d\x18\x04\x00\x00\x00abcd"
COMPRESSORS: dict[str, Callable[[bytes], bytes]] = {
    "gzip": gzip.compress,
    "zstd": zstandard.compress,
    "bzip2": bz2.compress,
    "xz": lzma.compress,
}
ENDINGS = {"gzip": "gz", "zstd": "zst", "bzip2": "bz2", "xz": "xz"}
FILES = {
    **{
        f"{name} decompressed": (ENDINGS[name], None, compress(TEXT))
        for name, compress in COMPRESSORS.items()
    },
    "utf-16 decoded": ("log", "utf-16", TEXT.decode().encode("utf-16")),
    "utf-32 decoded": ("log", "utf-32", TEXT.decode().encode("utf-32")),
    "gb18030 decoded": ("log", "gb18030", TEXT.decode().encode("gb18030")),
    "gzip decompressed, utf-16-be decoded": (
        "GZ",
        "utf-16-be",
        gzip.compress(TEXT.decode().encode("utf-16-be")),
    ),
}
PLAIN = [
    *(
        b"",
        b"a",
        TEXT,
        b"\x1f",
        b"\x1f\x8b",
        b"\xef\xbb",
        b"\xff",
        b"\xfe\x00",
        b"(\xb5/",
        b"PK\x03\x04zip",
        b"\x00",
    ),
    *(b"BZh9 is no bzip2\n", b"BZh91AY", b"\xfd7zXY\x00", b" \xef\xbb\xbf", random.Random(7).randbytes(3000)),
]


def cut(data: bytes, size: int) -> Iterator[bytes]:
    return (data[start : start + size] for start in range(0, len(data), size))


@pytest.mark.parametrize("size", [1, 2, 7, 1 << 18])
@pytest.mark.parametrize("done", FILES)
def test_content_is_decompressed_and_decoded(done: str, size: int) -> None:
    ending, encoding, data = FILES[done]
    reports: list[tuple[str, str]] = []
    assert (
        b"".join(content_of(cut(data, size), f"a.{ending}", lambda *what: reports.append(what), encoding))
        == TEXT
    )
    assert reports == [(f"a.{ending}", done)]


@pytest.mark.parametrize("done", [done for done in FILES if "18030" not in done])
def test_compression_and_encoding_are_not_guessed(done: str, tmp_path: Path) -> None:
    ending, encoding, data = FILES[done]
    (tmp_path / "a.log").write_bytes(data)
    advice = f"--encoding {encoding}" if ending == "log" else f"ends in .{ending.lower()}"
    with open_binary(tmp_path / "a.log") as file, pytest.raises(UnsupportedOperationError, match=advice):
        file.read()


@pytest.mark.parametrize("data", PLAIN, ids=range(len(PLAIN)))
def test_plain_data_is_unchanged(data: bytes, tmp_path: Path) -> None:
    reports: list[tuple[str, str]] = []
    for size in (1, 5, 1 << 18):
        assert b"".join(content_of(cut(data, size), "a.log", lambda *what: reports.append(what))) == data
    (tmp_path / "a.log").write_bytes(data)
    with open_binary(tmp_path / "a.log", lambda *what: reports.append(what)) as file:
        assert file.read() == data
    assert reports == []


@given(st.lists(st.binary(max_size=40), max_size=4), st.lists(st.integers(0, 1000), max_size=6), st.data())
def test_concatenated_members_are_read_with_any_chunk_boundaries(
    members: list[bytes], cuts: list[int], data: st.DataObject
) -> None:
    name = data.draw(st.sampled_from(sorted(COMPRESSORS)))
    compressed = b"".join(COMPRESSORS[name](member) for member in [b"first ", *members])
    positions = sorted({0, len(compressed), *(position % len(compressed) for position in cuts)})
    chunks = (compressed[start:end] for start, end in pairwise(positions))
    assert b"".join(content_of(chunks, f"a.{ENDINGS[name]}")) == b"first " + b"".join(members)


def test_zstd_file_can_start_with_a_skippable_frame() -> None:
    assert b"".join(content_of([SKIPPABLE + zstandard.compress(TEXT)], "a.zst")) == TEXT


def test_lines_are_returned_as_soon_as_they_arrive() -> None:
    """Reading the first line of a pipe does not wait for more input."""
    arrived = iter([b"\xef\xbb\xbfone\n", b"two\n"])
    content = content_of(arrived, "stdin")
    assert next(content) == b"one\n"
    assert next(arrived) == b"two\n"
    assert next(content_of(iter([b"x"]), "stdin")) == b"x"


@pytest.mark.parametrize("compression", COMPRESSORS)
def test_corruption_is_reported(compression: str) -> None:
    data = "".join(f"line {number * number}\n" for number in range(50_000)).encode()
    compressed = COMPRESSORS[compression](data)
    middle = len(compressed) // 2
    for broken, word in (
        (compressed[:middle], "truncated"),
        (compressed[:middle] + bytes(500) + compressed[middle + 500 :], "corrupt"),
    ):
        name = f"a.{ENDINGS[compression]}"
        with pytest.raises(DamagedFileError, match=f"{name} is ({word})") as raised:
            list(content_of(cut(broken, 5000), name))
        assert raised.value.path == name


def test_text_truncated_inside_a_character_raises() -> None:
    with pytest.raises(DamagedFileError, match="not valid utf-16"):
        list(content_of([b"\xff\xfea\x00b"], "a.log", encoding="utf-16"))


@pytest.mark.parametrize("compression", ["gzip", "zstd", "xz"])
def test_highly_compressible_file_is_read_with_bounded_memory(compression: str) -> None:
    compressed = COMPRESSORS[compression](b"the same line\n" * 4_000_000)
    tracemalloc.start()
    try:
        total_bytes = sum(map(len, content_of([compressed], f"a.{ENDINGS[compression]}")))
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert total_bytes == 56_000_000 and peak_bytes < 28_000_000


@pytest.mark.parametrize("data", [TEXT * 9000, b"\xef\xbb\xbf" + TEXT * 9000, gzip.compress(TEXT * 9000)])
def test_reading_resumes_from_a_position(data: bytes, tmp_path: Path) -> None:
    """Positions refer to the decoded content, so a program can save one and resume from it."""
    path = tmp_path / ("a.gz" if data.startswith(b"\x1f") else "a.log")
    path.write_bytes(data)
    content = TEXT * 9000
    with open_binary(path) as file:
        lines = [next(file) for _ in range(3)]
        assert b"".join(lines) == content[: file.tell()]
    for start in (0, 11, 300_000, len(content), len(content) + 5):
        with open_binary(path) as file:
            file.seek(start)
            assert file.read() == content[start:]


def test_compressed_file_cannot_seek_backwards(tmp_path: Path) -> None:
    (tmp_path / "a.gz").write_bytes(gzip.compress(TEXT * 90_000))
    with open_binary(tmp_path / "a.gz") as file:
        file.seek(2_000_000)
        with pytest.raises(io.UnsupportedOperation, match="can only seek forward"):
            file.seek(0)


def test_csv_files_with_a_byte_order_mark_are_read(tmp_path: Path) -> None:
    """Spreadsheet programs save files in these encodings."""
    for saved, stated in (("utf-8-sig", None), ("utf-16", "utf-16"), ("utf-8-sig", "utf-8-sig")):
        (tmp_path / "a.csv").write_bytes("name,price\r\nZoë,5\r\n".encode(saved))
        with open_text(tmp_path / "a.csv", encoding=stated, newline="") as file:
            assert list(csv.DictReader(file)) == [{"name": "Zoë", "price": "5"}]


def test_invalid_utf_8_raises_unless_errors_is_replace(tmp_path: Path) -> None:
    (tmp_path / "a.txt").write_bytes(b"Zo\xeb\r\n")
    with open_text(tmp_path / "a.txt") as file, pytest.raises(UnicodeDecodeError):
        file.read()
    with open_text(tmp_path / "a.txt", errors="replace") as file:
        assert file.read() == "Zo\N{REPLACEMENT CHARACTER}\n"


def test_pipe_can_be_read(tmp_path: Path) -> None:
    for data in (TEXT, b"\xef\xbb\xbf" + TEXT):
        receiving, sending = os.pipe()
        os.write(sending, data)
        os.close(sending)
        with open_binary(f"/dev/fd/{receiving}") as file:
            assert file.read() == TEXT
        os.close(receiving)


def test_missing_file_raises() -> None:
    with pytest.raises(FileNotFoundError):
        open_binary("/nowhere/a.log")
