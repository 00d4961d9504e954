"""Kafka's leader election rules, with one test per rule.

The rules for eligible leader replicas (KIP-966) are in `test_eligible_leader_replicas.py`.
"""

import pytest

from streamlog.config.cluster_config import ClusterConfig, TopicConfig
from streamlog.core.cluster.broker_states import controlled_shutdown, fence, register, unfence
from streamlog.core.cluster.cluster_image import ClusterImage, PartitionImage
from streamlog.core.cluster.elections import elect_leaders, imbalanced_partitions
from streamlog.core.cluster.isr_changes import Alteration, Proposal, alter_partition
from streamlog.core.cluster.leases import LeaseTable
from streamlog.core.cluster.reassignment import reassign
from streamlog.errors import StreamlogError
from tests.core.clusters import allow, cluster, digits, partition, take


def only(image: ClusterImage) -> PartitionImage:
    return image.partition("t", 0)


def leader_and_isr(image: ClusterImage) -> tuple[int, str]:
    return only(image).leader, digits(only(image).isr)


def proposed(image: ClusterImage, isr: tuple[int, ...], **stale: int) -> Alteration:
    """Propose an ISR change as the current leader, optionally with `stale` epochs."""
    p = only(image)
    epochs = {"leader_epoch": p.leader_epoch, "partition_epoch": p.partition_epoch, **stale}
    broker_epoch = image.brokers[p.leader].broker_epoch
    alteration = alter_partition(image, Proposal(p.leader, broker_epoch, "id-t", 0, isr=isr, **epochs))
    take(image, alteration.records)
    return alteration


def code_of(image: ClusterImage, election: str) -> int:
    outcome = elect_leaders(image, [("t", 0)], election)
    take(image, outcome.records)
    return next((error.code for error in outcome.errors.values()), 0)


# -- elections -------------------------------------------------------------------------------------------------------


def test_preferred_leader_is_the_first_replica_in_the_assignment() -> None:
    image = cluster(partition("1", "201", "012"))
    assert code_of(image, "preferred") == 0
    assert leader_and_isr(image) == (2, "012")


def test_preferred_leadership_is_restored_every_300_seconds() -> None:
    """`auto.leader.rebalance.enable` is true by default."""
    config = ClusterConfig()
    assert config.auto_leader_rebalance_enable and config.leader_imbalance_check_interval_seconds == 300
    image = cluster(*[partition("1", "01", "01")] * 2, partition("0", "01", "01"))
    wanted = imbalanced_partitions(image, config.leader_imbalance_per_broker_percentage)
    take(image, elect_leaders(image, wanted, "preferred").records)
    assert [p.leader for _, _, p in image.partitions()] == [0, 0, 0]


def test_unclean_leader_election_is_disabled_by_default() -> None:
    assert not TopicConfig.with_overrides({}, ClusterConfig()).unclean_leader_election_enable
    image = cluster(partition("0", "01", "0"))
    take(image, fence(image, [0]))
    assert leader_and_isr(image) == (-1, "0")


@pytest.mark.parametrize(
    ("leader", "isr", "election", "code"),
    [
        ("0", "01", "preferred", 84),
        ("1", "01", "unclean", 84),
        ("1", "1", "preferred", 80),
        ("1", "01", "preferred", 0),
    ],
)
def test_elect_leaders_returns_kafka_error_codes(leader: str, isr: str, election: str, code: int) -> None:
    """ELECTION_NOT_NEEDED is 84 and PREFERRED_LEADER_NOT_AVAILABLE is 80."""
    assert code_of(cluster(partition(leader, "01", isr)), election) == code


def test_elect_leaders_fails_without_an_eligible_replica() -> None:
    """ELIGIBLE_LEADERS_NOT_AVAILABLE is 83."""
    image = cluster(partition("0", "01", "01"))
    take(image, fence(image, [0, 1]))
    assert code_of(image, "unclean") == 83


# -- leader choice ---------------------------------------------------------------------------------------------------


def test_the_current_leader_is_kept_if_valid() -> None:
    image = cluster(partition("2", "012", "012"))
    take(image, fence(image, [0]))
    assert leader_and_isr(image) == (2, "12")


def test_new_leader_is_the_first_live_isr_member_in_assignment_order() -> None:
    image = cluster(partition("0", "0312", "0123"))
    take(image, fence(image, [0, 3]))
    assert leader_and_isr(image) == (1, "12")
    image = cluster(partition("0", "0312", "02"))
    take(image, fence(image, [0]))
    assert leader_and_isr(image) == (2, "2")


def test_unclean_election_chooses_the_first_live_replica() -> None:
    image = cluster(partition("0", "0312", "0"))
    take(image, fence(image, [0, 3], allow))
    assert leader_and_isr(image) == (1, "1")
    assert only(image).is_recovering


def test_partition_has_no_leader_if_no_replica_is_eligible() -> None:
    image = cluster(partition("0", "0312", "0"))
    before = only(image)
    take(image, fence(image, [0]))
    assert only(image).leader == -1
    # The new epoch stops the former leader from writing.
    assert only(image).leader_epoch == before.leader_epoch + 1


# -- last ISR member dies --------------------------------------------------------------------------------------------


def test_isr_keeps_its_last_member_when_there_is_no_leader() -> None:
    """This is Kafka's behavior without eligible leader replicas."""
    image = cluster(partition("0", "012", "012"))
    for broker_id in (1, 0, 2):
        take(image, fence(image, [broker_id]))
    assert leader_and_isr(image) == (-1, "2")


