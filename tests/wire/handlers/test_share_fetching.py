from collections.abc import Iterator
from contextlib import suppress

import pytest

import streamlog
from streamlog import Cluster
from streamlog.cluster.remote_clients import share_reading
from streamlog.core.share.share_events import ACCEPT, REJECT, RELEASE, RENEW
from streamlog.errors import ShareSessionNotFoundError
from streamlog.format.batch import Batch, parse_batch
from streamlog.testing import Faults
from streamlog.wire.handlers import share_fetching, share_sessions
from tests.support.waiting import until
from tests.wire.share_member import Member, configure, offsets
from tests.wire.wire_client import WireClient, batch, produce

THREE = batch(b"0", b"1", b"2")
FOREVER = 3_600_000


@pytest.fixture(autouse=True)
def without_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(share_fetching, "CHECK_MS", FOREVER)


@pytest.fixture
def member(client: WireClient) -> Member:
    return Member(client)


@pytest.fixture
def other(client: WireClient) -> Iterator[Member]:
    with WireClient(f"127.0.0.1:{client.socket.getpeername()[1]}") as second:
        yield Member(second, "b")


def park(cluster: Cluster, member: Member) -> None:
    assert member.fetch() == {}
    member.send_fetch(max_wait_ms=FOREVER)
    until(lambda: cluster._backend.waiting_fetches)


def test_batches_are_whole_unless_limited_and_partitions_take_turns(
    client: WireClient, member: Member
) -> None:
    for partition in (0, 1) * 3:
        produce(client, "orders", THREE, partition)
    assert member.fetch(max_records=4) == {0: [(0, 5, 1)]}
    assert member.fetch(max_records=4, share_acquire_mode=1) == {1: [(0, 3, 1)]}
    assert member.fetch(max_bytes=1) == {0: [(6, 8, 1)]}
    assert member.fetch(max_records=1) == {1: [(4, 5, 1)]}


def test_lock_limit_is_exceeded_only_to_complete_a_batch(client: WireClient, member: Member) -> None:
    configure(client, "share.partition.max.record.locks", "2")
    for _ in range(2):
        produce(client, "orders", THREE)
    assert [member.fetch(), member.fetch()] == [{0: [(0, 2, 1)]}, {}]


def test_retries_that_do_not_fit_keep_their_delivery_count(client: WireClient, member: Member) -> None:
    for _ in range(2):
        produce(client, "orders", THREE)
    member.fetch()
    assert member.acknowledge(0, 0, 5, [RELEASE, REJECT, RELEASE, RELEASE, ACCEPT, ACCEPT]) == 0
    assert member.fetch(max_bytes=1) == {0: [(0, 0, 2), (2, 2, 2)]}
    assert member.fetch(max_wait_ms=FOREVER) == {0: [(3, 3, 2)]}


def test_invalid_acknowledgements_change_nothing(client: WireClient, member: Member, other: Member) -> None:
    produce(client, "orders", THREE)
    member.fetch()
    other.fetch()
    assert other.acknowledge(0, 0, 0, [ACCEPT]) == member.acknowledge(0, 0, 2**62, [ACCEPT]) == 121
    for types in ([], [ACCEPT, ACCEPT], [RENEW], [ACCEPT, ACCEPT, 5], [-1]):
        assert member.acknowledge(0, 0, 2, types) == 42
    assert member.acknowledge(0, 0, 2, [RENEW], is_renew_ack=True) == 0
    assert member.acknowledge(0, 0, 2, [ACCEPT]) == 0


