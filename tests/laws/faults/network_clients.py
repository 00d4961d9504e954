"""Clients that use the Kafka protocol, for Apache Kafka and for streamlog's listener.

Producers and consumers are confluent-kafka's. Other requests go over a connection of their own, because a scenario
must choose the broker that answers, and needs fields that confluent-kafka hides.
"""

import json
from collections.abc import Callable

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.laws.faults.brokers import Brokers
from tests.laws.faults.clusters import TRANSACTIONS, Cluster, PartitionView, Reader, Topic, Writer
from tests.wire.wire_client import WireClient

TOPIC_RESOURCE = 2
TIMEOUT_MS = 30_000
CONNECTION_ERRORS = (KafkaError._TRANSPORT, KafkaError._ALL_BROKERS_DOWN)
COORDINATOR_ERRORS = ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS")
RETRIED_ERRORS = (*COORDINATOR_ERRORS, "_WAIT_COORD", "_TRANSPORT")
# These errors are librdkafka's own. They get the name of the broker's error that has the same meaning.
LOCAL_ERRORS = {
    "_MSG_TIMED_OUT": "REQUEST_TIMED_OUT",
    "_TIMED_OUT": "REQUEST_TIMED_OUT",
    "_AUTO_OFFSET_RESET": "OFFSET_OUT_OF_RANGE",
    "_FENCED": "PRODUCER_FENCED",
}


def error_name(code: int) -> str:
    name = KafkaError(code).name() if code else "ok"
    return LOCAL_ERRORS.get(name, name)


def outcome(call: Callable[[], object]) -> str:
    try:
        call()
    except KafkaException as error:
        return error_name(error.args[0].code())
    return "ok"


