"""The C extension and the Python code must read the same records from interleaved transactions."""

import random

import pytest

from streamlog.columns import FIELDS, columns_of
from streamlog.format.batch import ControlType, control_batch, seal_columnar
from streamlog.storage import records
from streamlog.storage.cleaned_transactions import AbortedTransaction
from streamlog.storage.env import Environment
from streamlog.storage.keys import pack_key
from tests.storage.batch_runs import LOG_ID, read_all, shapes, store

needs_extension = pytest.mark.skipif(records.speedups is None, reason="needs the C extension")


@pytest.fixture
def environment(tmp_path):
    opened = Environment.open(tmp_path / "store", sync="off")
    yield opened
    opened.close()


def write_history(environment, rng, other_share=0.0, marker_share=0.5, counts=(1, 1, 1, 2, 5), headers=None):
    """Store three producers' transactions. Return the end offset, the aborted ones and the visible records."""
    batches = []
    aborted = []
    visible = []
    unfinished = {}
    offset = 0
    while len(batches) < 300 or unfinished:
        producer = rng.choice([0, 7, 1 << 40])
        identity = {"producer_id": producer, "producer_epoch": 0}
        if rng.random() < other_share:
            batch = rng.choice(shapes())
            visible += batch.with_offsets(offset, 0).records("t", 3)
        elif producer in unfinished and (rng.random() < marker_share or len(batches) >= 300):
            kind = rng.choice([ControlType.COMMIT, ControlType.ABORT])
            written = unfinished.pop(producer)
            batch = control_batch(kind, timestamp=1, **identity)
            if kind is ControlType.ABORT:
                aborted.append(AbortedTransaction(producer, written[0].offset, offset))
            else:
                visible += written
        else:
            times = [rng.randrange(1 << 41) for _ in range(rng.choice(counts))]
            keys, values = ([rng.choice([None, b"", rng.randbytes(9)]) for _ in times] for _ in range(2))
            batch = seal_columnar(
                keys, values, headers=headers, timestamps=times, transactional=True, **identity
            )
            unfinished.setdefault(producer, []).extend(batch.with_offsets(offset, 0).records("t", 3))
        batches.append(batch)
        offset += batch.last_offset_delta + 1
    return store(environment, *batches), aborted, sorted(visible, key=lambda record: record.offset)


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("is_pure", [False, True])
def test_only_committed_records_are_read(environment, monkeypatch, seed, is_pure):
    if is_pure:
        monkeypatch.setattr(records, "speedups", None)
    rng = random.Random(seed)
    long_runs = {"marker_share": 0.005, "counts": [1], "headers": [(("h", b""),)]}
    options = [{}, {"other_share": 0.1}, {"counts": [1, 3, 70]}, long_runs][seed % 4]
    end, aborted, visible = write_history(environment, rng, **options)
    for bytes_max in (1, 3_000, 1 << 20):
        start = rng.randrange(end // 2)
        fields = frozenset(rng.sample(FIELDS, rng.randrange(5)))
        results = read_all(environment, start, end, bytes_max, aborted, fields)
        found = [record for some, *_ in results[::2] for record in some]
        assert found == [record for record in visible if record.offset >= start]
        assert results[1::2] == [
            (columns_of(some, fields) if some else (), *rest) for some, *rest in results[::2]
        ]


@needs_extension
@pytest.mark.parametrize("seed", range(20))
def test_extension_matches_python_on_corrupt_and_missing_batches(environment, monkeypatch, seed):
    rng = random.Random(seed)
    end, aborted, _ = write_history(environment, rng, other_share=0.02)
    transaction = environment.write()
    for offset in rng.sample(range(end), 20):
        key = pack_key(LOG_ID, offset)
        value = bytearray(transaction.get(key) or b"")
        transaction.delete(key)
        if value and rng.random() < 0.7:
            value[rng.choice([15, 30, rng.randrange(len(value))])] ^= 1 << rng.randrange(
                8
            )  # offset, attributes
            transaction.put(key, bytes(value))
    transaction.commit()
    arguments = environment, 0, end - rng.randrange(9), rng.choice([900, 1 << 20]), aborted, frozenset(FIELDS)
    found = read_all(*arguments)
    monkeypatch.setattr(records, "speedups", None)
    assert found == read_all(*arguments)


@needs_extension
def test_small_transactions_are_read_without_python_code_for_each_batch(environment, monkeypatch):
    end, aborted, visible = write_history(environment, random.Random(0))
    monkeypatch.delattr(records.Reading, "one_by_one")
    results = read_all(environment, 0, end, 1 << 20, aborted, frozenset(FIELDS))
    assert [len(result[0]) for result in results] == [len(visible)] * 2
