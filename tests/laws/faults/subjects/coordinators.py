"""Scenarios about coordinators while a partition that they write to is below its minimum ISR."""

from tests.laws.faults.clusters import GROUPS, TRANSACTIONS, others
from tests.laws.faults.raw_clients import RawMember, RawProducer
from tests.laws.faults.scenarios import scenario
from tests.laws.faults.subjects.transactions import open_transaction


@scenario(falls_below_min_isr=True)
def commit_is_confirmed_without_the_marker_of_an_unavailable_partition(cluster):
    coordinator = cluster.coordinator(TRANSACTIONS)
    follower = others(coordinator)[0]
    topic = cluster.topic(coordinator, follower, min_isr=2)
    writer = open_transaction(topic, "bc")
    cluster.pause(follower)
    yield "commit", writer.commit(15)
    yield "records meanwhile", topic.read("a")
    cluster.resume(follower)
    yield "records", topic.read("c")


@scenario(needs_protocol=True, falls_below_min_isr=True)
def transaction_log_below_its_minimum_rejects_every_change(cluster):
    coordinator = cluster.coordinator(TRANSACTIONS)
    topic = cluster.topic(coordinator, partitions=2)
    producer = RawProducer(topic, coordinator).begin()
    cluster.pause(*others(coordinator))
    yield "send to an added partition", producer.send("x", coordinator)
    yield "add it again", producer.add(0)
    yield "add another partition", producer.add(1)
    yield "another producer", RawProducer(topic, coordinator, f"other-{topic.name}").init()
    yield "commit", producer.end(True)
    yield "state", producer.state()
    cluster.resume(*others(coordinator))
    cluster.coordinator(TRANSACTIONS)
    yield "abort afterwards", producer.end(False)
    topic.send("b")
    yield "records", topic.read("b")


@scenario(needs_protocol=True, falls_below_min_isr=True)
def group_members_while_the_offsets_topic_is_below_its_minimum(cluster):
    coordinator = cluster.coordinator(GROUPS)
    follower = others(coordinator)[0]
    topic = cluster.topic(coordinator)
    member = RawMember(topic, coordinator).enter()
    idle = RawMember(topic, coordinator, f"idle-{topic.name}").enter()
    new = RawMember(topic, coordinator, f"new-{topic.name}")
    assert cluster.alter(GROUPS, "min.insync.replicas", 3) == "ok"
    cluster.pause(follower)
    yield "heartbeat", member.heartbeat()
    yield "committed", member.committed()
    yield "commit", member.commit(2)
    yield "heartbeat after the commit", member.heartbeat()
    yield "committed after the commit", member.committed()
    yield "stable offset after the commit", member.committed(require_stable=True)
    yield "heartbeat in another group", idle.heartbeat()
    yield "join", new.join()
    yield "sync", new.sync()
    yield "join with KIP-848", RawMember(topic, coordinator, f"kip-848-{topic.name}").join_with_kip_848()
    yield "leave", idle.leave()
    cluster.resume(follower)
    cluster.coordinator(GROUPS)
    assert cluster.alter(GROUPS, "min.insync.replicas", 1) == "ok"
    yield "heartbeat afterwards", member.heartbeat()
    yield "committed afterwards", member.committed(require_stable=True)
    yield "heartbeat after the leave", idle.heartbeat()
