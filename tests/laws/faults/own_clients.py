"""streamlog's own producers, consumers and administration, on a simulated cluster."""

from collections.abc import Callable

from streamlog import TopicPartition
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests.api import GroupRequest, TransactionRequest
from streamlog.cluster.coordinator_client import ensure_topic
from streamlog.errors import NetworkError, StreamlogError
from tests.laws.faults.brokers import SimulatedBrokers
from tests.laws.faults.clusters import TRANSACTIONS, Cluster, PartitionView, Reader, Writer

# A scenario that meets another error reports the name of its class, and so differs from Kafka until it is added.
ERROR_NAMES = {
    1: "OFFSET_OUT_OF_RANGE",
    6: "NOT_LEADER_FOR_PARTITION",
    7: "REQUEST_TIMED_OUT",
    19: "NOT_ENOUGH_REPLICAS",
    38: "INVALID_REPLICATION_FACTOR",
    80: "PREFERRED_LEADER_NOT_AVAILABLE",
    84: "ELECTION_NOT_NEEDED",
    85: "NO_REASSIGNMENT_IN_PROGRESS",
    90: "PRODUCER_FENCED",
}

LIBRDKAFKA_OPTIONS = ("coordinator_query_interval_ms", "topic_metadata_refresh_interval_ms")


def outcome(call: Callable[[], object]) -> str:
    try:
        call()
    except StreamlogError as error:
        # The producer and the leader wait equally long, so either may report a timeout. The producer's own report
        # gets the name of the leader's, as librdkafka's does in `network_clients.py`.
        if isinstance(error, NetworkError) and str(error).startswith("no response"):
            return "REQUEST_TIMED_OUT"
        return ERROR_NAMES.get(error.code, type(error).__name__)
    return "ok"


class OwnCluster(Cluster):
    def __init__(self, brokers: SimulatedBrokers) -> None:
        super().__init__(brokers)
        self._cluster = brokers.cluster

    def partitions(self, topic, broker):
        return [
            PartitionView(state.leader, state.replicas, frozenset(state.isr), state.leader_epoch)
            for state in self._cluster.describe_partitions([topic]).get(topic, ())
        ]

    def find_coordinator(self, internal_topic):
        kind = TransactionRequest if internal_topic == TRANSACTIONS else GroupRequest
        ensure_topic(brokers_of(self._cluster), kind)

    def create(self, topic, replication_factor, config):
        return outcome(lambda: self._cluster.create_topic(topic, 1, replication_factor, config))

    def create_assigned(self, topic, replicas, config):
        """`create_topic` chooses the replicas itself, so move them afterwards."""
        created = self._cluster.create_topic(topic, len(replicas), len(replicas[0]), config)
        self._cluster.reassign(topic, dict(enumerate(replicas)))
        for partition, wanted in zip(created, replicas, strict=True):
            self._wait_for_replicas(partition, wanted)
            if partition.leader != wanted[0]:
                self._cluster.elect_leaders(topic, [partition.number])
        return "ok"

    def _wait_for_replicas(self, partition, wanted):
        self.brokers.until(
            lambda: list(partition.replicas) == wanted and set(partition.isr) == set(wanted),
            "the reassignment is complete",
        )

    def add_partition(self, topic):
        return outcome(lambda: self._cluster.topic(topic).add_partitions(2))

    def delete(self, topic):
        return outcome(lambda: self._cluster.delete_topic(topic))

    def delete_records(self, topic, before_offset):
        return outcome(lambda: self._cluster.topic(topic)[0].delete_records(before_offset))

    def alter(self, topic, option, value):
        return outcome(lambda: self._cluster.topic(topic).alter_config({option: value}))

    def elect(self, topic, election):
        return outcome(lambda: self._cluster.elect_leaders(topic, [0], election))

    def reassign(self, topic, replicas):
        return outcome(lambda: self._cluster.reassign(topic, {0: replicas}))

    def writer(self, topic, options):
        producer = self._cluster.producer(linger_ms=0, **options)
        self.clients.callback(producer.close)
        return OwnWriter(self.brokers, topic, producer)

    def reader(self, topic, options, *, subscribes):
        options = {name: value for name, value in options.items() if name not in LIBRDKAFKA_OPTIONS}
        reader = OwnReader(self.brokers, topic, self._cluster.consumer(**options), subscribes)
        self.clients.callback(reader.close)
        return reader


class OwnWriter(Writer):
    def __init__(self, brokers, topic, producer) -> None:
        super().__init__(brokers)
        self._topic = topic
        self._producer = producer
        self._futures = []

    def send(self, letters):
        self._futures += [
            self._producer.send(self._topic, letter.encode(), partition=0) for letter in letters
        ]
        return self

    def flush(self, seconds):
        # Sleeping first lets the sender thread do the work, which a call of `result` would do itself.
        if not self.brokers.within(seconds, lambda: all(future.done() for future in self._futures)):
            return None
        futures, self._futures = self._futures, []
        return [outcome(future.result) for future in futures]

    def notice_disconnection(self, broker):
        """An in-process producer has no connections."""

    def begin(self):
        self._transaction = self._producer.transaction().__enter__()
        self._commit = None
        return self

    def send_offset(self, member, offset):
        offsets = {TopicPartition(self._topic, 0): offset}
        return outcome(lambda: self._transaction.commit_offsets(member.consumer, offsets))

    def commit(self, seconds=None):
        """Commit in another actor, so that a later call can continue to wait, as with confluent-kafka."""
        if self._commit is None:
            results = self._commit = []
            self.brokers.simulation.spawn(lambda: results.append(outcome(self._transaction.commit)))
        if not self.brokers.within(seconds or self.brokers.patience_seconds, lambda: self._commit):
            return "REQUEST_TIMED_OUT"
        return self._commit[0]

    def abort(self):
        return outcome(self._transaction.abort)


class OwnReader(Reader):
    def __init__(self, brokers, topic, consumer, subscribes: bool) -> None:
        super().__init__(brokers)
        self.consumer = consumer
        self._partition = TopicPartition(topic, 0)
        if subscribes:
            consumer.subscribe(topic, on_assigned=self._count_assignment)
        else:
            consumer.assign([self._partition])
            consumer.seek_to_beginning()

    def _count_assignment(self, partitions):
        self.assignments += 1

    def poll(self, seconds):
        records = []
        result = outcome(lambda: records.extend(self.consumer.poll(seconds)))
        return "".join(record.value.decode() for record in records) if result == "ok" else f"<{result}>"

    def is_at_end(self):
        return self.consumer.position(self._partition) >= self.offsets()[1]

    def partitions(self):
        return sorted(assigned.partition for assigned in self.consumer.assignment)

    def commit(self, offset=None):
        return outcome(lambda: self.consumer.commit(None if offset is None else {self._partition: offset}))

    def committed(self):
        return self.consumer.committed(self._partition)

    def offsets(self):
        first = self.consumer.beginning_offsets([self._partition])[self._partition]
        return [first, self.consumer.end_offsets([self._partition])[self._partition]]

    def close(self):
        self.consumer.close()
