"""The consumer protocol (KIP-848) on simulated clusters with failing brokers."""

import pytest
from msgspec.structs import replace

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.core.group.group_events import ConsumerGroupHeartbeat
from streamlog.errors import StreamlogTimeoutError
from streamlog.testing import Simulation
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.fuzz.options import draw
from streamlog.testing.fuzz.workload import Outcome, run
from tests.sim.mutations import mutated
from tests.sim.other_clients import OTHER_CLIENTS
from tests.sim.transaction_mutations import assign_before_the_revocation_is_confirmed


def run_group_only(seed: int) -> Outcome:
    return run(
        seed, replace(draw(seed), consumer_protocol=True, job_queue=False, partitions=4), OTHER_CLIENTS
    )


@pytest.mark.parametrize("seed", [2, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 52)]])
def test_each_partition_has_one_owner_through_broker_failures(seed: int) -> None:
    assert run_group_only(seed).counts["consumer protocol reassignments"]


def test_double_assignment_is_detected() -> None:
    with (
        mutated(assign_before_the_revocation_is_confirmed),
        pytest.raises(InvariantViolatedError, match="OneOwner"),
    ):
        for seed in range(5):
            run_group_only(seed)


def test_repeated_heartbeat_does_not_reveal_an_unreplicated_assignment() -> None:
    join = ConsumerGroupHeartbeat(
        token=0,
        member_id="a",
        member_epoch=0,
        rebalance_timeout_ms=1,
        topic_names=("orders",),
        owned=frozenset(),
    )
    with streamlog.open(
        ":memory:", brokers=2, offsets_topic_num_partitions=1, runtime=Simulation(0)
    ) as cluster:
        cluster.create_topic("orders", partitions=2)
        brokers = brokers_of(cluster)
        follower = cluster.brokers[1 - brokers.coordinator.broker("g").id]
        follower.pause()
        for _ in range(2):
            with pytest.raises(StreamlogTimeoutError):
                brokers.call_group("g", join, 500)
        follower.resume()
        assert len(brokers.call_group("g", join).assignment) == 2
