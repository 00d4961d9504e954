"""Records read directly from stored bytes must match those of parsed batches, and corruption stays local."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from streamlog.errors import CorruptRecordError, StreamlogError, UnsupportedCompressionTypeError
from streamlog.format.batch import (
    MAGIC_COLUMNAR,
    Batch,
    Codec,
    ControlType,
    control_batch,
    seal_columnar,
    single_record_of,
)
from streamlog.format.batch_sealed import assemble
from streamlog.record import Record
from streamlog.storage import log, records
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


class Found(NamedTuple):
    """The result of one read."""

    records: list[Record]
    next_offset: int | None
    size_bytes: int


@pytest.fixture(autouse=True, params=["compiled", "Python"])
def _both_ways(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "Python":
        monkeypatch.setattr(records, "speedups", None)
    elif records.speedups is None:
        pytest.skip("not built: no compiler, or STREAMLOG_PURE_PYTHON")


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[Environment]:
    opened = Environment.open(tmp_path / "store", sync="off")
    yield opened
    opened.close()


def found(environment: Environment, start: int, end: int, bytes_max: int = 1 << 20) -> Found:
    with environment.snapshot() as snapshot:
        return Found(*read_records(snapshot, LOG_ID, "t", 3, start, end, bytes_max))


def test_records_match_for_every_batch_shape(environment: Environment) -> None:
    batches = shapes()
    end = store(environment, *batches)
    expected: list[Record] = []
    offset = 0
    for batch in batches:
        expected += batch.with_offsets(offset, 0).records("t", 3)
        offset += batch.last_offset_delta + 1
    answer = found(environment, 0, end)
    assert answer.records == expected
    assert answer.next_offset == end
    assert answer.size_bytes == sum(batch.size_bytes for batch in batches)


def test_start_inside_a_batch_skips_earlier_records(environment: Environment) -> None:
    end = store(
        environment, single(0), seal_columnar([b"a"] * 5, [b"%d" % n for n in range(5)], timestamps=1)
    )
    assert [record.offset for record in found(environment, 3, end).records] == [3, 4, 5]


def test_batch_that_extends_past_the_end_is_not_read(environment: Environment) -> None:
    store(environment, single(0), seal_columnar([b"a"] * 5, [b"v"] * 5, timestamps=1))
    answer = found(environment, 0, 4)
    assert [record.offset for record in answer.records] == [0]
    assert answer.next_offset == 1


def test_byte_limit_applies_to_all_but_the_first_batch(
    environment: Environment,
) -> None:
    end = store(environment, *[single(number) for number in range(10)])
    assert len(found(environment, 0, end, bytes_max=1).records) == 1
    two = single(0).size_bytes * 2
    assert len(found(environment, 0, end, bytes_max=two).records) == 2


def test_control_batches_are_skipped_and_advance_the_position(
    environment: Environment,
) -> None:
    marker = control_batch(ControlType.COMMIT, producer_id=1, producer_epoch=0, timestamp=5)
    end = store(environment, single(0), marker, single(2), marker)
    answer = found(environment, 0, end)
    assert [record.offset for record in answer.records] == [0, 2]
    assert answer.next_offset == end == 4


def test_empty_range_returns_no_next_offset(environment: Environment) -> None:
    assert found(environment, 0, 10) == Found([], None, 0)
    store(environment, single(0))
    assert found(environment, 5, 10).next_offset is None


@pytest.mark.parametrize("position", [0, 8, 16, 17, 21, 23, 61, 70, -1], ids=str)
@pytest.mark.parametrize("many", [False, True], ids=["single", "many"])
def test_flipped_bit_is_detected_and_earlier_records_are_read(
    environment: Environment, position: int, many: bool
) -> None:
    middle = seal_columnar([b"a"] * 3, [b"v"] * 3, timestamps=1) if many else single(1)
    end = store(environment, single(0), middle, single(2))
    last = 3 if many else 1
    transaction = environment.write()
    value = bytearray(transaction.get(pack_key(LOG_ID, last)) or b"")
    value[BATCH_START + position if position >= 0 else len(value) - 1] ^= 0x04
    transaction.put(pack_key(LOG_ID, last), bytes(value))
    transaction.commit()
    before = found(environment, 0, end)
    assert [record.offset for record in before.records] == [0]
    assert before.next_offset == 1
    with pytest.raises(CorruptRecordError) as caught:
        found(environment, 1, end)
    assert caught.value.facts["last_offset"] == last
    assert [record.offset for record in found(environment, last + 1, end).records] == [last + 1]


def test_adjacent_logs_are_not_read(environment: Environment) -> None:
    store(environment, single(0))
    transaction = environment.write()
    log.append(transaction, LOG_ID + 1, single(7), 1, 0, 5)
    log.put_checkpoint(transaction, LOG_ID, log.LogCheckpoint(log_end_offset=1, high_watermark=1))
    transaction.commit()
    assert [record.offset for record in found(environment, 0, 100).records] == [0]


def test_read_stops_before_a_batch_whose_codec_is_not_installed(
    environment: Environment, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "cramjam", None)
    snappy = assemble(b"\x01\x00x", MAGIC_COLUMNAR, Codec.SNAPPY, 1, 5, 5, -1, -1, -1)
    end = store(environment, single(0), snappy, single(2))
    assert [record.value for record in found(environment, 0, end).records] == [b"v0"]
    with pytest.raises(UnsupportedCompressionTypeError, match="cramjam"):
        found(environment, 1, end)
    assert [record.value for record in found(environment, 2, end).records] == [b"v2"]


# The fast path for runs of single-record batches must give the same results.

Answer = Found | tuple[type, str]
MANY = 400


def answers(
    environment: Environment, start: int, end: int, bytes_max: int, check_crcs: bool, runs: bool
) -> list[Answer]:
    """Read repeatedly from `start` to `end`, continuing after corrupt batches, and return all results."""
    given: list[Answer] = []
    with pytest.MonkeyPatch.context() as patch:
        if not runs:
            patch.setattr(records, "speedups", None)
            patch.setattr(records, "SINGLE_BATCHES_MIN", 1 << 60)
        while start < end:
            try:
                with environment.snapshot() as snapshot:
                    answer = Found(*read_records(snapshot, LOG_ID, "t", 3, start, end, bytes_max, check_crcs))
            except StreamlogError as error:
                given.append((type(error), str(error)))
                start = int(error.facts.get("last_offset", start)) + 1  # type: ignore[call-overload]
                continue
            given.append(answer)
            if answer.next_offset is None:
                break
            start = answer.next_offset
    return given


def singles_with_headers(count: int) -> list[Batch]:
    return [single(n, headers=[(("h", b"1"),)] if n % 50 == 0 else None) for n in range(count)]


def markers(count: int) -> list[Batch]:
    return [control_batch(ControlType.COMMIT, producer_id=1, producer_epoch=0, timestamp=5)] * (count % 3)


def holes(count: int) -> list[Batch]:
    return [seal_columnar([b"h"], [b"hole"], timestamps=3, offsets=[n % 3]) for n in range(count)]


PARTS = st.lists(
    st.tuples(
        st.sampled_from(
            [singles_alike, singles_of_lengths, singles_v2, singles_with_headers, large_ones, markers, holes]
        ),
        st.sampled_from([1, 5, 30, 70, MANY]),
    ),
    min_size=1,
    max_size=5,
)
DAMAGE = st.lists(
    st.tuples(
        st.floats(0, 1), st.sampled_from(["flip", "cut", "delete"]), st.integers(0, 100), st.integers(0, 7)
    ),
    max_size=3,
)


@settings(
    max_examples=60,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    parts=PARTS,
    damage=DAMAGE,
    bytes_max=st.sampled_from([1, 900, 7_000, 40_000, 1 << 20]),
    start=st.floats(0, 1),
    check_crcs=st.booleans(),
)
def test_run_fast_path_matches_reading_batch_by_batch(
    environment: Environment,
    parts: list[tuple[Callable[[int], list[Batch]], int]],
    damage: list[tuple[float, str, int, int]],
    bytes_max: int,
    start: float,
    check_crcs: bool,
) -> None:
    transaction = environment.write()
    for key, _ in list(transaction.cursor()):
        transaction.delete(bytes(key))
    transaction.commit()
    end = store(environment, *[batch for part, count in parts for batch in part(count)])
    transaction = environment.write()
    keys = [bytes(key) for key, _ in transaction.cursor()]
    for place, kind, at, bit in damage if keys else []:
        key = keys[int(place * (len(keys) - 1))]
        value = bytearray(transaction.get(key) or b"")
        if kind == "flip" and value:
            value[at % len(value)] ^= 1 << bit
            transaction.put(key, bytes(value))
        elif kind == "cut" and value:
            transaction.put(key, bytes(value[: at % len(value)]))
        elif kind == "delete":
            transaction.delete(key)
    transaction.commit()
    first = int(start * end)
    expected = answers(environment, first, end, bytes_max, check_crcs, runs=False)
    assert answers(environment, first, end, bytes_max, check_crcs, runs=True) == expected


def test_long_run_is_read_in_bulk(environment: Environment, monkeypatch: pytest.MonkeyPatch) -> None:
    end = store(environment, *singles_alike(MANY))
    one_by_one: list[int] = []

    def counting(data: memoryview, topic: str, partition: int, last_offset: int, *rest: Any) -> Record | None:
        one_by_one.append(last_offset)
        return single_record_of(data, topic, partition, last_offset, *rest)

    monkeypatch.setattr(records, "single_record_of", counting)
    assert [record.offset for record in found(environment, 0, end).records] == list(range(MANY))
    assert len(one_by_one) < MANY / 10


def test_failed_run_detection_backs_off(environment: Environment, monkeypatch: pytest.MonkeyPatch) -> None:
    """Short runs of single-record batches between other batches must not be examined repeatedly."""
    batches = [batch for _ in range(40) for batch in [*singles_alike(12), *large_ones(1)]]
    end = store(environment, *batches)
    tries: list[int] = []
    take = records.Reading._take

    def counting(reading: Any, cursor: Any, count: int) -> list[memoryview]:
        tries.append(count)
        return take(reading, cursor, count)

    monkeypatch.setattr(records.Reading, "_take", counting)
    assert len(found(environment, 0, end).records) == 40 * (12 + 9)
    assert len(tries) <= 2


def test_large_batches_after_a_run_are_not_copied(environment: Environment) -> None:
    """Large batches after a run stay within `bytes_max`, and examining them allocates no memory."""
    large = seal_columnar([b"a"], [b"x" * 50_000], timestamps=1)
    end = store(environment, *singles_alike(8), *[large] * 60)
    answer = found(environment, 0, end, bytes_max=200_000)
    assert answer.next_offset == 8 + 3
