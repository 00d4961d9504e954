"""Scenarios about what the responses of the Kafka protocol say of brokers that are down."""

from tests.laws.faults.brokers import NAMES, A, B, C
from tests.laws.faults.clusters import GROUPS, names, sorted_names
from tests.laws.faults.scenarios import scenario
from tests.wire.wire_client import batch, fetch_fields, produce_fields


def describe_absence(cluster, topic):
    yield "listed brokers", sorted_names(cluster.listed_brokers())
    yield "state", topic.state()
    metadata = cluster.metadata([topic.name])
    yield "offline in Metadata", names(metadata["topics"][0]["partitions"][0]["offline_replicas"])
    yield "offline in DescribeTopicPartitions", names(cluster.describe(topic.name)["offline_replicas"])
    yield "the controller is running", metadata["controller_id"] in cluster.running
    described = cluster.request("DescribeCluster", 2)["brokers"]
    yield "in DescribeCluster", sorted_names(broker["broker_id"] for broker in described)
    described = cluster.request("DescribeCluster", 2, include_fenced_brokers=True)["brokers"]
    yield "fenced", sorted_names(broker["broker_id"] for broker in described if broker["is_fenced"])


@scenario(needs_protocol=True)
def metadata_of_a_paused_broker(cluster):
    topic = cluster.topic()
    cluster.pause(C, wait=False)
    yield "listed during its session", sorted_names(cluster.listed_brokers())
    cluster.settle()
    yield from describe_absence(cluster, topic)
    cluster.resume(C)
    yield "listed after the resume", sorted_names(cluster.listed_brokers())


@scenario(needs_protocol=True)
def metadata_of_a_stopped_broker(cluster):
    """A broker that has shut down is not listed, even though its session could still be valid."""
    topic = cluster.topic()
    cluster.stop(C)
    yield from describe_absence(cluster, topic)
    cluster.start(C)
    yield "listed after the start", sorted_names(cluster.listed_brokers())


@scenario(needs_protocol=True)
def metadata_of_a_crashed_broker(cluster):
    topic = cluster.topic()
    cluster.crash_unnoticed(A)
    yield "listed during its session", sorted_names(cluster.listed_brokers())
    yield "leader during its session", NAMES[topic.view().leader]
    cluster.settle()
    yield from describe_absence(cluster, topic)


@scenario(needs_protocol=True, falls_below_min_isr=True)
def metadata_of_an_offline_partition(cluster):
    from confluent_kafka import TopicCollection

    topic = cluster.topic(A)
    cluster.stop(A)
    admin = cluster.admin_client()
    seconds = cluster.brokers.patience_seconds
    listed = admin.list_topics(topic.name, seconds).topics[topic.name].partitions[0]
    yield "error", listed.error and listed.error.name()
    yield "leader", listed.leader
    described = admin.describe_topics(TopicCollection([topic.name]))[topic.name].result(seconds).partitions[0]
    yield "described leader", described.leader and described.leader.id
    yield "described replicas", names(node.id for node in described.replicas)
    yield "offline", names(cluster.metadata([topic.name])["topics"][0]["partitions"][0]["offline_replicas"])
    yield "send", topic.send("x", delivery_timeout_ms=500)
    yield "election", topic.elect("unclean")


@scenario(needs_protocol=True, falls_below_min_isr=True)
def metadata_of_the_last_in_sync_replicas(cluster):
    """The ISR and the eligible leader replicas as two replicas stop, one after the other."""
    topic = cluster.topic(A, B, min_isr=2)
    for broker in B, A:
        cluster.stop(broker)
        eligible = cluster.describe(topic.name)["eligible_leader_replicas"] or []
        yield f"state without {NAMES[broker]}", str(topic.view())
        yield f"eligible without {NAMES[broker]}", sorted_names(eligible)


