"""The index of aborted transactions: lookup by offset range and deletion by marker offset."""

import random
from contextlib import suppress
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import CorruptStoreError
from streamlog.storage import aborted, log
from streamlog.storage.aborted import aborted_between, aborted_within, delete_aborted, put_aborted
from streamlog.storage.checkpoints import LogCheckpoint, put_checkpoint
from streamlog.storage.cleaned_transactions import AbortedTransaction
from streamlog.storage.env import Environment
from streamlog.storage.keys import ABORTED_BASE, pack_key, unpack_key
from streamlog.storage.verification import verify_environment
from tests.storage.batch_runs import single

FIRST = AbortedTransaction(7, 3, 5)
LONG = AbortedTransaction(8, 0, 9)
LATER = AbortedTransaction(7, 10, 12)


@pytest.fixture
def filled(environment: Environment) -> Environment:
    transaction = environment.write()
    for each in (LONG, LATER, FIRST):
        put_aborted(transaction, 7, each)
    put_aborted(transaction, 8, AbortedTransaction(1, 0, 1))
    transaction.commit()
    return environment


@pytest.mark.parametrize(
    ("start", "end", "found"),
    [
        (0, 100, [FIRST, LONG, LATER]),
        (5, 100, [FIRST, LONG, LATER]),
        (6, 100, [LONG, LATER]),
        (6, 10, [LONG]),
        (0, 3, [LONG]),
        (0, 0, []),
        (10, 100, [LATER]),
        (13, 100, []),
    ],
)
def test_lookup_returns_transactions_that_overlap_the_range(
    filled: Environment, start: int, end: int, found: list[AbortedTransaction]
) -> None:
    with filled.snapshot() as snapshot:
        assert aborted_between(snapshot, 7, start, end) == found


def test_entries_are_deleted_by_marker_offset(filled: Environment) -> None:
    transaction = filled.write()
    delete_aborted(transaction, 7, 0, 9)
    assert aborted_between(transaction, 7, 0) == [LONG, LATER]
    delete_aborted(transaction, 7, 10)
    assert aborted_between(transaction, 7, 0) == [LONG]
    assert len(aborted_between(transaction, 8, 0)) == 1, "another log's"
    transaction.abort()


def test_verification_recognizes_index_keys(filled: Environment) -> None:
    assert {problem.what for problem in verify_environment(filled).problems} == {"the checkpoint is missing"}


def test_truncated_entry_raises_corrupt_store_error(filled: Environment, tmp_path: Path) -> None:
    transaction = filled.write()
    transaction.put(pack_key(7, ABORTED_BASE + 9), b"torn")
    with pytest.raises(CorruptStoreError, match=r"entry at offset 9 .* has 4 bytes"):
        aborted_between(transaction, 7, 0)
    transaction.abort()


def append_history(environment, rng, offsets, long_share=0.02, leader_epoch=0):
    """Replace the end of log 7 with one batch for each offset. Return the aborts, which end at half of them."""
    transaction = environment.write()
    delete_aborted(transaction, 7, offsets.start)
    put_checkpoint(transaction, 7, LogCheckpoint(leader_epoch=leader_epoch))
    written = []
    for offset in offsets:
        log.append(transaction, 7, single(rng.randrange(10**6)), offset, 0, 0)
        if offset % 2:
            first_offset = rng.randrange(offset) if rng.random() < long_share else offset - 1
            written.append(AbortedTransaction(offset, first_offset, offset))
            put_aborted(transaction, 7, written[-1])
    transaction.commit()
    return written


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr(aborted, "BLOCK_ENTRIES", 4)
    monkeypatch.setattr(aborted, "SAMPLE_BATCHES", 3)


