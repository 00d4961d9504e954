"""Tests for SyncGroup, which any thread may send: the leader's has the assignments, the others' none."""

import pytest

from streamlog import Cluster, Consumer
from streamlog.backends.local.membership import Membership, Phase
from streamlog.backends.local.syncing import sync_after
from streamlog.client.consuming.consumer import engine_of
from streamlog.core.cluster.cluster_image import PartitionImage, TopicImage
from streamlog.core.group import consumer_protocol
from streamlog.core.group.group_events import JoinedMember, JoinGroupReply
from tests.broker.interrupting import KINDS

TOPICS = {"t": TopicImage("t", "id", {}, tuple(PartitionImage(n, (0,), (0,), 0, 0, 0) for n in (16, 17)))}
SUBSCRIBED = consumer_protocol.encode_subscription(
    consumer_protocol.Subscription(topics=("t", "later"), owned=(), generation=-1, rack=None)
)
MEMBERS = tuple(JoinedMember(name, None, SUBSCRIBED) for name in ("a", "b"))


def reply(member_id: str, skip_assignment: bool = False) -> JoinGroupReply:
    members = MEMBERS if member_id == "a" else ()
    return JoinGroupReply(7, "consumer", "range", "a", member_id, members, skip_assignment)


def test_leader_assigns_partitions_and_records_the_partition_counts() -> None:
    event, counts = sync_after(reply("a"), None, TOPICS)
    assigned = {
        member: [tp.partition for tp in consumer_protocol.decode_assignment(assignment).partitions]
        for member, assignment in event.assignments
    }
    assert assigned == {"a": [0], "b": [1]} and counts == {"t": 2, "later": 0}


@pytest.mark.parametrize(
    "join_reply, remembered", [(reply("b"), {}), (reply("a", skip_assignment=True), {"t": 2, "later": 0})]
)
def test_followers_and_a_returning_static_leader_send_no_assignments(
    join_reply: JoinGroupReply, remembered: dict[str, int]
) -> None:
    event, counts = sync_after(join_reply, "instance", TOPICS)
    assert event.assignments == () and counts == remembered
    assert (event.member_id, event.generation, event.group_instance_id) == (
        join_reply.member_id,
        7,
        "instance",
    )


def membership(consumer: Consumer) -> Membership:
    found = engine_of(consumer).membership
    assert found is not None
    return found


def joined_pair(cluster: Cluster) -> tuple[Consumer, Consumer]:
    """Return two members in a rebalance: the second has sent its join, and the first has yet to rejoin."""
    cluster.create_topic("t", partitions=4)
    group = cluster.consumer_group("g", ["t"], partition_assignment_strategy=["range"])
    first, second = group.consumer(), group.consumer()
    first.poll(0)
    second.poll(0)
    return first, second


def test_member_that_completes_the_join_sends_syncs_for_the_others(cluster: Cluster) -> None:
    first, second = joined_pair(cluster)
    first.poll(0)  # rejoining completes the join phase and also sends the second member's sync
    waiting = membership(second)
    assert waiting.phase is Phase.JOINING and waiting._early_sync is not None
    assert waiting._early_sync[1].done and len(first.assignment) == 2
    second.poll(0)
    assert len(second.assignment) == 2 and waiting.counts.syncs == 1 and waiting._early_sync is None


def test_only_one_sync_is_sent_per_join(cluster: Cluster) -> None:
    first, second = joined_pair(cluster)
    first.poll(0)
    assert not membership(second).sync_early()
    second.poll(0)
    assert not membership(second).sync_early() and not membership(first).sync_early()


@pytest.mark.parametrize("kind", KINDS)
def test_member_sends_its_own_sync_if_the_early_sync_is_interrupted(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, kind: type[BaseException]
) -> None:
    """The interrupt hits the other member, which must then be closed and recreated."""
    first, second = joined_pair(cluster)

    def interrupt(event: object) -> None:
        raise kind

    with monkeypatch.context() as patch:
        patch.setattr(membership(second), "_post_event", interrupt)
        with pytest.raises(kind):
            first.poll(0)
    second.poll(0)
    assert len(second.assignment) == 2
    first.close()
    for _ in range(2):
        second.poll(0)
    assert len(second.assignment) == 4