@scenario(needs_protocol=True)
def requests_with_stale_metadata(cluster):
    """A client that has missed an election gets the errors that make it ask for metadata."""
    topic = cluster.topic()
    old_epoch = topic.view().leader_epoch
    cluster.stop(A)
    cluster.start(A)
    new_epoch = topic.settled().leader_epoch
    yield "the epoch has grown", new_epoch > old_epoch

    response = cluster.request("Produce", 10, A, **produce_fields(topic.name, batch(b"x")))
    produced = response["responses"][0]["partition_responses"][0]
    yield "produce to the old leader", cluster.error_name(produced["error_code"])
    yield "it names the leader", NAMES.get(produced["current_leader"]["leader_id"])
    for label, epoch in ("old", old_epoch), ("current", new_epoch), ("future", new_epoch + 1):
        fields = fetch_fields(topic.name, 0)
        fields["topics"][0]["partitions"][0]["current_leader_epoch"] = epoch
        fetched = cluster.request("Fetch", 12, B, **fields)["responses"][0]["partitions"][0]
        yield f"fetch with the {label} epoch", cluster.error_name(fetched["error_code"])


@scenario(needs_protocol=True)
def election_for_all_partitions_lists_those_that_it_moves(cluster):
    moved, kept = cluster.topic(A, B, C), cluster.topic(B, C, A)
    cluster.stop(A)
    cluster.start(A)
    moved.settled()
    response = cluster.request("ElectLeaders", 2, election_type=0, topic_partitions=None)
    results = {topic["topic"]: topic["partition_result"] for topic in response["replica_election_results"]}
    for label, topic in ("moved", moved), ("kept", kept):
        yield label, [cluster.error_name(result["error_code"]) for result in results.get(topic.name, [])]


@scenario(needs_protocol=True)
def leader_hint_comes_with_an_address(cluster):
    """A client may not know the new leader, so a response names it only if it can give its address (KIP-951)."""
    topic = cluster.topic()
    old_epoch = topic.view().leader_epoch
    cluster.stop(A)
    cluster.start(A)
    topic.settled()
    described = cluster.request("Metadata", 12, A, topics=[{"name": topic.name}])
    ports = {broker["node_id"]: broker["port"] for broker in described["brokers"]}

    def addresses(response):
        endpoints = response.get("node_endpoints") or []
        return [[NAMES[node["node_id"]], node["port"] == ports[node["node_id"]]] for node in endpoints]

    response = cluster.request("Produce", 10, A, **produce_fields(topic.name, batch(b"x")))
    yield "addresses for a producer", addresses(response)
    for version in 12, 15, 16:
        fields = fetch_fields(topic.name, 0)
        fields["topics"][0]["topic_id"] = described["topics"][0]["topic_id"]
        fields["topics"][0]["partitions"][0]["current_leader_epoch"] = old_epoch
        response = cluster.request("Fetch", version, A, **fields)
        fetched = response["responses"][0]["partitions"][0]
        yield f"fetch v{version}", cluster.error_name(fetched["error_code"])
        yield f"leader in v{version}", NAMES.get(fetched["current_leader"]["leader_id"])
        yield f"addresses in v{version}", addresses(response)


@scenario(needs_protocol=True)
def admin_client_outlives_a_coordinator(cluster):
    """librdkafka can wait forever for a coordinator that leaves the list of brokers and returns."""
    from confluent_kafka.admin import NewTopic

    topic, created = cluster.topic(), cluster.new_topic()
    member = topic.member()
    member.up_to("a")
    admin = cluster.admin_client()
    seconds = cluster.brokers.patience_seconds
    yield "listed before", sorted_names(admin.list_topics(timeout=seconds).brokers)
    coordinator = cluster.coordinator(GROUPS)
    cluster.stop(coordinator)
    yield "brokers meanwhile", len(admin.list_topics(timeout=seconds).brokers)
    admin.create_topics([NewTopic(created.name, 1, 3)])[created.name].result(seconds)
    yield "replicas of a new topic", sorted_names(created.view().replicas)
    cluster.start(coordinator)
    yield "commit", member.commit(1)
    group = admin.describe_consumer_groups([topic.name])[topic.name].result(seconds)
    yield "group", [group.state.name, len(group.members)]


@scenario(needs_protocol=True)
def metadata_after_offsets_were_added_to_a_transaction(cluster):
    topic = cluster.topic()
    member = topic.member()
    member.up_to("a")
    writer = topic.writer(transactional_id=topic.name).begin()
    yield "offsets", writer.send_offset(member, 1)
    yield "commit", writer.commit()
    cluster.stop(C)
    yield "listed brokers", sorted_names(cluster.listed_brokers())
