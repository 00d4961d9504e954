"""`settle` agrees with the truth about services that start late, crash or rebalance at any step of the protocol."""

import random
from contextlib import ExitStack, suppress

import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.core.group.consumer_protocol import (
    Assignment,
    Subscription,
    encode_assignment,
    encode_subscription,
)
from streamlog.errors import CommitFailedError, CoordinatorLoadInProgressError
from streamlog.testing import Faults, NotSettledError, settle, settling
from tests.support.waiting import until
from tests.testing.orders import abandon_record, send
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient, fetch

PARTITIONS = TopicPartition("orders", 0), TopicPartition("orders", 1)
JOIN = {
    "group_id": "billing",
    "session_timeout_ms": 300_000,
    "rebalance_timeout_ms": 300_000,
    "protocol_type": "consumer",
    "protocols": [{"name": "range", "metadata": encode_subscription(Subscription(("orders",)))}],
}


def is_settled(cluster):
    with suppress(NotSettledError):
        settle(cluster, 0)
        return True
    return False


def add_idle_group(cluster):
    """Keep `settle` from waiting merely because there is no group."""
    cluster.create_topic("other")
    cluster.consumer_group("idle", "other").reset_offsets("earliest")


class Service:
    """The only member of a group. Each protocol is a generator that pauses after each request."""

    def __init__(self, cluster):
        self.cluster, self.servers = cluster, cluster.listen().bootstrap_servers
        self.sent, self.done = [0, 0], [0, 0]
        self.leaves = True

    def classic(self):
        with WireClient(self.servers) as client:
            group = WireGroup(client)
            member = client.call("JoinGroup", 5, member_id="", **JOIN)["member_id"]
            assignments = [{"member_id": member, "assignment": encode_assignment(Assignment(PARTITIONS))}]
            generation = None
            try:
                yield
                while True:
                    generation = client.call("JoinGroup", 5, member_id=member, **JOIN)["generation_id"]
                    yield
                    known = {"group_id": "billing", "member_id": member, "generation_id": generation}
                    client.call("SyncGroup", 3, assignments=assignments, **known)
                    yield
                    while not client.call("Heartbeat", 3, **known)["error_code"]:
                        yield from self.work(group, member, generation)
            finally:
                if self.leaves or generation is None:  # an unused ID would delay the next member
                    client.call("LeaveGroup", 1, group_id="billing", member_id=member)

    def consumer(self):
        with WireClient(self.servers) as client:
            group = WireGroup(client)
            epoch, owned = group.join("a")
            try:
                while True:
                    yield
                    epoch, assigned = group.heartbeat("a", epoch, owned)
                    owned = owned if assigned is None else assigned
                    if owned:
                        yield from self.work(group, "a", epoch)
            finally:
                if self.leaves:
                    group.heartbeat("a", -1)

    def work(self, group, member, epoch):
        for number in range(2):
            end = fetch(group.client, "orders", self.done[number], number)["high_watermark"]
            yield
            if end > self.done[number] and not group.commit(member, epoch, number, end):
                self.done[number] = end
                yield

    def in_process(self):
        with self.cluster.consumer_group(
            "billing", "orders", enable_auto_commit=False
        ).consumer() as consumer:
            while True:
                records = consumer.poll(0)
                yield
                for record in records:
                    with suppress(CommitFailedError):
                        consumer.commit({PARTITIONS[record.partition]: record.offset + 1})
                        self.done[record.partition] = record.offset + 1
                    yield


def check_history(cluster, protocol, events):
    add_idle_group(cluster)
    service, faults, group = Service(cluster), Faults(cluster), cluster.consumer_group("billing")
    steps, has_begun = getattr(service, protocol)(), False

    def check():
        if has_begun and service.done != service.sent:
            assert not is_settled(cluster), (service.done, service.sent)

    for event in events:
        if event == "step":
            next(steps)
            has_begun = True
        elif event in (0, 1):
            send(cluster, event)
            service.sent[event] += 1
        elif event in ("crash", "kill"):
            service.leaves = event == "crash"
            steps.close()
            check()
            if group.members():
                faults.expire_session("billing")
            steps = getattr(service, protocol)()
        elif group.members():
            faults.rebalance("billing")
        check()
    until(lambda: next(steps) or is_settled(cluster), seconds=0.2)
    assert service.done == service.sent
    service.leaves = True
    steps.close()
    settle(cluster)


@pytest.mark.parametrize("protocol", ["classic", "consumer", "in_process"])
@pytest.mark.parametrize("fault", ["crash", "kill", "rebalance"])
@pytest.mark.parametrize("steps", range(1, 8))
def test_fault_at_each_step(cluster, protocol, fault, steps):
    check_history(cluster, protocol, [0, 1, *["step"] * steps, fault])


@pytest.mark.parametrize("protocol", ["classic", "consumer", "in_process"])
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 40))]
)
def test_random_history(cluster, protocol, seed):
    events = random.Random(seed).choices([*["step"] * 9, 0, 1, "crash", "kill", "rebalance"], k=30)
    check_history(cluster, protocol, events)


