"""Broker registration, fencing, unfencing and shutdown, and their immediate effect on partitions."""

import pytest

from streamlog.core.cluster.broker_states import (
    add_broker,
    catching_up,
    check_broker_epoch,
    controlled_shutdown,
    elect_controller,
    elect_leaderless,
    fence,
    register,
    replace_lost,
    unfence,
)
from streamlog.core.cluster.cluster_image import (
    CONSUMER_OFFSETS_TOPIC,
    BrokerFenced,
    BrokerImage,
    BrokerRegistered,
    BrokerShuttingDown,
    BrokerUnfenced,
    ClusterImage,
    ControllerElected,
)
from streamlog.core.cluster.partition_changes import DEFAULT_RULES
from streamlog.errors import BrokerIdNotRegisteredError, InvalidRequestError, StaleBrokerEpochError
from tests.core.clusters import allow, changed_topics, cluster, digits, partition, take


def shown(image: ClusterImage) -> str:
    """Format the leader and ISR of every partition, as in `0:012 -:1`."""
    return " ".join(
        f"{digits([p.leader]) if p.leader >= 0 else '-'}:{digits(p.isr)}" for _, _, p in image.partitions()
    )


def three() -> ClusterImage:
    """Return an image with partitions led by brokers 0, 1 and 2; the last has only its leader in sync."""
    return cluster(
        partition("0", "012", "012"), partition("1", "120", "120"), partition("2", "201", "2"), brokers="012"
    )


# -- fencing and unfencing -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fenced", "leaders"),
    [
        ([], "0:012 1:120 2:2"),
        ([0], "1:12 1:12 2:2"),
        ([1], "0:02 2:20 2:2"),
        ([2], "0:01 1:10 -:2"),
        ([0, 2], "1:1 1:1 -:2"),
        ([1, 2], "0:0 0:0 -:2"),
        ([2, 1, 0], "-:0 -:1 -:2"),
    ],
)
def test_fenced_brokers_lose_leadership_and_leave_isrs_immediately(fenced: list[int], leaders: str) -> None:
    image = three()
    records = take(image, fence(image, fenced))
    assert shown(image) == leaders
    assert [r for r in records if isinstance(r, BrokerFenced)] == [BrokerFenced(b, 1) for b in sorted(fenced)]
    assert image.active_brokers() == sorted({0, 1, 2} - set(fenced))
    assert fence(image, fenced) == []  # fencing is idempotent


@pytest.mark.parametrize(
    ("lost", "down", "leaders"),
    [
        ([0], [], "1:12 1:12 2:2"),
        ([2], [], "0:01 1:10 0:0"),
        ([2], [0], "1:1 1:1 1:1"),
        ([2], [0, 1], "-:0 -:1 -:0"),
        ([0, 1, 2], [], "-:2 -:2 -:2"),
    ],
)
def test_replica_with_data_replaces_one_that_lost_its_store(
    lost: list[int], down: list[int], leaders: str
) -> None:
    image = three()
    for broker_id in down:
        take(image, fence(image, [broker_id]))
    for broker_id in lost:
        take(image, register(image, broker_id, "anew"))
    take(image, replace_lost(image, lost))
    assert shown(image) == leaders


def test_fencing_does_not_change_unaffected_partitions() -> None:
    image = three()
    assert changed_topics(fence(image, [0])) == [("t", 0), ("t", 1)]


@pytest.mark.parametrize(
    ("back", "leaders"),
    [
        ([0], "0:0 -:1 -:2"),
        ([1], "-:0 1:1 -:2"),
        ([2, 1], "-:0 1:1 2:2"),
        ([0, 1, 2], "0:0 1:1 2:2"),
    ],
)
def test_unfenced_broker_leads_partitions_where_it_was_the_last_isr_member(
    back: list[int], leaders: str
) -> None:
    image = three()
    take(image, fence(image, [0, 1, 2]))
    records = take(image, unfence(image, back))
    assert shown(image) == leaders
    assert records[: len(back)] == [BrokerUnfenced(b, 1) for b in sorted(back)]
    assert unfence(image, back) == []


def test_unclean_election_picks_any_replica_if_the_topic_allows_it() -> None:
    image = three()
    take(image, fence(image, [2], allow))
    assert shown(image) == "0:01 1:10 0:0"
    assert image.partition("t", 2).is_recovering
    take(image, fence(image, [0, 1], allow))
    assert shown(image) == "-:0 -:1 -:0"
    take(image, unfence(image, [2], allow))
    assert shown(image) == "2:2 2:2 2:2"


def test_allowing_unclean_elections_ends_the_wait_for_the_last_member() -> None:
    image = three()
    take(image, fence(image, [2]))
    assert elect_leaderless(image, DEFAULT_RULES) == []
    take(image, elect_leaderless(image, allow))
    assert shown(image) == "0:01 1:10 0:0"


def test_a_broker_that_shuts_down_does_not_lead_when_it_is_unfenced() -> None:
    image = three()
    take(image, controlled_shutdown(image, 2).records)
    take(image, fence(image, [2]))
    records = take(image, unfence(image, [2]))
    assert records == [BrokerUnfenced(2, 1)] and not image.is_active(2)
    assert shown(image) == "0:01 1:10 -:2"


# -- controlled shutdown -------------------------------------------------------------------------------------


def test_a_controlled_shutdown_moves_what_it_can_and_names_the_rest() -> None:
    image = three()
    shutdown = controlled_shutdown(image, 2)
    records = take(image, shutdown.records)
    assert records[0] == BrokerShuttingDown(2, 1)
    assert shown(image) == "0:01 1:10 -:2"
    assert shutdown.remaining == [("t", 2)]
    again = controlled_shutdown(image, 2)
    assert (again.records, again.remaining) == ([], [("t", 2)])


