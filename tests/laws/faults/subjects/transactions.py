"""Scenarios about transactions while a leader or a coordinator fails."""

from tests.laws.faults.brokers import A, B, C
from tests.laws.faults.clusters import GROUPS, TRANSACTIONS
from tests.laws.faults.scenarios import scenario


def open_transaction(topic, letters):
    writer = topic.writer(transactional_id=topic.name).begin()
    assert writer.send(letters).result() == "ok"
    return writer


@scenario()
def transaction_commits_while_its_coordinator_crashes(cluster):
    topic = cluster.topic()
    writer = open_transaction(topic, "bc")
    yield "records before", topic.read()
    cluster.crash(cluster.coordinator(TRANSACTIONS), wait=False)
    yield "commit", writer.commit()
    yield "records", topic.read("c")


@scenario(falls_below_min_isr=True)
def transaction_commits_with_one_broker_left(cluster):
    """Kafka's transaction log needs two in-sync replicas (transaction.state.log.min.isr)."""
    topic = cluster.topic()
    writer = open_transaction(topic, "bc")
    cluster.coordinator(TRANSACTIONS)
    cluster.stop(B, C)
    result = writer.commit(cluster.brokers.watch_seconds)
    yield "commit", result
    yield "records meanwhile", topic.read("a")
    cluster.start(B, C)
    yield "final commit", result if result == "ok" else writer.commit()
    yield "records", topic.read("c")


@scenario()
def transaction_aborts_on_a_new_leader(cluster):
    """The new leader knows that the transaction is open, and later that it was aborted."""
    topic = cluster.topic()
    writer = open_transaction(topic, "x")
    cluster.crash(A)
    yield "send in the transaction", writer.send("y").result()
    yield "send outside it", topic.send("b")
    yield "records meanwhile", topic.read("a")
    yield "abort", writer.abort()
    yield "records", topic.read("b")
    yield "with aborted records", topic.read("b", isolation_level="read_uncommitted")


@scenario()
def producer_is_fenced_by_a_new_coordinator(cluster):
    topic = cluster.topic()
    zombie = open_transaction(topic, "x")
    cluster.stop(cluster.coordinator(TRANSACTIONS))
    successor = open_transaction(topic, "b")
    yield "commit of the old producer", zombie.commit()
    yield "commit of the new producer", successor.commit()
    yield "records", topic.read("b")


@scenario()
def offsets_of_a_transaction_survive_the_group_coordinator(cluster):
    topic = cluster.topic()
    member = topic.member()
    member.up_to("a")
    writer = open_transaction(topic, "b")
    yield "offsets", writer.send_offset(member, 1)
    cluster.crash(cluster.coordinator(GROUPS))
    yield "commit", writer.commit()
    yield "committed", topic.reader().committed()
    yield "records", topic.read("b")