class NetworkCluster(Cluster):
    error_name = staticmethod(error_name)

    def request(self, name: str, version: int, broker: int | None = None, **fields):
        address = self.brokers.addresses[self.running[0] if broker is None else broker]
        with WireClient(address) as client:
            return client.call(name, version, **fields)

    def metadata(self, topics: list[str], broker: int | None = None):
        """Return a broker's Metadata response, which is empty while the broker is starting."""
        wanted = [{"name": topic} for topic in topics]
        try:
            return self.request("Metadata", 9, broker, topics=wanted, allow_auto_topic_creation=False)
        except ConnectionError:
            return {"brokers": [], "topics": []}

    def listed_brokers(self, broker: int | None = None) -> list[int]:
        return [listed["node_id"] for listed in self.metadata([], broker)["brokers"]]

    def describe(self, topic: str):
        """Return partition 0 from a DescribeTopicPartitions response."""
        response = self.request("DescribeTopicPartitions", 0, topics=[{"name": topic}])
        return response["topics"][0]["partitions"][0]

    def partitions(self, topic, broker):
        found = [one for listed in self.metadata([topic], broker)["topics"] for one in listed["partitions"]]
        return [
            PartitionView(
                leader=None if partition["leader_id"] < 0 else partition["leader_id"],
                replicas=tuple(partition["replica_nodes"]),
                isr=frozenset(partition["isr_nodes"]),
                leader_epoch=partition["leader_epoch"],
            )
            for partition in sorted(found, key=lambda partition: partition["partition_index"])
        ]

    def find_coordinator(self, internal_topic):
        key_type = 1 if internal_topic == TRANSACTIONS else 0
        self.brokers.until(
            lambda: not self.request("FindCoordinator", 3, key="any", key_type=key_type)["error_code"],
            f"{internal_topic} has a leader",
        )

    def create(self, topic, replication_factor, config):
        return self._create(topic, config, num_partitions=1, replication_factor=replication_factor)

    def create_assigned(self, topic, replicas, config):
        assignments = [{"partition_index": index, "broker_ids": ids} for index, ids in enumerate(replicas)]
        return self._create(topic, config, num_partitions=-1, replication_factor=-1, assignments=assignments)

    def _create(self, topic, config, **fields):
        configs = [{"name": name, "value": value} for name, value in config.items()]
        response = self.request("CreateTopics", 7, topics=[{"name": topic, "configs": configs, **fields}])
        return error_name(response["topics"][0]["error_code"])

    def add_partition(self, topic, replicas=None):
        assignments = replicas and [{"broker_ids": replicas}]
        wanted = {"name": topic, "count": 2, "assignments": assignments}
        response = self.request("CreatePartitions", 3, topics=[wanted], timeout_ms=TIMEOUT_MS)
        return error_name(response["results"][0]["error_code"])

    def delete(self, topic):
        response = self.request("DeleteTopics", 5, topic_names=[topic], timeout_ms=TIMEOUT_MS)
        self.brokers.until(
            lambda: not any(self.partitions(topic, broker) for broker in self.running), f"{topic} is deleted"
        )
        return error_name(response["responses"][0]["error_code"])

    def delete_records(self, topic, before_offset):
        wanted = {"name": topic, "partitions": [{"partition_index": 0, "offset": before_offset}]}
        leader = Topic(self, topic).view().leader
        response = self.request("DeleteRecords", 2, leader, topics=[wanted], timeout_ms=TIMEOUT_MS)
        return error_name(response["topics"][0]["partitions"][0]["error_code"])

    def alter(self, topic, option, value):
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic}
        change = {**resource, "configs": [{"name": option, "config_operation": 0, "value": str(value)}]}
        response = self.request("IncrementalAlterConfigs", 1, resources=[change])

        def is_known_to(broker):
            wanted = {**resource, "configuration_keys": [option]}
            described = self.request("DescribeConfigs", 4, broker, resources=[wanted])
            return described["results"][0]["configs"][0]["value"] == str(value)

        result = error_name(response["responses"][0]["error_code"])
        if result == "ok":
            self.brokers.until(lambda: all(map(is_known_to, self.running)), f"{option} has changed")
        return result

    def elect(self, topic, election):
        response = self.request(
            "ElectLeaders",
            2,
            election_type=["preferred", "unclean"].index(election),
            topic_partitions=[{"topic": topic, "partitions": [0]}],
        )
        return error_name(response["replica_election_results"][0]["partition_result"][0]["error_code"])

    def reassign(self, topic, replicas):
        wanted = {"name": topic, "partitions": [{"partition_index": 0, "replicas": replicas}]}
        response = self.request("AlterPartitionReassignments", 0, topics=[wanted])
        return error_name(response["responses"][0]["partitions"][0]["error_code"])

    def _client_options(self, options: dict[str, object]) -> dict[str, object]:
        """Return confluent-kafka's options. Its backoffs are shortened, because they would take most of the time."""
        return {
            "bootstrap.servers": ",".join(self.brokers.addresses[broker] for broker in self.running),
            "log_level": 0,
            "reconnect.backoff.ms": 20,
            "reconnect.backoff.max.ms": 100,
            "retry.backoff.ms": 20,
            "retry.backoff.max.ms": 100,
            **{name.replace("_", "."): value for name, value in options.items()},
        }

    def admin_client(self) -> AdminClient:
        return AdminClient(self._client_options({}))

    def writer(self, topic, options):
        writer = NetworkWriter(self.brokers, topic, self._client_options(options))
        self.clients.callback(writer.close)
        return writer

    def reader(self, topic, options, *, subscribes):
        reader = NetworkReader(self.brokers, topic, self._client_options(options), subscribes)
        self.clients.callback(reader.close)
        return reader


