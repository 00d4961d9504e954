"""A group member and a transactional producer that send each request once, to a broker of the scenario's choice.

A client library would retry and look for another coordinator, which hides the broker's answer.
"""

from select import select

from tests.wire.wire_client import WireClient, batch, produce_fields

SESSION_MS = 1_500_000
COMMIT_TIMEOUT_SECONDS = 5


def ask(cluster, broker, name, version, **fields):
    """Return a broker's response. If the broker holds the request, skip its wait for replication."""
    brokers = cluster.brokers
    with WireClient(brokers.addresses[broker]) as client:
        client.send(name, version, **fields)
        brokers.until(
            lambda: has_response(client, brokers.watch_seconds) or brokers.skip(COMMIT_TIMEOUT_SECONDS + 1),
            f"{name} is answered",
        )
        return client.receive()


def has_response(client, seconds):
    return bool(select([client.socket], [], [], seconds)[0])


def named_coordinator(cluster, broker, key_type=0):
    return cluster.request("FindCoordinator", 3, broker, key="any", key_type=key_type)["node_id"]


class RawMember:
    """The only member of a classic group."""

    def __init__(self, topic, broker, group=None):
        self._cluster = topic.cluster
        self._topic = topic.name
        self._group = group or topic.name
        self._member = ""
        self._generation = -1
        self.broker = broker

    def _ask(self, name, version, **fields):
        return ask(self._cluster, self.broker, name, version, group_id=self._group, **fields)

    def _outcome(self, name, version, **fields):
        response = self._ask(name, version, member_id=self._member, **fields)
        return self._cluster.error_name(response["error_code"])

    def join(self):
        response = self._ask(
            "JoinGroup",
            3,
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=SESSION_MS,
            member_id=self._member,
            protocol_type="test",
            protocols=[{"name": "test", "metadata": b""}],
        )
        self._member, self._generation = response["member_id"], response["generation_id"]
        return self._cluster.error_name(response["error_code"])

    def sync(self):
        assignments = [{"member_id": self._member, "assignment": b"all"}]
        return self._outcome("SyncGroup", 3, generation_id=self._generation, assignments=assignments)

    def enter(self):
        """Join and commit offset 1, waiting for the coordinator to load if necessary."""
        self._cluster.brokers.until(lambda: self.join() == "ok", "the member has joined")
        assert (self.sync(), self.commit(1)) == ("ok", "ok")
        return self

    def heartbeat(self):
        return self._outcome("Heartbeat", 3, generation_id=self._generation)

    def leave(self):
        return self._outcome("LeaveGroup", 2)

    def join_with_kip_848(self):
        fields = {"rebalance_timeout_ms": SESSION_MS, "subscribed_topic_names": [self._topic]}
        return self._outcome("ConsumerGroupHeartbeat", 0, member_epoch=0, topic_partitions=[], **fields)

    def commit(self, offset):
        partition = {"partition_index": 0, "committed_offset": offset, "committed_metadata": ""}
        response = self._ask(
            "OffsetCommit",
            8,
            generation_id_or_member_epoch=self._generation,
            member_id=self._member,
            topics=[{"name": self._topic, "partitions": [partition]}],
        )
        return self._cluster.error_name(response["topics"][0]["partitions"][0]["error_code"])

    def committed(self, require_stable=False):
        """Return the committed offset, or the name of the error."""
        topics = [{"name": self._topic, "partition_indexes": [0]}]
        response = self._ask("OffsetFetch", 7, topics=topics, require_stable=require_stable)
        if response["error_code"]:
            return self._cluster.error_name(response["error_code"])
        found = response["topics"][0]["partitions"][0]
        return (
            self._cluster.error_name(found["error_code"])
            if found["error_code"]
            else found["committed_offset"]
        )


class RawProducer:
    """A transactional producer from before KIP-890, which keeps its epoch."""

    def __init__(self, topic, broker, transactional_id=None):
        self._cluster = topic.cluster
        self._topic = topic.name
        self._id = transactional_id or topic.name
        self._stamp = {}
        self._sequence = 0
        self.broker = broker

    def _ask(self, name, version, **fields):
        return ask(self._cluster, self.broker, name, version, **fields)

    @property
    def fields(self):
        return {"transactional_id": self._id, **self._stamp}

    def init(self):
        response = self._ask("InitProducerId", 2, transactional_id=self._id, transaction_timeout_ms=900_000)
        if not response["error_code"]:
            self._stamp = {name: response[name] for name in ("producer_id", "producer_epoch")}
        return self._cluster.error_name(response["error_code"])

    def add(self, partition):
        fields = {**self.fields, "topics": [{"name": self._topic, "partitions": [partition]}]}
        fields = {f"v3_and_below_{name}": value for name, value in fields.items()}
        results = self._ask("AddPartitionsToTxn", 3, **fields)["results_by_topic_v3_and_below"]
        return self._cluster.error_name(results[0]["results_by_partition"][0]["partition_error_code"])

    def begin(self):
        """Open a transaction on partition 0, waiting for the coordinator to load if necessary."""
        self._cluster.brokers.until(lambda: self.init() == "ok", "the producer has an ID")
        assert self.add(0) == "ok"
        return self

    def send(self, letter, leader):
        records = batch(letter.encode(), **self._stamp, base_sequence=self._sequence, transactional=True)
        self._sequence += 1
        fields = produce_fields(self._topic, records, transactional_id=self._id, timeout_ms=30_000)
        response = self._cluster.request("Produce", 9, leader, **fields)
        return self._cluster.error_name(response["responses"][0]["partition_responses"][0]["error_code"])

    def end(self, commits):
        response = self._ask("EndTxn", 3, committed=commits, **self.fields)
        return self._cluster.error_name(response["error_code"])

    def state(self):
        response = self._ask("DescribeTransactions", 0, transactional_ids=[self._id])
        return response["transaction_states"][0]["transaction_state"]
