"""Sequences of consumer protocol requests (KIP-848) get the same responses from a listener and from Kafka.

Members use the `range` assignor where partition numbers are compared, since `uniform` may choose any.
"""

import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

import streamlog
from streamlog.core.group.consumer_protocol import Subscription, encode_subscription
from tests.support.waiting import until
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient

ALL = [0, 1, 2, 3]


def create(client: WireClient, name: str, count: int = 4) -> None:
    topic = {"name": name, "num_partitions": count, "replication_factor": 1}
    client.call("CreateTopics", 7, topics=[topic], timeout_ms=30_000)
    wait_for_partitions(client, name, count)


def wait_for_partitions(client: WireClient, name: str, count: int) -> None:
    """Wait until a group is assigned the partitions, because Kafka's coordinator learns of them last."""
    fields = {
        "member_id": "a",
        "rebalance_timeout_ms": 1,
        "subscribed_topic_names": [name],
        "topic_partitions": [],
    }

    def is_known() -> bool:
        client.call("FindCoordinator", 3, key=name)
        found = client.call("ConsumerGroupHeartbeat", 1, group_id=f"{name}-probe", **fields)["assignment"]
        return (
            found is not None
            and sum(len(topic["partitions"]) for topic in found["topic_partitions"]) == count
        )

    until(is_known)


def invalid_requests(group: WireGroup) -> Iterator[Any]:
    yield group.heartbeat("a", 1), group.heartbeat("a", -1), group.describe()
    yield group.join(""), group.join(" "), group.join("a", owned=None), group.join("a", owned=[0])
    yield group.join("a", -2), group.join("a", -3)
    for field, value in {
        "group_id": "", "instance_id": "", "rack_id": "", "rebalance_timeout_ms": -1,
        "subscribed_topic_names": None, "server_assignor": "sticky", "subscribed_topic_regex": "(",
    }.items():  # fmt: skip
        yield field, group.join("a", **{field: value})
    yield group.describe(), group.join("", version=0)
    yield group.client.call("ConsumerGroupDescribe", 1, group_ids=[""])["groups"][0]["error_code"]


def uniform_assignment(group: WireGroup) -> Iterator[Any]:
    yield group.join("a"), group.join("b")
    epoch, kept = group.heartbeat("a", 2, ALL)
    yield epoch, len(kept), group.heartbeat("b", 3), group.heartbeat("a", 2, kept)
    yield sorted(group.heartbeat("b", 3)[1] + kept)
    yield group.heartbeat("b", -1), group.describe()[:3], group.heartbeat("a", 3)
    yield group.heartbeat("a", 4, server_assignor="uniform"), group.describe()
    yield group.heartbeat("a", 4, server_assignor="range"), group.describe()


def revocation_timeout(group: WireGroup) -> Iterator[Any]:
    yield group.join("a", rebalance_timeout_ms=1, server_assignor="range"), group.join("b")
    yield group.heartbeat("a", 2)
    until(lambda: "a" not in group.describe()[3])
    yield group.heartbeat("a", 2), group.heartbeat("b", 3), group.describe()


def topic_changes(group: WireGroup) -> Iterator[Any]:
    client, name = group.client, group.topic
    yield group.join("a")
    client.call(
        "CreatePartitions", 3, topics=[{"name": name, "count": 5, "assignments": None}], timeout_ms=30_000
    )
    wait_for_partitions(client, name, 5)
    yield group.heartbeat("a", 2)
    client.call("DeleteTopics", 5, topic_names=[name], timeout_ms=30_000)
    create(client, name, 2)
    yield group.heartbeat("a", 3), group.heartbeat("a", 3, []), group.describe()


def transactional_commits(group: WireGroup) -> Iterator[Any]:
    yield group.join("a", server_assignor="range"), group.join("b"), group.heartbeat("a", 2, [0, 1])
    for sender in (("a", 3, 0), ("a", 2, 0), ("a", 2, 3), ("a", 4, 0), ("c", 3, 0), ("", -1, 0)):
        yield sender, group.commit_in_transaction(*sender)