class NetworkWriter(Writer):
    def __init__(self, brokers: Brokers, topic: str, options: dict[str, object]) -> None:
        super().__init__(brokers)
        self._topic = topic
        self._results: list[str] = []
        self._reports: list[str] = []
        self._is_initialized = False
        defaults = {"linger.ms": 0, "topic.metadata.refresh.interval.ms": 300}
        if options["acks"] == 0:
            # This producer sends nothing between records, so only the broker can reveal a broken connection.
            defaults = {"linger.ms": 0, "statistics.interval.ms": 100, "stats_cb": self._reports.append}
        if "transactional.id" in options:
            defaults["transaction.timeout.ms"] = 600_000
        self._producer = Producer(defaults | options)

    def send(self, letters):
        results = self._results

        def on_delivery(error, _):
            results.append(error_name(error.code()) if error else "ok")

        for letter in letters:
            self._producer.produce(self._topic, letter, partition=0, on_delivery=on_delivery)
        return self

    def flush(self, seconds):
        deadline = self.brokers.now() + seconds
        while self._producer.flush(self.brokers.poll_seconds):
            if self.brokers.now() > deadline:
                return None
        results = self._results.copy()
        self._results.clear()
        return results

    def notice_disconnection(self, broker):
        def is_disconnected():
            self._producer.poll(0)
            if not self._reports:
                return False
            connections = json.loads(self._reports[-1])["brokers"].values()
            return not any(one["nodeid"] == broker and one["state"] == "UP" for one in connections)

        self._producer.poll(0)
        self._reports.clear()
        self.brokers.until(is_disconnected, "the producer's connection is closed")

    def begin(self):
        if not self._is_initialized:
            self._producer.init_transactions(self.brokers.patience_seconds)
            self._is_initialized = True
        self._producer.begin_transaction()
        return self

    def send_offset(self, member, offset):
        offsets = [TopicPartition(self._topic, 0, offset)]
        group = member.consumer.consumer_group_metadata()
        seconds = self.brokers.patience_seconds
        return outcome(lambda: self._producer.send_offsets_to_transaction(offsets, group, seconds))

    def commit(self, seconds=None):
        return outcome(lambda: self._producer.commit_transaction(seconds or self.brokers.patience_seconds))

    def abort(self):
        return outcome(lambda: self._producer.abort_transaction(self.brokers.patience_seconds))

    def close(self) -> None:
        del self._producer


class NetworkReader(Reader):
    def __init__(self, brokers: Brokers, topic: str, options: dict[str, object], subscribes: bool) -> None:
        super().__init__(brokers)
        self._partition = TopicPartition(topic, 0)
        self._is_at_end = False
        defaults = {
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 50,
            "fetch.error.backoff.ms": 20,
            "topic.metadata.refresh.interval.ms": 300,
            "coordinator.query.interval.ms": 300,
        }
        if options.get("group.protocol") == "consumer":
            # With this protocol the broker sets both, and the client rejects them.
            del options["session.timeout.ms"], options["heartbeat.interval.ms"]
        if options["auto.offset.reset"] == "none":
            options["auto.offset.reset"] = "error"
        self.consumer = Consumer(defaults | options)
        if subscribes:
            self.consumer.subscribe([topic], on_assign=self._count_assignment)
        else:
            self.consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])

    def _count_assignment(self, consumer, partitions):
        self.assignments += 1

    def poll(self, seconds):
        message = self.consumer.poll(seconds)
        if message is None:
            return ""
        error = message.error()
        if error and error.code() in CONNECTION_ERRORS:
            return ""
        self._is_at_end = bool(error) and error.code() == KafkaError._PARTITION_EOF
        if self._is_at_end:
            return ""
        return f"<{error_name(error.code())}>" if error else message.value().decode()

    def is_at_end(self):
        return self._is_at_end

    def partitions(self):
        return sorted(assigned.partition for assigned in self.consumer.assignment())

    def commit(self, offset=None):
        """Commit as an application must: confluent-kafka leaves it to repeat the call when the coordinator moves."""
        chosen = {} if offset is None else {"offsets": [TopicPartition(self._partition.topic, 0, offset)]}

        def attempt():
            result = outcome(lambda: self.consumer.commit(**chosen, asynchronous=False))
            return result not in RETRIED_ERRORS and result

        return self.brokers.until(attempt, "the group has a coordinator")

    def committed(self):
        found = []

        def attempt():
            seconds = self.brokers.patience_seconds
            result = outcome(lambda: found.extend(self.consumer.committed([self._partition], seconds)))
            return result not in RETRIED_ERRORS and result

        assert self.brokers.until(attempt, "the group has a coordinator") == "ok"
        return found[0].offset if found[0].offset >= 0 else None

    def offsets(self):
        return list(self.consumer.get_watermark_offsets(self._partition, self.brokers.patience_seconds))

    def close(self):
        self.consumer.close()
