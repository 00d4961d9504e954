"""The transaction and group checkers detect their violations."""

import contextlib

import pytest

import streamlog
from streamlog.broker.requests import api
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import ProducerFencedError
from streamlog.record import Record
from streamlog.testing import Simulation
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.checks import Checks
from streamlog.testing.transaction_checkers import ExactlyOnce
from tests.testing.broken_clusters import Opened, corrupt_replica, failing_checker, opened, replica

__all__ = ("opened",)  # a fixture


def copies(*values: bytes) -> list[Record]:
    return [Record("copies", 0, offset, 0, None, value, ()) for offset, value in enumerate(values)]


@pytest.mark.parametrize(
    ("outcome", "values", "is_wrong"),
    [
        ("committed", (b"0.1=1", b"0.2=1"), False),
        ("committed", (b"0.1=1",), True),
        ("committed", (), True),
        ("in doubt", (b"0.1=1", b"0.2=1"), False),
        ("in doubt", (), False),
        ("fenced", (b"0.1=1",), True),
        ("aborted", (), False),
    ],
)
def test_transactions_are_atomic_and_match_the_reported_outcome(
    opened: Opened, outcome: str, values: tuple[bytes, ...], is_wrong: bool
) -> None:
    checker = opened[2][ExactlyOnce]
    checker.on_transaction(1, 2, outcome)
    checker.on_copies(copies(*values))
    if is_wrong:
        with pytest.raises(InvariantViolatedError, match="ExactlyOnce: transaction 1 is"):
            checker.on_all_copies(copies(*values))
    else:
        checker.on_all_copies(copies(*values))


def test_record_that_was_never_copied_is_detected(opened: Opened) -> None:
    checker = opened[2][ExactlyOnce]
    checker.on_transaction(1, 2, "committed")
    checker.on_copies(copies(b"0.7=1", b"0.8=1"))
    checker.on_sources(0, [7, 8])
    with pytest.raises(InvariantViolatedError, match="orders-0 offset 9 was never copied"):
        checker.on_sources(0, [8, 9])


def test_aborted_reads_and_duplicate_copies_are_detected(opened: Opened) -> None:
    checker = opened[2][ExactlyOnce]
    checker.on_transaction(1, 1, "aborted")
    with pytest.raises(InvariantViolatedError, match="was aborted"):
        checker.on_copies(copies(b"0.1=1"))
    checker.on_copies(copies(b"0.2=2"))
    checker.on_copies(copies(b"0.2=2"))  # reading the same record again is allowed
    with pytest.raises(InvariantViolatedError, match="orders-0 offset 2 was copied to"):
        checker.on_copies(copies(b"0.7=2", b"0.2=3"))


def test_last_stable_offset_past_an_open_transaction_is_detected(opened: Opened) -> None:
    cluster, simulation, checks = opened
    with cluster.producer(transactional_id="x") as producer:
        transaction = producer.transaction().__enter__()
        producer.send("t", b"open").result(5)
        checks.run()
        leader = cluster.topic("t")[0].leader
        checks._verified[replica(cluster, leader)] = 0
        corrupt_replica(cluster, leader, first_unstable_offset=-1)
        assert failing_checker(checks) == "StableOffset"
        simulation.checks.clear()
        corrupt_replica(cluster, leader, first_unstable_offset=3)
        transaction.abort()


def test_two_owners_of_a_partition_are_detected(opened: Opened) -> None:
    cluster, simulation, checks = opened
    members = [cluster.consumer_group("g", ["t"]).consumer() for _ in range(2)]
    for member in members:
        checks.joined(member)
    for _ in range(30):
        for member in members:
            member.poll(0.05)
    checks.run()
    [owner, other] = sorted(members, key=lambda member: len(member.assignment), reverse=True)
    engine_of(other).assigned.update(engine_of(owner).assigned)
    assert failing_checker(checks) == "OneOwner"
    engine_of(other).assigned.clear()
    checks.left(other)
    simulation.checks.clear()


def test_decreasing_committed_offset_is_detected(opened: Opened) -> None:
    checks = opened[2]
    checks.committed("g", {("t", 0): 5})
    checks.committed("g", {("t", 0): 6})
    checks.committed("other", {("t", 0): 1})
    with pytest.raises(InvariantViolatedError, match="CommitsMonotonic"):
        checks.committed("g", {("t", 0): 4})


def test_marker_without_a_coordinator_decision_is_detected(opened: Opened) -> None:
    cluster, simulation, checks = opened
    with cluster.producer(transactional_id="x") as producer:
        for is_commit in (True, False):
            with contextlib.suppress(LookupError), producer.transaction():
                producer.send("t", b"x").result(5)
                if not is_commit:
                    raise LookupError
        checks.run()
        request = api.WriteMarkers(99, 1, 0, True, [("t", 0)])
        with pytest.raises(InvariantViolatedError, match=r"MarkersFollowDecisions.*producer 99"):
            cluster._backend.leader("t", 0).call(request)
            simulation.sleep(1)
        simulation.checks.clear()


def test_abort_and_init_in_one_commit_on_a_single_broker_is_not_a_violation() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t")
        checks = Checks(simulation, cluster)
        fenced = cluster.producer(transactional_id="x")
        with pytest.raises(ProducerFencedError), fenced.transaction():
            fenced.send("t", b"open").result(5)
            cluster.producer(transactional_id="x").close()
            checks.run()
            fenced.send("t", b"late").result(5)
        simulation.checks.clear()
