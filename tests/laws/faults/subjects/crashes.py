"""Scenarios about the time between a broker's crash and the end of its session."""

from tests.laws.faults.brokers import A
from tests.laws.faults.clusters import GROUPS, TRANSACTIONS, others
from tests.laws.faults.raw_clients import RawProducer, named_coordinator
from tests.laws.faults.scenarios import scenario


@scenario()
def send_times_out_before_a_crash_is_noticed(cluster):
    topic = cluster.topic()
    cluster.crash_unnoticed(A)
    yield "send", topic.send("x", delivery_timeout_ms=1000, request_timeout_ms=500)
    cluster.settle()
    yield "state", topic.state()
    yield "send after the session", topic.send("b")


@scenario(needs_protocol=True)
def crashed_coordinator_and_follower_keep_their_roles_for_a_session(cluster):
    crashed = cluster.coordinator(GROUPS)
    topic = cluster.topic(others(crashed)[0], crashed)
    writer = topic.writer()
    writer.send("b").result()
    cluster.crash_unnoticed(crashed)
    yield "it is the coordinator", named_coordinator(cluster, cluster.running[0]) == crashed
    yield "it is in sync", crashed in topic.view().isr
    yield "offline replicas", len(cluster.describe(topic.name)["offline_replicas"])
    yield "acks=all", writer.send("c").early_result()
    cluster.settle()
    yield "acks=all after the session", writer.result()
    yield "it is still the coordinator", named_coordinator(cluster, cluster.running[0]) == crashed
    yield "records", topic.read("c")


@scenario(needs_protocol=True)
def leader_cannot_verify_a_transaction_with_a_crashed_coordinator(cluster):
    crashed = cluster.coordinator(TRANSACTIONS)
    leader = others(crashed)[0]
    topic = cluster.topic(leader)
    producer = RawProducer(topic, crashed).begin()
    cluster.crash_unnoticed(crashed)
    yield "send", producer.send("x", leader)
