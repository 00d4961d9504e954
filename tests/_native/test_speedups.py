"""The C extension produces the same bytes, records and errors as the Python implementation."""

import os
import subprocess
import sys
from zlib import crc32

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import streamlog
from streamlog._native import is_outdated, speedups
from streamlog.client.producing.write_hooks import unobserved
from streamlog.format import batch, batch_sealed, batch_v2
from streamlog.format.batch_header import MAGIC_COLUMNAR
from streamlog.format.compression import Codec
from tests._native.samples import ITEMS, columns, outcome
from tests.format.layouts import to_columnar

needs_it = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")


def both(function, *arguments, **options):
    """Return the outcomes with and without the C extension."""
    quick = outcome(function, *arguments, **options)
    with pytest.MonkeyPatch.context() as patch:
        for module in (batch, batch_sealed, batch_v2):
            patch.setattr(module, "speedups", None)
        return quick, outcome(function, *arguments, **options)


@needs_it
@given(columns(), st.sampled_from([Codec.NONE, Codec.ZSTD]), st.booleans(), st.integers(0, 25))
def test_batch_encoding_and_decoding_match_python(columns, codec, is_v2, start_offset):
    keys, values, timestamps, headers = columns
    seal = batch.seal_v2_columns if is_v2 else batch.seal_columnar
    quick, slow = both(seal, keys, values, timestamps=timestamps, headers=headers, codec=codec)
    assert quick == slow
    if not isinstance(quick, batch.Batch):
        return
    data = quick.with_offsets(100, 1).encode()
    quick, slow = both(batch.records_of, data, "t", 3, 100 + start_offset)
    assert quick == slow
    if min(timestamps) > 0:  # -1 has a special meaning
        assert [record.value for record in quick] == values[start_offset:]
    assert (
        both(lambda: batch.parse_batch(data).columns())[0]
        == both(lambda: batch.parse_batch(data).columns())[1]
    )


@needs_it
@settings(max_examples=300)
@given(st.data())
def test_decoding_corrupt_batches_matches_python(data):
    keys, values, timestamps, headers = data.draw(columns())
    is_v2 = data.draw(st.booleans())
    seal = batch.seal_v2_columns if is_v2 else batch.seal_columnar
    sealed = outcome(seal, keys, values, timestamps=timestamps, headers=headers)
    if not isinstance(sealed, batch.Batch):
        return
    payload = bytearray(sealed.payload)
    for _ in range(data.draw(st.integers(1, 3))):
        payload[data.draw(st.integers(0, len(payload) - 1))] = data.draw(st.integers(0, 255))
    cut = data.draw(st.integers(0, len(payload)))
    arguments = (sealed.magic, 0, 5, len(values) - 1, 1000, 2000, len(values), "t", 0, 0)
    for corrupted in (bytes(payload), bytes(payload[: max(cut, 40)])):
        quick, slow = both(batch_sealed.decode_records, corrupted, *arguments)
        assert quick == slow


@needs_it
@pytest.mark.parametrize(
    "arguments",
    [
        ([b"a"], [b"b", b"c"], 1),
        ([b"a", "text"], [b"b", b"c"], 1),
        ([b"a", b"a"], [b"b", b"c"], [1, 2**63]),
        ([b"a", b"a"], [b"b", b"c"], [-1, 2**63 - 1]),
        ([b"a", b"a"], [b"b", b"c"], [1, 2.5]),
        ((b"a", b"a"), (b"b", b"c"), (1, 2)),
        (None, [], []),
    ],
)
def test_unsupported_input_falls_back_to_python(arguments):
    assert speedups.encode_columnar(*arguments) is None


@needs_it
@given(st.lists(st.tuples(ITEMS, ITEMS | st.just("text")) | st.just((b"alone",)), max_size=5))
def test_pairs_are_split_if_all_are_bytes(items):
    is_fast_path = all(len(item) == 2 and item[1] != "text" for item in items)
    expected = ([key for key, _ in items], [value for _, value in items]) if is_fast_path else None
    assert speedups.split_pairs(items) == expected
    for column in expected or ():
        if column:
            assert speedups.column_bytes(column) == sum(len(item or b"") for item in column)


@needs_it
@given(st.lists(st.binary(max_size=40), max_size=20), st.integers(2, 9))
def test_key_partitioning_matches_python(keys, partitions):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", partitions=partitions)
        with cluster.producer(linger_ms=1000) as producer:
            futures = [producer.send("t", b"v", key=key) for key in keys]
            assert [future.batch.partition for future in futures] == [crc32(key) % partitions for key in keys]


