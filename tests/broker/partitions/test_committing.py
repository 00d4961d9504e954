"""A Commit stores everything or nothing, and the C extension stores a plain one as a turn does."""

import random
from unittest import mock

import pytest

import streamlog
from streamlog._native import speedups
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions import row_conditions
from streamlog.broker.requests.commits import Commit, RowConditions, TableRead
from streamlog.cluster import local_commits
from streamlog.core.group.group_events import OffsetCommit
from streamlog.errors import (
    RecordTooLargeError,
    StreamlogError,
    UnknownMemberIdError,
    UnsupportedOperationError,
    VersionConflictError,
)
from streamlog.format.batch import seal_one
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.storage import log
from tests.client.producing.direct_writes import TOPICS, counted
from tests.support.sharing import open_guest

INPUT = TopicPartition("in", 0)


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as opened:
        opened.create_topic("in", partitions=2)
        opened.create_topic("t", partitions=2, config={"max.message.bytes": "1000"})
        brokers_of(opened).ensure_offsets_topic()
        yield opened


def commit_of(cluster, *, second=b"2", read_offset=0, member_id="", sequence=0):
    """Return a commit of two partitions and an offset, which depends on the key `a`."""
    entries = [
        ("t", 0, seal_one(b"a", b"1", None, 1, 0, 7, 0, sequence)),
        ("t", 1, seal_one(b"b", second, None, 1)),
    ]
    read = TableRead("t", cluster.topic("t").topic_id, 2, [(0, 0, read_offset)], [b"a"])
    generation = 1 if member_id else -1
    offsets = {INPUT: OffsetAndMetadata(sequence + 5)}
    event = OffsetCommit(token=0, offsets=offsets, member_id=member_id, generation=generation)
    return Commit(entries, rows=RowConditions([read], [("t", b"a")], (0, 0)), offsets=("g", event))


def send(cluster, commit):
    return brokers_of(cluster).send_commit(commit, 10_000)


def stored(cluster):
    offsets = brokers_of(cluster).coordinator.committed("g", None)
    return [record.value for record in cluster.topic("t").read()], [one.offset for one in offsets.values()]


def test_batches_and_offsets_share_one_lmdb_commit(cluster):
    store = brokers_of(cluster).broker.environment
    before = store.last_transaction_id()
    assert [produced.base_offset for produced in send(cluster, commit_of(cluster))] == [0, 0]
    assert store.last_transaction_id() == before + 1
    assert stored(cluster) == ([b"1", b"2"], [5])


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"second": bytes(2000), "read_offset": 1}, RecordTooLargeError),
        ({"read_offset": 0}, VersionConflictError),
        ({"member_id": "stranger", "read_offset": 1}, UnknownMemberIdError),
    ],
    ids=["batch", "row", "member"],
)
def test_refused_commit_stores_nothing_and_uses_no_sequence_number(cluster, options, error):
    send(cluster, commit_of(cluster))
    [refusal] = send(cluster, commit_of(cluster, sequence=1, **options))
    assert type(refusal.error) is error
    assert stored(cluster) == ([b"1", b"2"], [5])
    assert [produced.error for produced in send(cluster, commit_of(cluster, sequence=1, read_offset=1))] == [
        None
    ] * 2


def test_duplicate_is_recognized_before_its_conditions_and_its_member(cluster):
    send(cluster, commit_of(cluster))
    [result] = send(cluster, commit_of(cluster, member_id="stranger"))
    assert (result.base_offset, result.error) == (0, None)
    assert stored(cluster) == ([b"1", b"2"], [5])


def test_offsets_are_refused_once_the_broker_replicates(cluster):
    brokers_of(cluster).peers.open()
    [refusal] = send(cluster, commit_of(cluster))
    assert type(refusal.error) is UnsupportedOperationError
    assert stored(cluster) == ([], [])