@pytest.mark.parametrize("kind", ["delay", "fail", "drop"])
def test_join_that_has_not_reached_the_coordinator_is_awaited(cluster, kind):
    add_idle_group(cluster)
    send(cluster)
    faults = Faults(cluster)
    fault = {
        "delay": lambda: faults.delay("JoinGroup", ms=600_000),
        "fail": lambda: faults.fail_next("JoinGroup", CoordinatorLoadInProgressError),
        "drop": lambda: faults.drop_next("JoinGroup"),
    }[kind]()
    with WireClient(cluster.listen().bootstrap_servers) as client:
        client.send("JoinGroup", 5, member_id="", **JOIN)
        until(client.is_closed if kind == "drop" else lambda: fault.met)
        assert not is_settled(cluster)


def test_joining_member_is_awaited_without_records_until_it_disconnects(cluster):
    add_idle_group(cluster)
    with WireClient(cluster.listen().bootstrap_servers) as client:
        client.call("JoinGroup", 5, member_id="", **JOIN)
        with pytest.raises(NotSettledError, match="'billing' has a member that is still joining"):
            settle(cluster, 0)
    settle(cluster)


def test_join_that_begins_during_the_check_is_awaited(cluster, monkeypatch):
    find_stuck = settling._stuck

    def join_and_check(*arguments):
        client.call("JoinGroup", 5, member_id="", **JOIN)
        return find_stuck(*arguments)

    add_idle_group(cluster)
    monkeypatch.setattr(settling, "_stuck", join_and_check)
    with WireClient(cluster.listen().bootstrap_servers) as client:
        assert not is_settled(cluster)


def test_own_consumer_is_awaited_from_its_first_poll(cluster):
    add_idle_group(cluster)
    Faults(cluster).fail_next("JoinGroup", CoordinatorLoadInProgressError, times=1_000)
    with cluster.consumer_group("billing", "orders").consumer() as consumer:
        settle(cluster, 0)
        consumer.poll(0)
        assert not is_settled(cluster)


@pytest.mark.parametrize("kind", ["embedded", "shared", "kafka"])
def test_uncommitted_record_is_reported_unless_other_groups_are_named(cluster, tmp_path, kind):
    with ExitStack() as stack:
        if kind == "kafka":
            cluster = stack.enter_context(streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}"))
        elif kind == "shared":
            cluster = stack.enter_context(streamlog.open(tmp_path, shared=True, sync="off"))
            cluster.create_topic("orders", partitions=2)
        abandon_record(cluster)
        with pytest.raises(NotSettledError, match="orders-1: a member fetched records and left"):
            settle(cluster, 0)
        audit = stack.enter_context(cluster.consumer_group("audit", "orders").consumer())
        until(lambda: audit.poll(0.01))
        audit.commit({PARTITIONS[0]: 0, PARTITIONS[1]: 1})
        settle(cluster, groups="audit")


def test_unknown_group_on_kafka_is_not_taken_as_finished(cluster):
    abandon_record(cluster)
    with (
        streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as remote,
        pytest.raises(NotSettledError, match="neither members nor commits"),
    ):
        settle(remote, 0)


@pytest.mark.parametrize("was_fetched", [False, True])
def test_record_that_a_latest_consumer_skips_counts_only_if_it_was_fetched(cluster, was_fetched):
    (abandon_record if was_fetched else send)(cluster)
    options = {"enable_auto_commit": False, "auto_offset_reset": "latest"}
    with cluster.consumer_group("billing", "orders", **options).consumer() as consumer:
        until(lambda: consumer.poll(0.01) or consumer.assignment)
        assert is_settled(cluster) != was_fetched
    assert is_settled(cluster) != was_fetched


def test_kafka_client_that_started_at_the_end_leaves_only_later_records(cluster):
    send(cluster)
    with WireClient(cluster.listen().bootstrap_servers) as client:
        group = WireGroup(client)
        group.join("a")
        fetch(client, "orders", 1, 1)
        group.heartbeat("a", -1)
    settle(cluster, 0)
    send(cluster)
    assert not is_settled(cluster)


def test_recreated_topic_is_not_awaited(cluster):
    abandon_record(cluster)
    cluster.delete_topic("orders")
    cluster.create_topic("orders", partitions=2)
    send(cluster)
    settle(cluster, 0)


@pytest.mark.parametrize("by_client", [False, True])
def test_deleted_group_loses_its_history(cluster, by_client):
    abandon_record(cluster)
    if by_client:
        with WireClient(cluster.listen().bootstrap_servers) as client:
            client.call("DeleteGroups", 2, groups_names=["billing"])
    else:
        cluster.consumer_group("billing").delete()
    cluster.create_topic("other")
    cluster.consumer_group("billing", "other").reset_offsets("earliest")
    settle(cluster, 0)
