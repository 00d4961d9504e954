"""The index of `index=true` in the storage layer: it finds what a scan finds, and has no other entries."""

import random

import pytest

from streamlog.format.batch import Codec, ControlType
from streamlog.storage import key_finding, key_index, log
from streamlog.storage.key_entries import LOOKUP_INDEX
from streamlog.storage.key_finding import KeyFinder, KeySearch, TooManyStraysError
from streamlog.storage.key_slots import KeyForm, slot_in, slot_of
from streamlog.storage.keys import is_index_key, pack_key
from tests.storage.builders import OwnedLog, marker, verify_log

KEYS = [b"key %d" % number for number in range(60)]


def extend(owned):
    transaction, state = owned.environment.write(), owned.checkpoint
    start = max(state.log_start_offset, LOOKUP_INDEX.end(transaction, owned.log_id))
    key_index.extend(transaction, LOOKUP_INDEX, owned.log_id, start, *[state.log_end_offset] * 2)
    transaction.commit()


def entries(owned):
    with owned.environment.snapshot() as snapshot:
        return {bytes(key) for key in snapshot.cursor().iternext(values=False) if is_index_key(key)}


def batches(owned):
    with owned.environment.snapshot() as snapshot:
        return log.read(snapshot, owned.log_id, 0, owned.checkpoint.log_end_offset, 1 << 30)


def finder(owned, snapshot, stable_offset=None, high_watermark=None):
    end = owned.checkpoint.log_end_offset if high_watermark is None else high_watermark
    offsets = owned.checkpoint.log_start_offset, end if stable_offset is None else stable_offset, end
    return KeyFinder(snapshot, owned.log_id, "t", 0, offsets)


def problems(owned):
    return [what for _, what in key_index.problems(owned.environment, owned.log_id)]


@pytest.mark.parametrize("seed", range(3))
def test_index_follows_every_change_of_its_log(owned: OwnedLog, seed):
    choose = random.Random(seed)
    for step in range(40):
        start, end = owned.checkpoint.log_start_offset, owned.checkpoint.log_end_offset
        action = choose.choice(["append"] * 5 + ["compact", "trim", "truncate"]) if end > start else "append"
        if action == "append":
            values = [None, b"", b"same", *(b"%040d" % choose.randrange(10**9) for _ in range(20))]
            items = [
                (choose.choice(KEYS), choose.choice(values), step) for _ in range(choose.choice([1, 90]))
            ]
            owned.append(*items, codec=choose.choice([Codec.NONE, Codec.NONE, Codec.ZSTD]))
            extend(owned)
        elif action == "compact":
            owned.compact(now_ms=step * 1000)
        elif action == "trim":
            owned.delete_head(choose.randrange(start, (start + end) // 2 + 1))
        elif (newest := batches(owned)[-1].base_offset) >= start:
            owned.truncate(newest)
        start, end = owned.checkpoint.log_start_offset, owned.checkpoint.log_end_offset
        stored = [(batch, record) for batch in batches(owned) for record in batch.records("t", 0)]
        assert entries(owned) == {
            LOOKUP_INDEX.key(owned.log_id, slot_of(record.key), batch.last_offset) for batch, record in stored
        }
        keys = choose.sample(KEYS, 3)
        expected = [record for _, record in stored if record.key in keys and record.offset >= start]
        offsets = range(*sorted(choose.randrange(end + 1) for _ in range(2)))
        with owned.environment.snapshot() as snapshot:
            found, search = finder(owned, snapshot), KeySearch(keys)
            assert found.is_complete
            in_range = [record for record in expected if record.offset in offsets]
            assert list(found.records(search, offsets, False)) == in_range
            assert list(found.records(search, offsets, True)) == in_range[::-1]
            assert {record.key: record for record in found.latest(search)} == {r.key: r for r in expected}
        assert problems(owned) == []


def test_transaction_counts_once_its_commit_is_replicated(owned: OwnedLog):
    owned.append((b"a", b"plain", 0))
    for producer_id, value in (1, b"open"), (2, b"committed"), (3, b"aborted"):
        owned.append((b"a", value, 0), producer_id=producer_id, transactional=True)
    owned.append(marker(ControlType.ABORT, 3))
    owned.append(marker(ControlType.COMMIT, 2))
    extend(owned)
    with owned.environment.snapshot() as snapshot:
        for end, latest, undecided in (5, b"plain", [b"open", b"committed"]), (6, b"committed", [b"open"]):
            found = finder(owned, snapshot, 1, end)
            assert [record.value for record in found.latest(KeySearch([b"a"]))] == [latest]
            assert [record.value for record in found.undecided(KeySearch([b"a"]))] == undecided


def test_search_returns_other_spellings_and_strays(owned: OwnedLog, monkeypatch):
    owned.append(*[(key, b"v", 0) for key in (b"7", b"007", b"8", b"08", b"0_7", b"junk", None)])
    extend(owned)
    forms = KeyForm.INT32, KeyForm.SPELLED_INTEGER
    search = KeySearch([b"7"], [slot_in(KeyForm.SPELLED_INTEGER, b"7")], forms)
    with owned.environment.snapshot() as snapshot:
        found = finder(owned, snapshot)
        assert {record.key for record in found.latest(search)} == {b"7", b"007", b"0_7", b"junk"}
        assert found.has_keyless_records()
        monkeypatch.setattr(key_finding, "STRAYS_MAX", 1)
        with pytest.raises(TooManyStraysError):
            found.latest(search)


def test_verify_reports_lost_and_outdated_entries(owned: OwnedLog, monkeypatch):
    monkeypatch.setattr(key_index, "SLICE_OFFSETS", 4)
    for key in KEYS[:20]:
        owned.append((key, b"v", 0))
    extend(owned)
    assert verify_log(owned.environment, owned.log_id) == []
    transaction = owned.environment.write()
    transaction.delete(LOOKUP_INDEX.key(owned.log_id, slot_of(KEYS[5]), 5))
    for last_offset in 6, 99:
        transaction.put(LOOKUP_INDEX.key(owned.log_id, slot_of(b"erased"), last_offset), b"")
    transaction.commit()
    found = [
        (offset, what.split()[3]) for offset, what in key_index.problems(owned.environment, owned.log_id)
    ]
    assert found == [(5, "lacks"), (6, "has"), (99, "has")]


def test_deleting_a_corrupt_batch_discards_the_index(owned: OwnedLog):
    for key in KEYS[:3]:
        owned.append((key, b"value", 0))
    extend(owned)
    transaction = owned.environment.write()
    stored = transaction.get(pack_key(owned.log_id, 0))
    transaction.put(pack_key(owned.log_id, 0), stored.replace(b"value", b"vague"))
    transaction.commit()
    owned.delete_head(1)
    with owned.environment.snapshot() as snapshot:
        assert not finder(owned, snapshot).is_complete
    assert problems(owned) == []
