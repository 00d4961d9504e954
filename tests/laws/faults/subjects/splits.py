"""Scenarios about a broker that clients can reach, but the other brokers and the controller cannot."""

from tests.laws.faults.brokers import NAMES, A, B, C
from tests.laws.faults.clusters import GROUPS, TRANSACTIONS, others, sorted_names
from tests.laws.faults.raw_clients import RawMember, RawProducer, ask, has_response, named_coordinator
from tests.laws.faults.scenarios import scenario
from tests.wire.wire_client import WireClient, batch, fetch_fields, produce_fields


def produce(cluster, broker, topic, acks):
    fields = produce_fields(topic.name, batch(b"x"), acks=acks, timeout_ms=500)
    return ask(cluster, broker, "Produce", 10, **fields)["responses"][0]["partition_responses"][0]


@scenario(needs_protocol=True)
def isolated_broker_knows_only_what_it_last_heard(cluster):
    led, followed = cluster.topic(A, B, C), cluster.topic(B, A)
    old_epoch = led.view().leader_epoch
    cluster.isolate(A)
    followed.reassign(C)
    followed.view_when(lambda view: view.leader == C)
    created = cluster.topic(B, C)
    yield "state for the others", led.state()
    yield "state for it", str(led.view(broker=A))
    yield "brokers for it", sorted_names(cluster.listed_brokers(A))
    described = cluster.request("DescribeTopicPartitions", 0, A, topics=[{"name": led.name}])
    yield "described leader", NAMES[described["topics"][0]["partitions"][0]["leader_id"]]
    yield "offline replicas", described["topics"][0]["partitions"][0]["offline_replicas"]
    described = cluster.request("DescribeCluster", 2, A, include_fenced_brokers=True)["brokers"]
    yield "fenced", sorted_names(broker["broker_id"] for broker in described if broker["is_fenced"])
    yield "a new topic", cluster.error_name(cluster.metadata([created.name], A)["topics"][0]["error_code"])
    for label, epoch in ("old", old_epoch), ("new", led.view().leader_epoch):
        fields = fetch_fields(led.name, 0)
        fields["topics"][0]["partitions"][0]["current_leader_epoch"] = epoch
        fetched = cluster.request("Fetch", 12, A, **fields)["responses"][0]["partitions"][0]
        yield f"fetch with the {label} epoch", cluster.error_name(fetched["error_code"])
    yield "acks=1", cluster.error_name(produce(cluster, A, led, 1)["error_code"])
    yield "acks=all", cluster.error_name(produce(cluster, A, led, -1)["error_code"])
    yield "it names the leader", NAMES.get(produce(cluster, A, followed, 1)["current_leader"]["leader_id"])
    cluster.heal(A)
    yield "state after the split", led.state()
    yield "records", led.read()


@scenario(needs_protocol=True)
def isolated_broker_cannot_forward_to_the_controller(cluster):
    topic = cluster.new_topic()
    cluster.isolate(A)
    with WireClient(cluster.brokers.addresses[A]) as client:
        wanted = {"name": topic.name, "num_partitions": 1, "replication_factor": 1}
        client.send("CreateTopics", 7, topics=[wanted], timeout_ms=60_000)
        yield "is answered", has_response(client, cluster.brokers.watch_seconds)
        yield "exists", bool(cluster.partitions(topic.name, B))
        cluster.heal(A, wait=False)
        yield "after the split", cluster.error_name(client.receive()["topics"][0]["error_code"])


@scenario(needs_protocol=True)
def isolated_group_coordinator_keeps_its_members(cluster):
    topic = cluster.topic()
    isolated = cluster.coordinator(GROUPS)
    member = RawMember(topic, isolated).enter()
    cluster.isolate(isolated)
    yield "it names itself", named_coordinator(cluster, isolated) == isolated
    yield "the others name it", named_coordinator(cluster, cluster.running[0]) == isolated
    yield "heartbeat", member.heartbeat()
    yield "committed", member.committed()
    yield "commit", member.commit(2)
    cluster.heal(isolated)
    cluster.coordinator(GROUPS)
    yield "heartbeat after the split", member.heartbeat()
    yield "committed after the split", topic.reader().committed()


@scenario()
def offset_commit_waits_at_an_isolated_coordinator(cluster):
    isolated = cluster.coordinator(GROUPS)
    topic = cluster.topic(*others(isolated))
    # With these defaults of librdkafka, the member does not happen to hear of the election from another broker.
    member = topic.member(coordinator_query_interval_ms=600_000, topic_metadata_refresh_interval_ms=300_000)
    yield "records", member.up_to("a")
    yield "first commit", member.commit(0)
    cluster.isolate(isolated)
    results = cluster.brokers.in_background(lambda: member.commit(1))

    def result():
        return results[0] if results else None

    yield "commit after the election", cluster.brokers.within(2, result) or "pending"
    cluster.heal(isolated)
    yield "commit after the split", cluster.brokers.until(result, "the commit returns")
    yield "committed", topic.reader().committed()


@scenario(needs_protocol=True)
def isolated_transaction_coordinator_holds_a_commit(cluster):
    isolated = cluster.coordinator(TRANSACTIONS)
    leader = others(isolated)[0]
    topic = cluster.topic(leader)
    producer = RawProducer(topic, isolated).begin()
    yield "send", producer.send("b", leader)
    cluster.isolate(isolated)
    yield "it names itself", named_coordinator(cluster, isolated, key_type=1) == isolated
    with WireClient(cluster.brokers.addresses[isolated]) as client:
        client.send("EndTxn", 3, committed=True, **producer.fields)
        yield "the commit is answered", has_response(client, cluster.brokers.watch_seconds)
        cluster.heal(isolated, wait=False)
        yield "commit after the split", cluster.error_name(client.receive()["error_code"])
    producer.broker = cluster.coordinator(TRANSACTIONS)
    yield "state on the new coordinator", producer.state()
    yield "commit there", producer.end(True)
    yield "records", topic.read("b")
