"""Replaying a log with transactions: records are held until their commit marker."""

from hypothesis import given
from hypothesis import strategies as st

from streamlog.core.group.held_records import HeldRecords, committed_records
from streamlog.format import batch as batches
from streamlog.format.batch import Batch, ControlType, control_batch, seal_v2_columns


def data(key: bytes, value: bytes | None, producer_id: int = -1) -> Batch:
    stamp = {} if producer_id < 0 else {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": 0}
    return seal_v2_columns([key], [value], timestamps=1, transactional=producer_id >= 0, **stamp)


def marker(producer_id: int, is_commit: bool) -> Batch:
    kind = ControlType.COMMIT if is_commit else ControlType.ABORT
    return control_batch(kind, producer_id=producer_id, producer_epoch=1, timestamp=1)


def fold(*log: batches.Batch, held: HeldRecords | None = None) -> dict[bytes, bytes]:
    held = HeldRecords() if held is None else held
    latest: dict[bytes, bytes] = {}
    for batch in log:
        for key, value in committed_records(held, batch, 0):
            if value is None:
                latest.pop(key, None)
            else:
                latest[key] = value
    return latest


def test_transactional_records_take_effect_at_the_commit_marker() -> None:
    log = [data(b"a", b"1", 7), data(b"b", b"2", 7), data(b"a", b"3", 7)]
    assert fold(*log) == {}
    assert fold(*log, marker(7, False)) == {}
    assert fold(*log, marker(7, True)) == {b"a": b"3", b"b": b"2"}
    assert fold(*log, marker(8, True)) == {}


def test_later_record_wins_between_plain_and_held_records() -> None:
    assert fold(data(b"a", b"old", 7), data(b"a", b"new"), marker(7, True)) == {b"a": b"new"}
    assert fold(data(b"a", b"old"), data(b"a", b"new", 7), marker(7, True)) == {b"a": b"new"}
    assert fold(data(b"a", b"old", 7), data(b"a", None), marker(7, True)) == {}


def test_later_record_of_two_transactions_wins_whichever_ends_first() -> None:
    log = [data(b"a", b"first", 7), data(b"a", b"second", 8)]
    for ends in ([marker(7, True), marker(8, True)], [marker(8, True), marker(7, True)]):
        assert fold(*log, *ends) == {b"a": b"second"}
    assert fold(*log, marker(8, False), marker(7, True)) == {b"a": b"first"}
    assert fold(*log, marker(7, True), marker(8, False)) == {b"a": b"first"}


def test_held_records_can_be_queried_and_copied() -> None:
    held = HeldRecords()
    fold(data(b"a", b"1", 7), data(b"b", b"2", 8), held=held)
    assert b"a" in held and b"c" not in held and held.keys() == {b"a", b"b"} and held
    assert list(held.remaining()) == [(7, b"a", b"1"), (8, b"b", b"2")]
    other = held.copy()
    assert other.end(7, True) == [(b"a", b"1")] and other.end(7, True) == []
    assert b"a" in held and b"a" not in other
    assert not HeldRecords()


STEPS = st.lists(
    st.tuples(st.sampled_from("wtca"), st.sampled_from([b"a", b"b"]), st.integers(0, 2)), max_size=25
)


@given(STEPS)
def test_result_is_the_latest_plain_or_committed_record_of_each_key(
    steps: list[tuple[str, bytes, int]],
) -> None:
    """Compare with the definition: each key has its last non-transactional or committed record."""
    log: list[Batch] = []
    rounds = [0, 0, 0]
    writes: list[tuple[int, bytes, int, int]] = []  # offset, key, producer or -1, transaction number
    outcomes: dict[tuple[int, int], bool] = {}
    for kind, key, producer_id in steps:
        offset = len(log)
        if kind == "w":
            log.append(data(key, b"%d" % offset))
            writes.append((offset, key, -1, 0))
        elif kind == "t":
            log.append(data(key, b"%d" % offset, producer_id))
            writes.append((offset, key, producer_id, rounds[producer_id]))
        else:
            log.append(marker(producer_id, kind == "c"))
            outcomes[producer_id, rounds[producer_id]] = kind == "c"
            rounds[producer_id] += 1
    expected = {
        key: b"%d" % offset
        for offset, key, producer, which in writes
        if producer < 0 or outcomes.get((producer, which))
    }
    assert fold(*log) == expected
