"""Scenarios that create and change topics while brokers are down."""

from tests.laws.faults.brokers import BROKERS, A, B, C
from tests.laws.faults.clusters import names, sorted_names
from tests.laws.faults.scenarios import scenario


def create_without(absent, cluster):
    """Create a topic with three replicas. The placement is random, so only the sets of brokers are compared."""
    topic = cluster.new_topic()
    yield "three replicas", cluster.create(topic.name, 3, {})
    yield "four replicas", cluster.create(cluster.new_topic().name, 4, {})
    yield "replicas", sorted_names(topic.view().replicas)
    yield "ISR", sorted_names(topic.settled().isr)
    yield "an absent broker is preferred", topic.view().replicas[0] in absent
    yield "send", topic.send("a")
    cluster.repair()
    cluster.settle()
    yield "ISR with all brokers", sorted_names(topic.settled().isr)


@scenario()
def create_a_topic_with_a_broker_down(cluster):
    cluster.stop(C)
    yield from create_without([C], cluster)


@scenario()
def create_a_topic_with_two_brokers_down(cluster):
    cluster.stop(A, C)
    yield from create_without([A, C], cluster)


@scenario()
def create_a_topic_with_a_paused_broker(cluster):
    cluster.pause(B)
    yield from create_without([B], cluster)


@scenario(falls_below_min_isr=True)
def create_a_topic_below_its_min_isr(cluster):
    cluster.stop(C)
    topic = cluster.new_topic()
    yield "creation", cluster.create(topic.name, 3, {"min.insync.replicas": "3"})
    topic.state()
    yield "acks=1", topic.send("a", acks=1)
    yield "acks=all", topic.send("x", retries=0)
    yield "records meanwhile", topic.read()
    cluster.start(C)
    yield "records", topic.read("a")


@scenario()
def add_a_partition_with_a_broker_down(cluster):
    topic = cluster.topic()
    cluster.stop(C)
    yield "addition", cluster.add_partition(topic.name)
    yield "replicas", sorted_names(topic.view(1).replicas)
    yield "ISR", sorted_names(topic.settled(1).isr)
    cluster.start(C)
    yield "ISR with all brokers", sorted_names(topic.settled(1).isr)


@scenario(needs_protocol=True)
def assign_replicas_to_a_broker_that_is_down(cluster):
    existing, topic = cluster.topic(), cluster.new_topic()
    cluster.stop(A)
    yield "creation", cluster.create_assigned(topic.name, [list(BROKERS)], {})
    yield "state", topic.state()
    yield "only that broker", cluster.create_assigned(cluster.new_topic().name, [[A]], {})
    yield "addition", cluster.add_partition(existing.name, [A, C, B])
    yield "state of the added partition", existing.state(1)


@scenario()
def reassign_to_a_broker_that_is_down(cluster):
    topic = cluster.topic(A, B)
    cluster.stop(C)
    yield "reassignment", topic.reassign(C, B)
    yield "replicas meanwhile", names(topic.view().replicas)
    yield "state meanwhile", topic.state()
    yield "send", topic.send("b")
    cluster.start(C)
    yield "replicas", names(topic.view_when(lambda view: len(view.replicas) == 2).replicas)
    yield "state", topic.state()
    yield "records", topic.read("b")


@scenario()
def cancel_a_reassignment_to_a_broker_that_is_down(cluster):
    topic = cluster.topic(A, B)
    cluster.stop(C)
    topic.reassign(C, B)
    yield "cancellation", topic.reassign()
    yield "replicas", sorted_names(topic.view().replicas)
    yield "state", topic.state()
    yield "second cancellation", topic.reassign()


@scenario()
def recreate_a_topic_while_a_replica_is_down(cluster):
    """The broker that missed the deletion must not bring the old records back."""
    topic = cluster.topic()
    topic.send("bc")
    cluster.stop(C)
    yield "deletion", cluster.delete(topic.name)
    yield "creation", cluster.create_assigned(topic.name, [[A, B]], {})
    topic.state()
    topic.send("x")
    cluster.start(C)
    topic.reassign(C)
    yield "state", str(topic.view_when(lambda view: view.replicas == (C,)))
    yield "records", topic.read("x")


@scenario()
def delete_records_while_a_replica_is_down(cluster):
    topic = cluster.topic(A, B)
    topic.send("bc")
    cluster.stop(A)
    topic.read("c")
    yield "deletion", cluster.delete_records(topic.name, 2)
    topic.send("d")
    cluster.start(A)
    topic.state()
    yield "election", topic.elect("preferred")
    reader = topic.reader()
    yield "records", reader.to_end("d")
    yield "offsets", reader.offsets()


@scenario(falls_below_min_isr=True)
def change_an_option_while_a_replica_is_down(cluster):
    topic = cluster.topic(A, B)
    cluster.stop(A)
    yield "change", cluster.alter(topic.name, "min.insync.replicas", 2)
    cluster.start(A)
    topic.state()
    cluster.stop(B)
    yield "state", topic.state()
    topic.read("a")
    yield "acks=all", topic.send("x", retries=0)