@needs_it
def test_by_partition_falls_back_on_other_keys():
    assert speedups.by_partition([b"a", "text"], 2, 0) is None


@needs_it
def test_send_on_a_non_producer_raises():
    with pytest.raises(AttributeError):
        streamlog.Producer.send(object(), "t", b"v")


@needs_it
def test_decoded_record_behaves_like_a_constructed_record():
    """The C extension creates it without calling the class."""
    import copy
    import pickle

    sealed = batch.seal_columnar([b"k", b"l"], [b"v", None], timestamps=[5, 6])
    records = batch_sealed.decode_records(sealed.payload, MAGIC_COLUMNAR, 0, 0, 1, 5, 6, 2, "t", 0, 0)
    for record, value in zip(records, (b"v", None), strict=True):
        assert type(record) is batch.Record
        assert copy.copy(record) == pickle.loads(pickle.dumps(record)) == record
        assert hash(record) == hash(copy.copy(record))
        assert record.value == value
        assert record.headers == ()


@needs_it
@given(st.lists(st.lists(st.tuples(ITEMS, ITEMS), min_size=1, max_size=5), min_size=2, max_size=5), st.data())
def test_record_memory_is_reused_only_when_unreferenced(batches, data):
    """A new record reuses the memory of a freed record and of its fields."""
    held = []
    for number, items in enumerate(batches):
        keys, values = map(list, zip(*items, strict=True))
        at = 10 ** data.draw(st.integers(0, 18)) + number
        sealed = batch.seal_columnar(keys, values, timestamps=[at] * len(items))
        records = batch.records_of(sealed.with_offsets(at, 1).encode(), "t", 3, 0)
        expected = [batch.Record("t", 3, at + index, at, *item) for index, item in enumerate(items)]
        assert records == expected
        assert list(map(hash, records)) == list(map(hash, expected))
        parts = [(record, record.key, record.value, record.offset, record.timestamp) for record in records]
        chosen = st.tuples(st.sampled_from(range(len(items))), st.integers(0, 4))
        held += [
            (parts[index][part], repr(parts[index][part])) for index, part in data.draw(st.lists(chosen))
        ]
        del records, parts
        assert [repr(part) for part, _ in held] == [known for _, known in held]


def test_extension_can_be_disabled():
    program = "import streamlog._native as s; print(s.speedups)"
    ran = subprocess.run(
        [sys.executable, "-c", program],
        env={"STREAMLOG_PURE_PYTHON": "1", "PYTHONPATH": ":".join(sys.path)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert ran.stdout == "None\n"


@needs_it
def test_extension_does_not_leak_memory(streamlog_cluster):
    """The number of allocated blocks is about the same after 6,000 calls as after 5,000."""
    streamlog_cluster.create_topic("t")
    sealed = batch.seal_columnar([b"k" * 40, None], [None, b"v" * 40], timestamps=[5, 600])
    in_v2 = sealed.to_v2()
    headers = batch.seal_v2_columns([b"k"], [b"v"], headers=[(("name", b"1"), ("other", None))], timestamps=5)

    def calls(count):
        # The fixture would remember the order of the sends for `drain`.
        with unobserved(), streamlog_cluster.producer() as producer:
            for _ in range(count):
                speedups.encode_columnar([b"k" * 40, None], [None, b"v" * 40], [5, 600])
                speedups.encode_columnar([b"k", "text"], [b"v", b"w"], [5, 600])
                for stored in (sealed, in_v2, headers):
                    stored.records("t", 0)
                    speedups.decode_v2(stored.payload[40:], stored.record_count)
                    speedups.decode_v2(stored.payload[40:-1] + b"\x7f", stored.record_count)
                to_columnar(in_v2).to_v2()
                producer.send("t", b"v", key=b"k" * 40)

    calls(5000)  # fills the free lists of 4,096 records and futures
    before = sys.getallocatedblocks()
    calls(1000)
    assert sys.getallocatedblocks() - before < 500  # a leak would add one per call


@pytest.mark.parametrize(
    ("source", "outdated"), [("speedups.c", True), ("speedups.h", True), ("__init__.py", False)]
)
def test_extension_built_from_older_sources_is_outdated(tmp_path, source, outdated):
    built = tmp_path / "_speedups.so"
    for path, at in ((built, 1_000), (tmp_path / "columns.c", 900), (tmp_path / source, 1_001)):
        path.touch()
        os.utime(path, (at, at))
    assert is_outdated(str(built), str(tmp_path)) == outdated
