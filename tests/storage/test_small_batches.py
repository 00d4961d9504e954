"""Small batches with headers or compression are read in bulk, with the results of decoding each one in Python."""

import random
from importlib.util import find_spec

import pytest

from streamlog.columns import FIELDS, columns_of
from streamlog.errors import UnsupportedCompressionTypeError
from streamlog.format import batch_sealed, compression
from streamlog.format.batch import MAGIC_COLUMNAR, Codec, seal_columnar
from streamlog.format.batch_columnar import COPY_HEADERS, COPY_PREFIX
from streamlog.format.batch_header import BODY_START
from streamlog.record import Record
from streamlog.storage import records
from tests.storage.batch_runs import read_all, single, store

CODECS = list(Codec) if find_spec("cramjam") else [Codec.NONE, Codec.GZIP, Codec.ZSTD]
ALL = frozenset(FIELDS)
NAMES = ["a", "a", "a", "b", "", "é", "Ã©", "n" * 40, "n" * 300]
VALUES = [None, b"", b"1", b"2", b"v" * 300]
needs_extension = pytest.mark.skipif(records.speedups is None, reason="needs the C extension")


def random_batches(rng, codecs, counts):
    """Return 200 batches and their records."""
    batches = []
    written = []
    headers = ()
    for _ in range(200):
        rows = []
        for _ in range(rng.choice(counts)):
            if rng.random() < 0.6:
                length = rng.choice([0, 1, 1, 1, 2, 17])
                headers = tuple((rng.choice(NAMES), rng.choice(VALUES)) for _ in range(length))
            value = rng.randbytes(rng.randrange(280))
            rows.append(Record("t", 3, len(written), rng.randrange(999), rng.choice(VALUES), value, headers))
            written.append(rows[-1])
        part = columns_of(rows, ALL)
        options = {"headers": part.headers, "timestamps": part.timestamps, "codec": rng.choice(codecs)}
        batches.append(seal_columnar(part.keys, part.values, **options))
    return batches, written


def use_python(monkeypatch):
    monkeypatch.setattr(records, "speedups", None)
    monkeypatch.setattr(batch_sealed, "speedups", None)


@pytest.mark.parametrize("codecs", [*([codec] for codec in CODECS), CODECS], ids=str)
@pytest.mark.parametrize("counts", [[1], [1, 2, 5]], ids=str)
@pytest.mark.parametrize("is_pure", [pytest.param(False, marks=needs_extension), True])
def test_records_are_read_as_written(environment, monkeypatch, codecs, counts, is_pure):
    rng = random.Random(str((codecs, counts)))
    batches, written = random_batches(rng, codecs, counts)
    end = store(environment, *batches, single(0)) - 1
    if is_pure:
        use_python(monkeypatch)
    else:
        monkeypatch.delattr(records.Reading, "one_by_one")
    for bytes_max, fields in (1, ALL), (9_000, frozenset(["key"])), (1 << 22, ALL):
        start = rng.randrange(20)
        results = read_all(environment, start, end, bytes_max, (), fields)
        assert [record for some, *_ in results[::2] for record in some] == written[start:]
        assert results[1::2] == [(columns_of(some, fields), *rest) for some, *rest in results[::2]]


def test_python_reads_compressed_records_in_runs(environment, monkeypatch):
    end = store(environment, *(single(number, codec=Codec.ZSTD) for number in range(200)))
    use_python(monkeypatch)
    decode = records.records_of
    calls = []
    monkeypatch.setattr(records, "records_of", lambda **arguments: calls.append(1) or decode(**arguments))
    assert len(read_all(environment, 0, end, 1 << 20, (), ALL)[0][0]) == end
    assert len(calls) == records.SINGLE_BATCHES_MIN


@pytest.mark.parametrize("seed", range(12))
def test_invalid_bodies_give_the_results_of_the_plain_path(environment, monkeypatch, seed):
    rng = random.Random(seed)
    batches, _ = random_batches(rng, [CODECS[seed % len(CODECS)]], [1, 1, 3])
    for index in rng.sample(range(len(batches)), 90):
        batch = batches[index]
        body = bytearray(batch.payload[BODY_START:])
        position = rng.randrange(-12, 12) % len(body)  # a frame's header, or the last record's headers
        if rng.random() < 0.2:
            del body[position:]
        else:
            body[position] ^= 1 << rng.randrange(8)
        count = batch.record_count
        batches[index] = batch_sealed.assemble(
            bytes(body), MAGIC_COLUMNAR, batch.attributes, count, 0, 999, -1, -1, -1, count - 1
        )
    arguments = environment, 0, store(environment, *batches), 1 << 20, (), ALL
    found = read_all(*arguments)
    use_python(monkeypatch)
    monkeypatch.setattr(records, "SINGLE_BATCHES_MIN", len(batches))
    assert found == read_all(*arguments)
    assert any(isinstance(result, str) for result in found)


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.ZSTD])
def test_resent_copy_keeps_its_headers_when_only_those_are_requested(environment, codec):
    batches = [single(number, headers=[(("trace", b"1"),)], codec=codec) for number in range(100)]
    marked = (("trace", b"1"), (f"{COPY_PREFIX}topic", b"t"))
    batches[50] = single(50, headers=[marked], codec=codec)
    _, found = read_all(environment, 0, store(environment, *batches), 1 << 20, (), frozenset([COPY_HEADERS]))
    assert found.records.headers[50] == marked


@pytest.mark.parametrize("error", [UnsupportedCompressionTypeError("not installed"), KeyboardInterrupt()])
def test_failure_to_decompress_is_raised(environment, monkeypatch, error):
    def fail(*_):
        raise error

    end = store(environment, single(0), single(1, codec=Codec.GZIP))
    monkeypatch.setitem(compression._DECOMPRESS, Codec.GZIP, fail)
    with pytest.raises(type(error)):
        read_all(environment, 0, end, 1 << 20, (), ALL)
