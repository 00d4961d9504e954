"""Changelog values are split into fragments, which survive compaction and interrupted writes."""

import random

import pytest

from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.tasks.large_values import PREFIX, LargeValues

LIMIT = 2_000


def restored(log, rng):
    """Read a log in random pieces. Return its entries, and the reader, which can continue the log."""
    reader, entries, start = LargeValues(), {}, 0
    while start < len(log):
        piece = log[start : start + rng.randint(1, 4)]
        keys, values, _ = reader.join(
            [key for key, _ in piece], [value for _, value in piece], [0] * len(piece)
        )
        entries |= dict(zip(keys, values, strict=True))
        start += len(piece)
    return {key: value for key, value in entries.items() if value is not None}, reader


def compacted(log, rng):
    """Compact the start of a log, including its tombstones."""
    end, latest = rng.randint(0, len(log)), {key: index for index, (key, _) in enumerate(log)}
    kept = [one for index, one in enumerate(log[:end]) if latest[one[0]] == index and one[1] is not None]
    return kept + log[end:]


@pytest.mark.parametrize("seed", range(8))
def test_restored_values_equal_the_written_ones(seed):
    rng = random.Random(seed)
    values = [None, b"", b"small", *(rng.randbytes(size) for size in (1_000, 1_001, 3_000, 3_000, 7_500))]
    writer, log, model = LargeValues(), [], {}
    for _ in range(60):
        key, value = rng.choice([b"", b"a", b"b"]), rng.choice(values)
        change = writer.split(ChangelogRecords([key], [value], 0), lambda: LIMIT)
        records = list(zip(change.keys, change.values, strict=True))
        assert all(len(data or b"") <= LIMIT // 2 for _, data in records)
        if rng.random() < 0.3:  # a crash without transactions, after which the write is repeated
            log = compacted(log + records[: rng.randrange(len(records))], rng)
            found, writer = restored(log, rng)
            assert found.get(key) in (model.get(key), value)
            change = writer.split(ChangelogRecords([key], [value], 0), lambda: LIMIT)
        log = compacted(log + list(zip(change.keys, change.values, strict=True)), rng)
        model[key] = value
        assert restored(log, rng)[0] == {key: value for key, value in model.items() if value is not None}
    change = writer.split(ChangelogRecords(list(model), [b"small"] * len(model), 0), lambda: LIMIT)
    latest = dict(log) | dict(zip(change.keys, change.values, strict=True))
    assert not [key for key, value in latest.items() if key.startswith(PREFIX) and value is not None]


def test_small_values_are_written_unchanged_without_looking_up_the_limit():
    change = ChangelogRecords([b"a", b"b"], [b"1", None], 5)
    assert LargeValues().split(change, pytest.fail) is change