def test_sessions_are_incremental_and_bounded(
    client: WireClient, member: Member, other: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(share_sessions, "SESSIONS_MAX", 1)
    assert member.fetch(partitions=(0, 1, 7)) == {7: 3}
    assert [other.fetch(), other.fetch()] == [133, 122]
    for partition in (0, 1):
        produce(client, "orders", THREE, partition)
    forgotten = [{"topic_id": member.topic_id, "partitions": [0]}]
    assert member.fetch(forgotten_topics_data=forgotten) == {1: [(0, 2, 1)]}
    assert member.fetch(share_session_epoch=9) == 123


def test_parked_fetch_gets_new_records_and_those_of_a_lost_connection(
    cluster: Cluster, member: Member, other: Member
) -> None:
    park(cluster, member)
    produce(other.client, "orders", THREE, 1)
    assert member.receive() == {1: [(0, 2, 1)]}
    park(cluster, other)
    member.client.socket.close()
    assert other.receive() == {1: [(0, 2, 2)]}


@pytest.mark.parametrize("delay", [0, 0.05])
def test_parked_fetch_gets_a_job_that_was_released_in_process(
    cluster: Cluster, member: Member, delay: float
) -> None:
    produce(member.client, "orders", batch(b"0"))
    with cluster.share_group("jobs", ["orders"]).consumer(acknowledgement_mode="explicit") as consumer:
        [job] = consumer.poll(timeout=25)
        park(cluster, member)
        consumer.acknowledge(job, "release", delay=delay)
        consumer.commit()
        assert member.receive() == {0: [(0, 0, 2)]}


def test_closing_a_session_releases_only_the_records_of_its_broker() -> None:
    with streamlog.open(":memory:", brokers=2) as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", partitions=2, replication_factor=2)
        first, second = (listener.endpoints[cluster.topic("orders")[n].leader].address for n in (0, 1))
        with WireClient(first) as first_client, WireClient(second) as second_client:
            sessions = Member(first_client), Member(second_client)
            for n, session in enumerate(sessions):
                produce(session.client, "orders", THREE, n)
                assert session.fetch() == {n: [(0, 2, 1)], 1 - n: 6}
            assert sessions[0].acknowledge(0, 0, 0, [ACCEPT], share_session_epoch=-1) == 0
            assert Member(first_client, "b").fetch(partitions=(0,), max_wait_ms=FOREVER) == {0: [(1, 2, 2)]}
            assert sessions[1].acknowledge(1, 0, 2, [ACCEPT]) == 0


@pytest.mark.parametrize(
    ("level", "visible"), [("read_committed", [2, 6]), ("read_uncommitted", [0, 2, 4, 6])]
)
@pytest.mark.parametrize("lookup_offsets", [1, 3, 100])
def test_markers_and_aborted_records_are_finished_unseen(
    cluster: Cluster,
    member: Member,
    monkeypatch: pytest.MonkeyPatch,
    level: str,
    visible: list[int],
    lookup_offsets: int,
) -> None:
    monkeypatch.setattr(share_reading, "ABORTED_LOOKUP_OFFSETS", lookup_offsets)
    configure(member.client, "share.isolation.level", level)
    with cluster.producer(transactional_id="t") as producer:
        for aborts in (True, False) * 2:
            with suppress(KeyError), producer.transaction():
                producer.send("orders", b"x", partition=0)
                producer.flush()
                if aborts:
                    raise KeyError
    assert member.fetch() == {0: [(offset, offset, 1) for offset in visible]}
    assert offsets(member.client) == [(visible[0], len(visible)), (0, 0)]


def test_compacted_and_deleted_offsets_are_finished_unseen(cluster: Cluster, member: Member) -> None:
    for keys in ([b"a", b"b", b"c"], [b"d"] * 3, [b"b", b"d", b"e"]):
        produce(member.client, "orders", batch(b"0", b"1", b"2", keys=[*keys]))
    member.fetch()
    member.acknowledge(0, 0, 8, [RELEASE])
    cluster._backend.alter_topic("orders", {"cleanup.policy": "compact,delete", "retention.ms": "-1"})
    cluster._admin.compact("orders")
    cluster.topic("orders")[0].delete_records(1)
    assert member.fetch() == {0: [(2, 2, 2), (6, 8, 2)]}
    assert offsets(member.client) == [(2, 4), (0, 0)]


def test_corrupt_batch_is_reported_and_uses_up_its_attempts(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    def parse(value: memoryview, position: int) -> Batch:
        return parse_batch(bytes(value).replace(b"good", b"flip"), position=position)

    monkeypatch.setattr(share_reading, "parse_batch", parse)
    for value in (b"first", b"good", b"last"):
        produce(member.client, "orders", batch(value))
    results = [member.fetch(max_wait_ms=FOREVER)[0] for _ in range(7)]
    assert results == [[(0, 0, 1)], *[2] * 5, [(2, 2, 1)]]


def test_injected_fault_applies_to_the_topics_of_a_session(cluster: Cluster, member: Member) -> None:
    member.fetch()
    Faults(cluster).fail_next("ShareFetch", ShareSessionNotFoundError, topic="orders")
    assert member.fetch() == 122


def test_latest_skips_the_records_before_the_first_fetch(client: WireClient, member: Member) -> None:
    configure(client, "share.auto.offset.reset", "latest")
    for expected in ({}, {0: [(3, 5, 1)]}):
        produce(client, "orders", THREE)
        assert member.fetch() == expected


def test_listener_writes_dead_letters_after_rejection_and_expiry(cluster: Cluster, member: Member) -> None:
    cluster.share_group("jobs", ["orders"], dead_letters="dead", delivery_count_limit=1)
    produce(member.client, "orders", batch(b"rejected"))
    member.fetch()
    assert member.acknowledge(0, 0, 0, [REJECT]) == 0
    configure(member.client, "share.record.lock.duration.ms", "100")
    produce(member.client, "orders", batch(b"expired"), 1)
    member.fetch()
    until(lambda: offsets(member.client) == [(1, 0), (1, 0)])
    with cluster.consumer_group("reader", ["dead"]).consumer(stop_at_end=True) as letters:
        assert sorted(letter.value for letter in letters) == [b"expired", b"rejected"]