def test_controlled_shutdown_leaves_no_partitions_if_all_have_other_in_sync_replicas() -> None:
    image = three()
    shutdown = controlled_shutdown(image, 0)
    take(image, shutdown.records)
    assert (shown(image), shutdown.remaining) == ("1:12 1:12 2:2", [])


def test_catching_up_lists_active_followers_of_a_sole_isr_member() -> None:
    image = three()
    assert [catching_up(image, broker_id) for broker_id in (0, 1, 2)] == [set(), set(), {0, 1}]
    take(image, fence(image, [1]))
    assert catching_up(image, 2) == {0}


# -- registering ---------------------------------------------------------------------------------------------


def test_each_registration_gets_a_new_epoch_and_starts_fenced() -> None:
    image = ClusterImage()
    assert take(image, register(image, 4, "a")) == [BrokerRegistered(4, "a", 1, fenced=True)]
    take(image, unfence(image, [4]))
    assert image.brokers[4] == BrokerImage("a", 1)
    take(image, register(image, 4, "b"))
    assert image.brokers[4] == BrokerImage("b", 2, fenced=True)


def test_broker_that_registers_again_loses_its_leaderships() -> None:
    image = three()
    take(image, controlled_shutdown(image, 1).records)
    take(image, register(image, 1, "again"))
    take(image, register(image, 2, "again"))
    assert shown(image) == "0:0 0:0 -:2"
    assert image.brokers[1] == BrokerImage("again", 2, fenced=True)  # no longer shutting down
    take(image, unfence(image, [1, 2]))
    assert shown(image) == "0:0 0:0 2:2"


@pytest.mark.parametrize("broker_id", [-1, True, "1", 1.0, None])
def test_invalid_broker_id_cannot_register(broker_id: int) -> None:
    with pytest.raises(InvalidRequestError, match="integer >= 0"):
        register(ClusterImage(), broker_id, "i")


@pytest.mark.parametrize(("broker_id", "broker_epoch"), [(0, 0), (0, 2), (9, 1)])
def test_message_with_a_wrong_broker_epoch_is_stale(broker_id: int, broker_epoch: int) -> None:
    check_broker_epoch(three(), 0, 1)
    with pytest.raises(StaleBrokerEpochError, match=f"broker {broker_id}"):
        check_broker_epoch(three(), broker_id, broker_epoch)


def test_decisions_about_unknown_brokers_are_rejected() -> None:
    image = three()
    for decide in (
        lambda: fence(image, [0, 7]),
        lambda: unfence(image, [7]),
        lambda: controlled_shutdown(image, 7),
    ):
        with pytest.raises(
            BrokerIdNotRegisteredError, match=r"unknown broker 7; registered brokers: \[0, 1, 2\]"
        ):
            decide()


def test_a_new_controller_has_a_higher_epoch() -> None:
    image = three()
    image.apply(ControllerElected(0, 4))
    assert elect_controller(image, 2) == ControllerElected(2, 5)


def test_a_broker_is_added_under_the_next_id_and_internal_topics_grow_to_three_replicas() -> None:
    image = cluster(
        partition("0", "0", "0"), partition("0", "0", "0"), brokers="0", topic=CONSUMER_OFFSETS_TOPIC
    )
    for expected in ["01 01", "012 012", "012 012"]:
        broker_id = len(image.brokers)
        [registered, *_] = take(image, add_broker(image, "new"))
        assert registered == BrokerRegistered(broker_id, "new", 1, fenced=True)
        moving = image.topic(CONSUMER_OFFSETS_TOPIC).partitions
        assert " ".join(digits(p.replicas) for p in moving) == expected
        take(image, unfence(image, [broker_id]))
        if expected != "012 012" or broker_id == 2:
            assert [p.adding for p in moving] == [(broker_id,)] * 2
            for number, p in enumerate(moving):  # the new replica catches up
                take(image, caught_up(image, number, (*p.isr, broker_id)))
    assert all(not p.is_reassigning for p in image.topic(CONSUMER_OFFSETS_TOPIC).partitions)


def caught_up(image: ClusterImage, number: int, isr: tuple[int, ...]) -> list[object]:
    from streamlog.core.cluster.isr_changes import Proposal, alter_partition

    p = image.partition(CONSUMER_OFFSETS_TOPIC, number)
    proposal = Proposal(
        p.leader, 1, f"id-{CONSUMER_OFFSETS_TOPIC}", number, p.leader_epoch, p.partition_epoch, isr
    )
    return [*alter_partition(image, proposal).records]


def test_new_terms_bumps_the_epochs_of_replicated_partitions_only() -> None:
    """At each opening, leaders and ISRs stay the same, and the epochs of replicated partitions increase."""
    from streamlog.core.cluster import topic_changes
    from streamlog.core.cluster.broker_states import new_terms
    from streamlog.core.cluster.cluster_image import BrokerRegistered, ClusterImage

    image = ClusterImage()
    for broker_id in (0, 1):
        image.apply(BrokerRegistered(broker_id, "x"))
    for name, factor in (("alone", 1), ("pair", 2)):
        image.apply(topic_changes.decide_create_topic(image, name, f"id of {name}", 1, factor, {}))
    before = {name: topic.partitions[0] for name, topic in image.topics.items()}
    for record in new_terms(image):
        image.apply(record)
    image.check_invariants()
    after = {name: topic.partitions[0] for name, topic in image.topics.items()}
    assert after["alone"] == before["alone"]
    assert (after["pair"].leader, after["pair"].isr) == (before["pair"].leader, before["pair"].isr)
    assert after["pair"].leader_epoch == before["pair"].leader_epoch + 1
    assert after["pair"].partition_epoch == before["pair"].partition_epoch + 1
