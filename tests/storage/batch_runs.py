"""Runs of batches in each layout that the storage treats differently."""

from streamlog.errors import CorruptRecordError
from streamlog.format.batch import (
    Batch,
    Codec,
    seal_columnar,
    seal_v2_columns,
)
from streamlog.storage import columns, log, records
from streamlog.storage.env import Environment

LOG_ID = 20


def store(environment: Environment, *batches: Batch) -> int:
    """Append the batches and return the end offset."""
    offset = 0
    transaction = environment.write()
    for batch in batches:
        log.append(transaction, LOG_ID, batch, offset, 0, batch.max_timestamp)
        offset += batch.last_offset_delta + 1
    transaction.commit()
    return offset


def read_all(environment, start, end, bytes_max, aborted, fields):
    """Return the records and the columns of each read, or its error."""
    results = []
    with environment.snapshot() as snapshot:
        while start is not None and start < end:
            arguments = snapshot, LOG_ID, "t", 3, start, end, bytes_max, True, aborted
            for read, extra in ((records.read_records, ()), (columns.read_columns, (fields,))):
                try:
                    results.append(read(*arguments, *extra))
                    start = results[-1][1]
                except CorruptRecordError as error:
                    results.append(str(error))
                    start = error.facts["last_offset"] + 1
    return results


def single(number: int, **options: object) -> Batch:
    return seal_columnar([b"k%d" % number], [b"v%d" % number], timestamps=[1000 + number], **options)  # type: ignore[arg-type]


def shapes() -> list[Batch]:
    return [
        single(0),
        single(1, headers=[(("h", b"1"), ("h", None))]),
        seal_columnar([None], [None], timestamps=[7]),
        seal_columnar([b"a", b"b"], [b"1", b"2"], timestamps=[5, 9]),
        seal_columnar([b"a"] * 50, [b"x" * 100] * 50, timestamps=5, codec=Codec.ZSTD),
        seal_v2_columns([b"w"], [b"wire"], timestamps=[11]),
        seal_v2_columns([b"w", None], [b"wire", None], timestamps=[11, 12], headers=[(("a", b""),), ()]),
        single(8).with_log_append_time(99_999),
        seal_columnar([b"h"], [b"hole"], timestamps=[3], offsets=[4]),
        single(9, codec=Codec.ZSTD),
    ]


def singles_alike(count: int) -> list[Batch]:
    return [seal_columnar([b"k%04d" % n], [b"v%04d" % n], timestamps=n) for n in range(count)]


def singles_of_lengths(count: int) -> list[Batch]:
    return [seal_columnar([b"k"], [b"v" * (n * 7 % 60)], timestamps=n) for n in range(count)]


def singles_v2(count: int) -> list[Batch]:
    return [seal_v2_columns([b"k%04d" % n], [b"v%04d" % n], timestamps=n) for n in range(count)]


def large_ones(count: int) -> list[Batch]:
    return [seal_columnar([b"a"] * 9, [b"%d" % n for n in range(9)], timestamps=5)] * (count % 7)