@pytest.mark.parametrize("seed", range(8))
def test_lookups_equal_a_full_scan_while_the_log_changes(environment, small_blocks, seed):
    rng = random.Random(seed)
    model = []
    log_end = 0
    for _ in range(12):
        cut = rng.choice([log_end, rng.randint(0, log_end)])
        log_end += rng.randrange(1, 90)
        model = [entry for entry in model if entry.last_offset < cut]
        model += append_history(environment, rng, range(cut, log_end))
        removed = range(first := rng.randrange(log_end), first + 15)
        transaction = environment.write()
        delete_aborted(transaction, 7, removed.start, removed.stop)
        transaction.commit()
        model = [entry for entry in model if entry.last_offset not in removed]
        with environment.snapshot() as snapshot:
            for _ in range(20):
                start = rng.randrange(log_end)
                bytes_max = rng.choice([1, 500, 4_000])
                end = log.read(snapshot, 7, start, log_end, bytes_max)[-1].next_offset
                expected = [
                    entry for entry in model if entry.last_offset >= start and entry.first_offset < end
                ]
                assert aborted_between(snapshot, 7, start, end) == expected
                limited, stop = aborted_within(snapshot, 7, start, log_end, bytes_max)
                assert start < stop <= log_end
                assert limited == [
                    entry for entry in model if entry.last_offset >= start and entry.first_offset < stop
                ]


@pytest.mark.parametrize("history", ["older snapshot", "copied again from a leader"])
def test_entry_that_was_missing_from_the_summary_is_found(environment, small_blocks, history):
    def put_long(leader_epoch):
        append_history(environment, random.Random(0), range(100), 0, leader_epoch)
        transaction = environment.write()
        put_aborted(transaction, 7, long)
        transaction.commit()

    long = AbortedTransaction(0, 0, 50)
    put_long(0)
    with environment.snapshot() as older:
        transaction = environment.write()
        delete_aborted(transaction, 7, 50, 51)
        transaction.commit()
        with environment.snapshot() as snapshot:
            assert long not in aborted_between(snapshot, 7, 0, 2)
        put_long(1)
        with environment.snapshot() as newer:
            assert long in aborted_between(older if history == "older snapshot" else newer, 7, 0, 2)


@pytest.mark.parametrize("reader", ["consumer", "table", "queue"])
def test_fetches_do_not_scan_the_rest_of_the_index(tmp_path, monkeypatch, small_blocks, reader):
    visited = []
    with streamlog.open(tmp_path / "cluster", sync="off") as cluster:
        topic = cluster.declare_topic("t", key=int, value=str, table=reader == "table", partitions=1)
        with cluster.producer(transactional_id="p") as producer:
            for number in range(300):
                with suppress(LookupError), producer.transaction():
                    producer.send(topic, "x" * 20_000, key=number).result()
                    raise LookupError
        topic.write("kept", key=0)
        monkeypatch.setattr(aborted, "unpack_key", lambda key: visited.append(1) or unpack_key(key))
        if reader == "table":
            assert dict(topic.items()) == {0: "kept"}
        else:
            values = []
            group = cluster.share_group if reader == "queue" else cluster.consumer_group
            options = {} if reader == "queue" else {"max_partition_fetch_bytes": 200_000}
            group("g", [topic]).run(lambda record: values.append(record.value), stop_at_end=True, **options)
            assert values == ["kept"]
    assert 300 <= len(visited) < 300 * 6


def test_reads_are_complete_although_their_ends_are_misjudged(small_blocks):
    rng = random.Random(0)
    expected = []
    with streamlog.open(":memory:") as cluster:
        topic = cluster.declare_topic("t", key=int, value=str, table=True, partitions=2)
        with cluster.producer(transactional_id="p") as producer:
            for first in range(0, 1_500, 10):
                keys = range(first, first + rng.randrange(1, 10))
                value = "x" * rng.choice([1, 1, 1, 1, 10_000])
                with suppress(LookupError), producer.transaction():
                    producer.send_many(topic, [(key, value) for key in keys]).result()
                    if rng.random() < 0.5:
                        raise LookupError
                    expected += keys
        assert sorted(record.key for record in topic.read()) == expected
        assert sorted(key for key, _ in topic.items()) == expected
