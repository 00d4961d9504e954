"""Scenarios about the choice of a leader, and the records that it has."""

from tests.laws.faults.brokers import NAMES, A, B, C
from tests.laws.faults.scenarios import scenario


def leader_of(topic):
    return NAMES.get(topic.settled().leader)


def leave_only_a_stale_follower(cluster, topic, reader):
    """Let a consumer read "abc", and then leave only a replica that has "a"."""
    cluster.stop(B)
    topic.send("bc")
    assert reader.up_to("c") == "abc"
    cluster.stop(A)
    cluster.start(B)


@scenario()
def leader_follows_the_replica_list(cluster):
    topic = cluster.topic()
    cluster.stop(A)
    yield "without A", topic.state()
    cluster.start(A)
    yield "with A again", topic.state()
    cluster.stop(B)
    yield "without B", topic.state()


@scenario()
def preferred_election(cluster):
    topic = cluster.topic()
    yield "preferred when healthy", topic.elect("preferred")
    yield "unclean when healthy", topic.elect("unclean")
    cluster.stop(A)
    yield "preferred without A", topic.elect("preferred")
    cluster.start(A)
    yield "state with A again", topic.state()
    yield "preferred with A again", topic.elect("preferred")
    yield "state", topic.state()


@scenario(falls_below_min_isr=True)
def eligible_follower_returns_first(cluster):
    """KIP-966: a follower that left when the ISR fell below the minimum has every committed record."""
    topic = cluster.topic(min_isr=2)
    cluster.stop(C, B, A)
    cluster.start(B)
    yield "leader with only B", leader_of(topic)
    cluster.start(A, C)
    yield "state", topic.state()
    yield "records", topic.read("a")


@scenario(falls_below_min_isr=True)
def eligible_follower_is_preferred_to_a_crashed_leader(cluster):
    """KIP-966: a crashed leader may have lost data, so the partition waits for the follower that stopped."""
    topic = cluster.topic(A, B, min_isr=2)
    cluster.stop(B)
    topic.send("x", acks=1)
    cluster.crash(A)
    cluster.start(A)
    yield "leader with only A", leader_of(topic)
    cluster.start(B)
    yield "state", topic.state()
    topic.send("b")
    yield "records", topic.read("b")


@scenario(falls_below_min_isr=True)
def eligible_follower_that_crashed_is_not_elected(cluster):
    topic = cluster.topic(A, B, min_isr=2)
    cluster.crash(B)
    cluster.stop(A)
    cluster.start(B)
    yield "leader with only B", leader_of(topic)
    cluster.start(A)
    yield "state", topic.state()
    yield "records", topic.read("a")


@scenario(falls_below_min_isr=True)
def all_stop_and_the_last_returns_last(cluster):
    topic = cluster.topic()
    cluster.stop(A)
    topic.send("b")
    cluster.stop(B)
    topic.send("c")
    cluster.stop(C)
    cluster.start(A, B)
    yield "leader without C", leader_of(topic)
    cluster.start(C)
    yield "state", topic.state()
    yield "records", topic.read("c")


@scenario(falls_below_min_isr=True)
def only_replica_crashes_and_returns(cluster):
    """A producer and a consumer wait for the partition, and continue where they were."""
    topic = cluster.topic(A)
    writer, reader = topic.writer(enable_idempotence=True), topic.reader()
    writer.send("b").result()
    yield "before", reader.up_to("b")
    cluster.crash(A)
    yield "leader meanwhile", leader_of(topic)
    yield "send meanwhile", writer.send("c").early_result()
    yield "read meanwhile", reader.watch()
    cluster.start(A)
    yield "send", writer.result()
    yield "after", reader.up_to("c")
    yield "state", topic.state()


@scenario(falls_below_min_isr=True)
def unclean_election_by_option(cluster):
    topic = cluster.topic(A, B, unclean=True)
    reader = topic.reader()
    leave_only_a_stale_follower(cluster, topic, reader)
    yield "state", topic.state()
    topic.send("xyz")
    yield "the consumer continues with", reader.up_to("z")
    cluster.start(A)
    yield "state with A again", topic.state()
    yield "election", topic.elect("preferred")
    yield "records", topic.read("z")


@scenario(falls_below_min_isr=True)
def unclean_election_on_request(cluster):
    topic = cluster.topic(A, B)
    reader = topic.reader(auto_offset_reset="none")
    leave_only_a_stale_follower(cluster, topic, reader)
    yield "leader before", leader_of(topic)
    yield "election", topic.elect("unclean")
    yield "state", topic.state()
    yield "send", topic.send("xyz")
    yield "the consumer continues with", reader.up_to("z")
    yield "records", topic.read()
