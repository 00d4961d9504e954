"""The C extension's column operations match the Python implementation."""

import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from streamlog import columns as joining
from streamlog._native import speedups
from streamlog.format import batch, batch_sealed
from streamlog.format.compression import Codec
from tests._native.samples import TIMES, columns, outcome

pytestmark = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")

FIELDS = st.sets(st.sampled_from(["key", "value", "has_value", "timestamp", "headers"])).map(frozenset)


def both(function, *arguments):
    """Return the outcomes with and without the C extension."""
    quick = outcome(function, *arguments)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(batch_sealed, "decode_fields", None)
        patch.setattr(joining, "_joined", None)
        return quick, outcome(function, *arguments)


def requested_columns(sealed, fields):
    """Return the offsets and the columns for the given fields."""
    found = sealed.columns(fields)
    if "value" in fields and "has_value" in fields:
        fields -= {"has_value"}
    return (
        list(found.offsets),
        found.keys if "key" in fields else None,
        found.values if fields & {"value", "has_value"} else None,
        found.timestamps if "timestamp" in fields else None,
        list(found.headers) if "headers" in fields else None,
    )


@settings(max_examples=300)
@given(columns(), FIELDS, st.sampled_from([Codec.NONE, Codec.ZSTD]), st.booleans(), st.data())
def test_column_decoding_matches_python(given_columns, fields, codec, has_append_time, data):
    keys, values, timestamps, headers = given_columns
    sealed = outcome(
        lambda: batch.seal_columnar(keys, values, timestamps=timestamps, headers=headers, codec=codec)
    )
    if not isinstance(sealed, batch.Batch):
        return
    if has_append_time:
        sealed = sealed.with_log_append_time(7)
    quick, slow = both(requested_columns, sealed, fields)
    assert quick == slow
    assert quick[0] == list(range(len(values)))
    payload = bytearray(sealed.payload)
    for _ in range(data.draw(st.integers(1, 3))):
        payload[data.draw(st.integers(40, len(payload) - 1))] = data.draw(st.integers(0, 255))
    corrupted = sealed.with_offsets(5, 1)
    corrupted = batch.Batch(
        *[getattr(corrupted, name) for name in corrupted.__struct_fields__[:-1]], bytes(payload)
    )
    quick, slow = both(requested_columns, corrupted, fields)
    assert quick == slow


@given(st.lists(st.lists(TIMES, min_size=1, max_size=5), min_size=1, max_size=5))
def test_joining_columns_matches_python(parts):
    def join():
        some, offset = [], 0
        for times in parts:
            offsets = range(offset, offset + len(times))
            headers = (tuple if offset % 2 else list)((("h", b"%d" % at),) for at in offsets)
            some.append(
                joining.Columns("t", 0, offsets, list(times), [b"%d" % at for at in offsets], None, headers)
            )
            offset += len(times)
        return joining.joined(some)

    quick, slow = both(join)
    assert quick == slow
    assert quick.timestamps == [time for times in parts for time in times]
    assert quick.headers == [(("h", key),) for key in quick.keys]


def test_column_operations_do_not_leak_memory():
    """The number of allocated blocks stays about the same over 1,000 further calls."""
    sealed = batch.seal_columnar([b"k" * 40, None], [None, b"v" * 40], timestamps=[5, 600])
    fields = frozenset({"key", "value", "timestamp"})

    def calls(count):
        for _ in range(count):
            sealed.columns(fields)
            sealed.columns(frozenset({"key", "has_value"}))
            speedups.share_out([100, 5000, 5], [[b"k" * 40, 700, 800], [1000, 2000, 3000]], 6000, 100, 50, 0)
            speedups.share_out([100, 5000, 5], [[b"k" * 40, 700]], 6000, 100, 50, 0)
            speedups.share_out([100, 5000, -5], [[b"k" * 40, 700, 800]], 6000, 100, 50, 0)
            speedups.joined([[b"k" * count, 1000], [], [b"v" * count]])
            speedups.joined([[b"k" * count, 1000], ()])

    calls(100)
    before = sys.getallocatedblocks()
    calls(1000)
    assert sys.getallocatedblocks() - before < 500  # a leak would add one per call