def test_only_the_last_isr_member_can_be_elected_cleanly() -> None:
    image = cluster(partition("0", "012", "012"))
    for broker_id in (1, 0, 2):
        take(image, fence(image, [broker_id]))
    take(image, unfence(image, [0, 1]))
    assert leader_and_isr(image) == (-1, "2")
    take(image, register(image, 2, "again"))
    assert leader_and_isr(image) == (-1, "2")
    take(image, unfence(image, [2]))
    assert leader_and_isr(image) == (2, "2")
    assert not only(image).is_recovering


# -- broker states ---------------------------------------------------------------------------------------------------


def test_broker_session_lasts_9_seconds_with_a_heartbeat_every_2() -> None:
    config = ClusterConfig()
    assert (config.broker_heartbeat_interval_ms, config.broker_session_timeout_ms) == (2_000, 9_000)
    leases = LeaseTable(config.broker_session_timeout_ms, config.broker_heartbeat_interval_ms)
    for broker_id in (1, 2):
        leases.renew(broker_id, 0)
    for now_ms in range(2_000, 10_000, 2_000):
        leases.renew(2, now_ms)
        assert leases.expired(now_ms) == []
    assert leases.expired(9_000) == [1]


def test_fenced_broker_immediately_loses_all_isr_memberships_and_leaderships() -> None:
    image = cluster(partition("0", "01", "01"), partition("1", "10", "01"), partition("1", "12", "12"))
    take(image, fence(image, [0]))
    assert [(p.leader, digits(p.isr)) for _, _, p in image.partitions()] == [(1, "1"), (1, "1"), (1, "12")]


def test_controlled_shutdown_moves_leadership_before_fencing() -> None:
    image = cluster(partition("0", "01", "01"), partition("0", "02", "0"))
    shutdown = controlled_shutdown(image, 0)
    take(image, shutdown.records)
    assert not image.brokers[0].fenced  # the broker is still running
    assert leader_and_isr(image) == (1, "1")
    assert shutdown.remaining == [("t", 1)]
    take(image, fence(image, [0]))
    assert leader_and_isr(image) == (1, "1")


def test_an_unclean_restart_is_detected_by_the_broker_epoch() -> None:
    image = cluster(partition("0", "01", "01"))
    of_former_life = Proposal(0, image.brokers[0].broker_epoch, "id-t", 0, 5, 9, (0,))
    take(image, register(image, 0, "again"))  # the restart went unnoticed, so it was never fenced
    assert leader_and_isr(image) == (1, "1")
    take(image, unfence(image, [0]))
    with pytest.raises(StreamlogError) as caught:
        alter_partition(image, of_former_life)
    assert caught.value.code == 77


# -- ISR change protocol ---------------------------------------------------------------------------------------------


def test_alter_partition_is_a_compare_and_swap_on_the_partition_epoch() -> None:
    image = cluster(partition("0", "012", "01"))
    epoch = only(image).partition_epoch
    assert proposed(image, (0, 1, 2)).partition.partition_epoch == epoch + 1
    with pytest.raises(StreamlogError) as caught:
        proposed(image, (0,), partition_epoch=epoch)
    assert caught.value.code == 95
    assert leader_and_isr(image) == (0, "012")


def test_the_controller_fences_a_former_leader() -> None:
    """FENCED_LEADER_EPOCH is 74."""
    image = cluster(partition("0", "012", "012"))
    with pytest.raises(StreamlogError) as caught:
        proposed(image, (0,), leader_epoch=only(image).leader_epoch - 1)
    assert caught.value.code == 74


@pytest.mark.parametrize("state", ["fenced", "leaving"])
def test_a_replica_that_is_fenced_or_shutting_down_is_ineligible(state: str) -> None:
    """INELIGIBLE_REPLICA is 107."""
    image = cluster(partition("0", "012", "01"), **{state: "2"})  # type: ignore[arg-type]
    with pytest.raises(StreamlogError) as caught:
        proposed(image, (0, 1, 2))
    assert caught.value.code == 107


def test_isr_change_that_replaces_the_leader_returns_new_leader_elected() -> None:
    """NEW_LEADER_ELECTED is 108."""
    image = cluster(partition("0", "01", "01"))
    take(image, reassign(image, "t", {0: [2, 1]}).records)
    error = proposed(image, (0, 1, 2)).error
    assert error is not None and error.code == 108
    assert leader_and_isr(image) == (2, "12")


# -- reassignment ----------------------------------------------------------------------------------------------------


def test_a_reassignment_has_adding_and_removing_sets() -> None:
    image = cluster(partition("0", "01", "01"))
    take(image, reassign(image, "t", {0: [2, 1]}).records)
    assert (only(image).adding, only(image).removing) == ((2,), (0,))
    assert set(only(image).replicas) == {0, 1, 2}
    assert leader_and_isr(image) == (0, "01")


def test_a_reassignment_completes_when_all_targets_are_in_the_isr() -> None:
    image = cluster(partition("0", "01", "01"))
    take(image, reassign(image, "t", {0: [2, 3]}).records)
    assert proposed(image, (0, 1, 2)).partition.is_reassigning
    done = proposed(image, (0, 1, 2, 3)).partition
    assert (done.replicas, done.isr, done.adding, done.removing) == ((2, 3), (2, 3), (), ())


def test_a_reassignment_is_cancelable() -> None:
    image = cluster(partition("0", "01", "01"))
    take(image, reassign(image, "t", {0: [2, 3]}).records)
    proposed(image, (0, 1, 2))
    take(image, reassign(image, "t", {0: None}).records)
    assert (only(image).replicas, leader_and_isr(image)) == ((0, 1), (0, "01"))
    assert not only(image).is_reassigning