def administration(group: WireGroup) -> Iterator[Any]:
    call, name = group.client.call, group.name
    topics = [{"name": group.topic, "partitions": [{"partition_index": 0}]}]
    yield group.join("a", instance_id="host", rack_id="east"), group.commit("a", 2, 0)
    [described] = call("ConsumerGroupDescribe", 1, group_ids=[name])["groups"]
    [member] = described.pop("members")
    yield described, {field: value for field, value in member.items() if "assignment" not in field}
    for _ in ("with a member", "empty"):
        for kind in ("Classic", "Consumer"):
            yield [
                one for one in call("ListGroups", 5, types_filter=[kind])["groups"] if one["group_id"] == name
            ]
        for version in (5, 6):
            [classic] = call("DescribeGroups", version, groups=[name])["groups"]
            yield classic["error_code"], classic["group_state"]
        yield call("Heartbeat", 4, group_id=name, member_id="a", generation_id=2)["error_code"]
        yield group.commit("", -1, 1), group.commit("a", 2, 1, version=8), group.offsets()
        yield call("OffsetDelete", 0, group_id=name, topics=topics)
        yield call("DeleteGroups", 2, groups_names=[name])
        if group.describe() != 69:
            yield call("LeaveGroup", 5, group_id=name, members=[{"group_instance_id": "host"}])
        yield group.describe()


def protocol_changes(group: WireGroup) -> Iterator[Any]:
    yield group.commit("", -1, 1, 7), group.describe(), group.join("a"), group.offsets("a", 2)
    yield group.heartbeat("a", -1)
    protocols = [{"name": "range", "metadata": encode_subscription(Subscription((group.topic,)))}]
    fields = {"session_timeout_ms": 60_000, "protocol_type": "consumer", "protocols": protocols}
    joined = group.client.call("JoinGroup", 0, group_id=group.name, **fields)
    yield joined["error_code"], group.describe(), group.offsets()
    yield group.client.call("LeaveGroup", 0, group_id=group.name, member_id=joined["member_id"])
    yield group.join("a")[1], group.offsets()


def random_requests(group: WireGroup, seed: int) -> Iterator[Any]:
    """Members join, leave, resubscribe and commit, and some lose responses or send wrong epochs."""
    rng = random.Random(seed)
    instances = {"a": None, "b": None, "c": "first", "d": "first", "e": "second"}
    epochs, owned = dict.fromkeys(instances, 0), dict.fromkeys(instances, ())
    for _ in range(200):
        member = rng.choice(list(instances))
        epoch = max(0, epochs[member] + rng.choice([0] * 12 + [-1, 1]))
        send = partial(group.heartbeat, member, instance_id=instances[member])
        send_all = partial(group.join, member, instance_id=instances[member], server_assignor="range")
        requests = [
            *[partial(send, epoch), partial(send, epoch, owned[member])] * 4,
            partial(send_all, epoch, owned[member]),
            partial(
                send, epoch, subscribed_topic_names=rng.choice([[], [group.topic], [group.topic, "none"]])
            ),
            partial(send, rng.choice([-1, -2])),
        ]
        request = rng.choice(requests) if epoch and rng.random() < 0.97 else send_all
        response = request()
        yield request.args, request.keywords, response, group.describe()
        yield group.commit(member, epoch, rng.choice(ALL)), group.offsets(member, epoch)
        if isinstance(response, int) or response[0] < 0:
            epochs[member], owned[member] = 0, ()
        elif rng.random() < 0.9:
            epochs[member] = response[0]
            owned[member] = owned[member] if response[1] is None else response[1]


def compare(sequence: Callable[[WireGroup], Iterator[Any]], kafka: str, name: str) -> None:
    with (
        streamlog.open(":memory:") as cluster,
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as local,
        WireClient(kafka) as remote,
    ):
        for client in (local, remote):
            create(client, name)
        steps = [sequence(WireGroup(client, name, name)) for client in (local, remote)]
        for found, expected in zip(*steps, strict=True):
            print(expected)  # shown if a step fails
            assert found == expected


@pytest.mark.parametrize(
    "sequence",
    [
        invalid_requests,
        uniform_assignment,
        revocation_timeout,
        topic_changes,
        transactional_commits,
        administration,
        protocol_changes,
    ],
)
def test_sequence_gets_the_same_responses(sequence: Any, kafka: list[str], name: str) -> None:
    compare(sequence, kafka[0], name)


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 20)]])
def test_random_requests_get_the_same_responses(seed: int, kafka: list[str], name: str) -> None:
    compare(partial(random_requests, seed=seed), kafka[0], name)
