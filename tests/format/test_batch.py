"""Sealing, parsing and reading batches in both layouts, including corrupt batches."""

import ast
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import streamlog.format.batch as batch_module
from streamlog.errors import CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError
from streamlog.format.batch import (
    MAGIC_COLUMNAR,
    MAGIC_V2,
    Codec,
    parse_batch,
    parse_header,
    records_of,
)
from streamlog.record import Record
from tests.support.batch_samples import BAD, SEALERS, T, both_layouts, counts, forge, sample, seal, seal_v2


@both_layouts
@counts
@pytest.mark.parametrize("codec", [Codec.NONE, Codec.ZSTD, Codec.GZIP])
def test_round_trip(layout: str, count: int, codec: Codec) -> None:
    batch = sample(
        layout, count, codec=codec, producer_id=9, producer_epoch=2, base_sequence=5, transactional=True
    )
    stored = batch.with_offsets(1000, 3)
    data = stored.encode()
    assert data.endswith(batch.payload) and len(data) == batch.size_bytes
    parsed = parse_batch(data)
    assert parsed == stored
    assert parsed == parse_batch(memoryview(data)) == parse_batch(memoryview(b"12345678" + data), position=8)
    assert (parsed.base_offset, parsed.last_offset, parsed.next_offset) == (1000, 999 + count, 1000 + count)
    assert (parsed.leader_epoch, parsed.codec, parsed.is_transactional, parsed.is_control) == (
        3,
        codec,
        True,
        False,
    )
    assert (parsed.producer_id, parsed.producer_epoch, parsed.base_sequence) == (9, 2, 5)
    assert (parsed.record_count, parsed.last_sequence) == (count, 4 + count)
    expected = [
        Record(
            "topic",
            4,
            1000 + number,
            T + number * 7 % 5,
            b"k%d" % number,
            None if number == 1 else b"v%d" % number,
            (("h", b"%d" % number), ("h", None)) if number % 3 == 2 else (),
        )
        for number in range(count)
    ]
    assert parsed.records("topic", 4) == expected
    assert parsed.max_timestamp == max(record.timestamp for record in expected)
    for start in (0, 999, 1000, 1001, 1000 + count // 2, 999 + count, 1000 + count, 5000):
        wanted = [record for record in expected if record.offset >= start]
        assert parsed.records("topic", 4, start) == wanted
        assert records_of(data, "topic", 4, start) == wanted
        assert records_of(memoryview(b"12345678" + data), "topic", 4, start, position=8) == wanted


@both_layouts
@pytest.mark.parametrize("count", [1, 2])
def test_record_types(layout: str, count: int) -> None:
    """Every read path returns exactly `bytes`, `str` and `tuple` objects."""
    headers = [(("h", b"1"), ("h", None))] * count
    batch = seal(layout, [b"k"] * count, [b"v"] * count, headers=headers, timestamps=T)
    for record in (*batch.records("t", 0), *records_of(batch.encode(), "t", 0)):
        assert (type(record.key), type(record.value), type(record.headers)) == (bytes, bytes, tuple)
        assert [(type(name), type(value)) for name, value in record.headers] == [
            (str, bytes),
            (str, type(None)),
        ]


@both_layouts
@pytest.mark.parametrize("first", [0, 3])
def test_offset_gaps_are_preserved(layout: str, first: int) -> None:
    batch = seal(layout, None, [b"a", b"b", b"c"], timestamps=T, offsets=[first, first + 1, first + 9])
    batch = batch.with_offsets(100, 0)
    assert batch.last_offset == 109 + first
    assert [record.offset for record in batch.records("t", 0)] == [100 + first, 101 + first, 109 + first]
    assert [record.value for record in batch.records("t", 0, 102 + first)] == [b"c"]
    assert [record.value for record in batch.records("t", 0, 101 + first)] == [b"b", b"c"]
    assert batch.records("t", 0, 110 + first) == []


@both_layouts
def test_single_record_with_an_offset(layout: str) -> None:
    batch = seal(layout, [b"k"], [b"v"], timestamps=T, offsets=[5]).with_offsets(100, 0)
    assert (batch.last_offset, batch.record_count) == (105, 1)
    assert [record.offset for record in batch.records("t", 0, 105)] == [105]
    assert batch.records("t", 0, 106) == records_of(batch.encode(), "t", 0, 106) == []


@both_layouts
def test_zero_records(layout: str) -> None:
    for batch in (seal(layout, [], [], timestamps=T), seal(layout, None, [], timestamps=[])):
        parsed = parse_batch(batch.encode())
        assert parsed.record_count == 0
        assert (parsed.base_offset, parsed.next_offset) == (0, 1)
        assert parsed.records("t", 0) == records_of(parsed.encode(), "t", 0) == []
        assert [list(column) for column in parsed.columns()] == [[], [], [], [], []]


@both_layouts
def test_out_of_range_fields_are_rejected(layout: str) -> None:
    for options in (
        {"timestamps": 2**63},
        {"timestamps": T, "producer_id": 2**63},
        {"timestamps": T, "producer_epoch": 40_000},
        {"timestamps": T, "offsets": [2**31]},
        {"timestamps": T, "offsets": [-1]},
        {"timestamps": T, "offsets": [0, 1]},
        {"timestamps": T, "headers": [(), ()], "offsets": [0]},
    ):
        with pytest.raises(InvalidRecordError):
            seal(layout, [b"k"], [b"v"], **options)
    cases: tuple[dict[str, Any], ...] = (
        {"keys": [b"k"]},
        {"timestamps": [T]},
        {"timestamps": []},
        {"offsets": [1, 1]},
        {"offsets": [2, 1]},
        {"headers": [(), (), ()]},
    )
    for case in cases:
        columns: dict[str, Any] = {"keys": [b"k", b"l"], "timestamps": T} | case
        with pytest.raises(InvalidRecordError):
            seal(layout, columns.pop("keys"), [b"v", b"w"], **columns)


def test_seal_v2_takes_records() -> None:
    records = [
        Record(timestamp=T, key=b"k", value=b"v", headers=(("h", None),)),
        Record(timestamp=T + 3, value=b"w"),
    ]
    batch = seal_v2(records, codec=Codec.ZSTD, offsets=[0, 4])
    assert [(r.offset, r.timestamp, r.key, r.value, r.headers) for r in batch.records("t", 0)] == [
        (0, T, b"k", b"v", (("h", None),)),
        (4, T + 3, None, b"w", ()),
    ]
    assert seal_v2([]).record_count == 0


@both_layouts
@counts
@pytest.mark.parametrize("codec", [Codec.NONE, Codec.ZSTD])
def test_every_flipped_byte_is_found(layout: str, count: int, codec: Codec) -> None:
    """The base offset and leader epoch are excluded because the CRC does not cover them."""
    data = sample(layout, min(count, 10), codec=codec).encode()
    for position in (*range(8, 12), *range(16, len(data))):
        broken = bytearray(data)
        broken[position] ^= 1 << position % 8
        for read in (parse_batch, lambda damaged: records_of(damaged, "t", 0)):
            with pytest.raises(CorruptRecordError):
                read(bytes(broken))


@both_layouts
def test_every_truncation_is_found(layout: str) -> None:
    data = sample(layout, 3).encode()
    for damaged in (*(data[:size] for size in range(len(data))), data + b"\0"):
        for read in (parse_batch, lambda damaged: records_of(damaged, "t", 0)):
            with pytest.raises(CorruptRecordError):
                read(damaged)


@both_layouts
@pytest.mark.parametrize(
    "fields",
    [
        {"record_count": 2},
        {"record_count": 4, "last_offset_delta": 3},
        {"record_count": 2**31 - 1, "last_offset_delta": 2**31 - 1},
        {"attributes": 4},
        {"attributes": 1},
        {"body": b""},
    ],
)
def test_body_that_contradicts_the_header_is_rejected(layout: str, fields: dict[str, Any]) -> None:
    data = forge(sample(layout, 3), **fields)
    batch = parse_batch(data)
    for read in (batch.columns, lambda: batch.records("t", 0), lambda: records_of(data, "t", 0)):
        with pytest.raises(InvalidRecordError):
            read()


@pytest.mark.parametrize("layout", SEALERS)
def test_decompression_bomb_is_rejected(layout: str, monkeypatch: pytest.MonkeyPatch) -> None:
    batch = seal(layout, None, [bytes(3_000_000)], timestamps=T, codec=Codec.ZSTD)
    assert batch.size_bytes < 1000
    assert len(batch.records("t", 0)[0].value) == 3_000_000
    monkeypatch.setattr("streamlog.format.compression.decompress.__defaults__", (1_000_000,))
    with pytest.raises(InvalidRecordError):
        batch.records("t", 0)


@given(st.binary(max_size=300), st.booleans())
def test_random_bytes_raise_only_expected_errors(data: bytes, check_crc: bool) -> None:
    for read in (
        lambda: parse_batch(data, check_crc=check_crc).records("t", 0),
        lambda: records_of(data, "t", 0, 0, check_crc),
        lambda: parse_header(data),
    ):
        try:
            read()
        except BAD:
            pass


@given(
    st.binary(max_size=100), st.sampled_from([MAGIC_V2, MAGIC_COLUMNAR]), st.integers(0, 4), st.integers(0, 5)
)
def test_random_body_with_a_valid_crc_raises_only_expected_errors(
    body: bytes, magic: int, codec: int, count: int
) -> None:
    data = forge(
        sample("v2", 1), body=body, magic=magic, attributes=codec, record_count=count, last_offset_delta=5
    )
    try:
        assert len(records_of(data, "t", 0)) == count
    except InvalidRecordError, UnsupportedCompressionTypeError:
        pass  # the latter for snappy and lz4 if the extra is not installed


def test_heavy_modules_are_not_imported_at_module_level() -> None:
    for module in ("batch", "batch_header", "batch_sealed", "batch_columnar", "batch_v2", "compression"):
        source = Path(batch_module.__file__).with_name(module + ".py").read_text()
        for node in ast.parse(source).body:
            if getattr(node, "is_lazy", False):
                continue
            if isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom) and not node.level:
                names = [node.module or ""]
            else:
                continue
            assert not {"zstandard", "zlib", "cramjam", "dataclasses"} & set(names), module