@pytest.mark.parametrize("read_bytes", [row_conditions.READ_BYTES, 1])
def test_commits_of_one_turn_see_each_other(cluster, monkeypatch, read_bytes):
    monkeypatch.setattr(row_conditions, "READ_BYTES", read_bytes)
    cluster.topic("t").write(b"0", b"earlier", partition=0)
    keys = [b"a", b"b", b"earlier", b"a", b"c", b"b", b"d"]
    accepted = [result.error is None for result in update_in_one_turn(cluster, keys)]
    assert accepted == [True, True, False, False, True, False, True]


def test_concurrent_commits_read_each_batch_once(cluster, monkeypatch):
    monkeypatch.setattr("streamlog.broker.turns.turn.TURN_MS_MAX", 3_600_000)  # or a slow turn is split
    with mock.patch.object(log, "parse_batch", wraps=log.parse_batch) as parse_batch:
        results = update_in_one_turn(cluster, [b"%d" % number for number in range(50)])
    assert [result.base_offset for result in results] == list(range(50))
    assert parse_batch.call_count == 49


def update_in_one_turn(cluster, keys):
    """Write each key on the condition that it has no record, and return the results."""
    broker, topic_id, requests = brokers_of(cluster).broker, cluster.topic("t").topic_id, []
    for key in keys:
        rows = RowConditions([TableRead("t", topic_id, 2, [(0, 0, 0)], [key])], [("t", key)], (0, 0))
        requests.append(Commit([("t", 0, seal_one(key, b"1", None, 1))], rows=rows))
    broker.pause()
    posted = [broker.enqueue(request) for request in requests]
    broker.paused = False
    broker.wait(posted[-1])
    return [pending.result()[0] for pending in posted]


def write_randomly(cluster, seed):
    """Make the same writes for a seed, some of them invalid, and return their outcomes."""
    rng, topic, outcomes = random.Random(seed), cluster.topic("t"), []
    for _ in range(150):
        key = rng.choice([None, b"", b"a", b"b", rng.randbytes(20)])
        value = rng.choice([None, b"", rng.randbytes(30), rng.randbytes(4000)])
        headers = rng.choice([None, {"source": "web"}])
        try:
            written = topic.write(value, key, headers=headers, partition=rng.randrange(2), timestamp=10**12)
            outcomes.append((written.partition, written.offset))
        except StreamlogError as error:
            outcomes.append((type(error), str(error)))
    return outcomes


@pytest.mark.skipif(speedups is None, reason="the C extension is not in use")
@pytest.mark.parametrize("sync", ["off", "full"])
@pytest.mark.parametrize("route", ["owner", "guest"])
@pytest.mark.parametrize(("seed", "config"), list(enumerate(TOPICS)), ids=str)
def test_c_commit_and_turn_store_the_same(tmp_path, monkeypatch, seed, config, route, sync):
    direct, write_directly = [], local_commits.write_directly
    monkeypatch.setattr(
        local_commits, "write_directly", lambda *given: direct.append(write_directly(*given)) or direct[-1]
    )
    outcomes = []
    for is_direct in (False, True):
        path = tmp_path / str(is_direct)
        with streamlog.open(path, shared=True, sync=sync) as owner, open_guest(path, sync=sync) as guest:
            owner.create_topic("t", partitions=2, config={**config, "retention.ms": "-1"})
            if not is_direct:
                brokers_of(owner).writer = None
            results = write_randomly(owner if route == "owner" else guest, seed)
            records = [
                (record.partition, record.offset, record.key, record.value, record.headers)
                for partition in owner.topic("t")
                for record in partition.read(partition.log_start_offset, 1000)
            ]
            sizes = [brokers_of(owner).partition("t", number).state.size_bytes for number in range(2)]
            counts = {
                name: count
                for name, count in counted(owner).items()
                if "MessagesIn" in name or "BytesIn" in name
            }
            outcomes.append((results, records, sizes, counts))
    assert outcomes[0] == outcomes[1]
    assert any(direct) == (config.keys() <= {"max.message.bytes", "cleanup.policy"})
