"""Columns read directly from stored bytes must match the stored records."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from streamlog.columns import FIELDS, columns_of
from streamlog.errors import CorruptRecordError
from streamlog.format.batch import Batch, Codec, control_batch, parse_batch, seal_columnar
from streamlog.format.batch import ControlType as Marker
from streamlog.storage import log
from streamlog.storage.columns import read_columns
from streamlog.storage.env import Environment
from streamlog.storage.keys import BATCH_START, pack_key
from streamlog.storage.records import read_records
from tests.storage.batch_runs import (
    LOG_ID,
    large_ones,
    shapes,
    single,
    singles_alike,
    singles_of_lengths,
    singles_v2,
    store,
)

MARKER = control_batch(Marker.COMMIT, producer_id=1, producer_epoch=0, timestamp=1)


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[Environment]:
    opened = Environment.open(tmp_path / "store", sync="off")
    yield opened
    opened.close()


@pytest.mark.parametrize("seed", range(12))
def test_columns_match_records_for_any_mix_of_batches(environment: Environment, seed: int) -> None:
    chance = random.Random(seed)
    kinds = [singles_alike, singles_of_lengths, singles_v2, large_ones]
    batches: list[Batch] = []
    for _ in range(4):
        batches += chance.choice(kinds)(chance.choice([3, 40, 300]))
        batches += chance.sample(shapes(), 4)
        batches.append(MARKER)
    end = store(environment, *batches)
    fields = frozenset(chance.sample(FIELDS, chance.randrange(5)))
    start = chance.randrange(end // 2)
    with environment.snapshot() as snapshot:
        while start < end:
            bytes_max = chance.choice([1, 5_000, 1 << 20])
            asked = (snapshot, LOG_ID, "t", 3, start, end, bytes_max)
            (records, *progress), columns = read_records(*asked), read_columns(*asked, fields=fields)
            assert [columns.next_offset, columns.size_bytes] == progress
            assert columns.records == (columns_of(records, fields) if records else ())
            start = progress[0]


def test_read_stops_before_a_corrupt_batch_and_raises_if_it_is_first(
    environment: Environment,
) -> None:
    end = store(environment, single(0), seal_columnar([b"a", b"b"], [b"1", b"2"], timestamps=[5, 9]))
    transaction = environment.write()
    key = pack_key(LOG_ID, 2)
    value = bytearray(transaction.get(key) or b"")
    value[-1] ^= 1
    transaction.put(key, bytes(value))
    transaction.commit()
    with environment.snapshot() as snapshot:
        found = read_columns(snapshot, LOG_ID, "t", 3, 0, end, 1 << 20, fields=frozenset(["key"]))
        assert len(found.records) == 1 and found.next_offset == 1
        with pytest.raises(CorruptRecordError):
            read_columns(snapshot, LOG_ID, "t", 3, 1, end, 1 << 20)


def test_batch_under_the_wrong_key_is_corrupt(environment: Environment) -> None:
    store(environment, seal_columnar([b"a", b"b"], [b"1", b"2"], timestamps=[5, 9]))
    transaction = environment.write()
    stored = transaction.get(pack_key(LOG_ID, 1)) or b""
    assert parse_batch(stored, position=BATCH_START).last_offset == 1
    transaction.put(pack_key(LOG_ID + 1, 4), stored)
    transaction.commit()
    with environment.snapshot() as snapshot, pytest.raises(CorruptRecordError):
        read_columns(snapshot, LOG_ID + 1, "t", 3, 0, 5, 1 << 20)
    assert log.BATCH_START == BATCH_START


@pytest.mark.parametrize("records", [3, 300])
def test_read_of_compressed_batches_decompresses_a_bounded_amount(owned, records) -> None:
    for _ in range(20):
        values = [b"%d" % number + bytes(900_000 // records) for number in range(records)]
        owned.append(*[(b"k", value, 0) for value in values], codec=Codec.ZSTD)
    offset, end = 0, owned.checkpoint.log_end_offset
    with owned.environment.snapshot() as snapshot:
        while offset < end:
            found = read_columns(
                snapshot, owned.log_id, "t", 0, offset, end, 1 << 20, fields=frozenset(["value"])
            )
            assert list(found.records.offsets) == list(range(offset, found.next_offset))
            assert sum(map(len, found.records.values)) < 6_000_000
            offset = found.next_offset
