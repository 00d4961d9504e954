"""The same calls must give the same results on streamlog and on a real Kafka.

Each program receives a cluster and a unique name, and returns the results of its calls.
"""

import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Record, StreamlogError, TopicPartition

Program = Callable[[Cluster, str], Any]
PROGRAMS: dict[str, Program] = {}
QUICK: dict[str, Any] = {"fetch_max_wait_ms": 20, "heartbeat_interval_ms": 100}
"""Options that speed up seeks and rebalances on Kafka. They have no effect in process."""
FOR_EVER = {"retention.ms": -1}
"""A topic config for records dated 1970, which retention would otherwise delete on both backends."""
BIG_TIME = 4_102_444_800_000  # in the year 2100


def program(function: Program) -> Program:
    PROGRAMS[function.__name__] = function
    return function


def outcome_of(call: Callable[[], Any]) -> Any:
    """Return the call's result, or the class, code and flags of its error."""
    try:
        return call()
    except StreamlogError as error:
        return type(error).__name__, error.code, error.retriable, error.fatal


def brief(records: list[Record]) -> list[tuple[Any, ...]]:
    return [(record.partition, record.offset, record.key, record.value, record.headers) for record in records]


def all_of(cluster: Cluster, name: str, **options: Any) -> list[Record]:
    """Read a topic to its end without a group."""
    with cluster.consumer(stop_at_end=True, **QUICK, **options) as consumer:
        consumer.assign([(name, number) for number in range(len(cluster.topic(name)))])
        return sorted(consumer, key=lambda record: (record.partition, record.offset))


# -- topics ------------------------------------------------------------------------------------------------


@program
def names_of_topics(cluster: Cluster, name: str) -> Any:
    wrong = ["a b", "", ".", "..", "ä", "x" * 250, "a/b", "a:b", "__consumer_offsets", "__transaction_state"]
    return {one: outcome_of(lambda one=one: cluster.create_topic(one)) for one in wrong}


@program
def names_that_collide(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(f"{name}.a")
    try:
        return outcome_of(lambda: cluster.create_topic(f"{name}_a"))
    finally:
        cluster.delete_topic(f"{name}.a")


@program
def names_at_the_limit(cluster: Cluster, name: str) -> Any:
    longest = (name + "x" * 249)[:249]
    created = len(cluster.create_topic(longest))
    cluster.delete_topic(longest)
    return created, longest in cluster.topics


@program
def counts_of_a_topic(cluster: Cluster, name: str) -> Any:
    return [
        outcome_of(lambda: cluster.create_topic(name, partitions=0)),
        outcome_of(lambda: cluster.create_topic(name, partitions=-1)),
        outcome_of(lambda: cluster.create_topic(name, partitions=-5)),
        outcome_of(lambda: cluster.create_topic(name, replication_factor=0)),
        outcome_of(lambda: cluster.create_topic(name, replication_factor=7)),
        name in cluster.topics,
    ]


@program
def a_topic_twice(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name, partitions=2, config={"retention.ms": 9_000_000})
    return [
        outcome_of(lambda: cluster.create_topic(name)),
        len(cluster.create_topic(name, exist_ok=True)),
        len(cluster.create_topic(name, partitions=2, exist_ok=True, config={"retention.ms": "9000000"})),
        outcome_of(lambda: cluster.create_topic(name, partitions=3, exist_ok=True)),
        outcome_of(lambda: cluster.create_topic(name, exist_ok=True, config={"retention.ms": 5})),
        outcome_of(lambda: cluster.create_topic(name, exist_ok=True, replication_factor=2)),
    ]


@program
def what_is_not_there(cluster: Cluster, name: str) -> Any:
    topic = cluster.create_topic(name, partitions=2)
    with cluster.producer() as producer, cluster.consumer() as consumer:
        return [
            outcome_of(lambda: cluster.topic("no-such-topic")),
            outcome_of(lambda: cluster.delete_topic("no-such-topic")),
            outcome_of(lambda: topic[2]),
            outcome_of(lambda: producer.send("no-such-topic", b"")),
            outcome_of(lambda: producer.send("no such topic", b"")),
            outcome_of(lambda: producer.send(name, b"", partition=2)),
            outcome_of(lambda: producer.send(name, b"", partition=-1)),
            outcome_of(lambda: consumer.assign([("no-such-topic", 0)])),
            outcome_of(lambda: consumer.assign([(name, 2)])),
            outcome_of(lambda: consumer.end_offsets([(name, 2)])),
            outcome_of(lambda: consumer.end_offsets([("no-such-topic", 0)])),
            "no-such-topic" in cluster.topics,
        ]


@program
def growing(cluster: Cluster, name: str) -> Any:
    topic = cluster.create_topic(name, partitions=2)
    rejections = [outcome_of(lambda: topic.add_partitions(2)), outcome_of(lambda: topic.add_partitions(0))]
    with cluster.producer() as producer:
        before = producer.send(name, b"", key=b"alice").result().partition
        topic.add_partitions(5)
        after = producer.send(name, b"", key=b"alice").result().partition
        return rejections, before, after, len(topic), producer.send(name, b"", partition=4).result().offset


@program
def options_of_a_topic(cluster: Cluster, name: str) -> Any:
    topic = cluster.create_topic(
        name, config={"cleanup.policy": "compact", "retention_ms": 5_000_000, "min.insync.replicas": "1"}
    )
    before = topic.config_overrides
    topic.alter_config({"retention.ms": None, "max.message.bytes": 2000})
    wrong: list[dict[str, Any]] = [
        {"retention.msx": 5},
        {"retention.ms": "soon"},
        {"retention.ms": -2},
        {"cleanup.policy": "shred"},
        {"min.cleanable.dirty.ratio": 2},
        {"max.message.bytes": -1},
        {"min.insync.replicas": 0},
        {"message.timestamp.type": "Never"},
        {"compression.type": "rar"},
        {"min.compaction.lag.ms": 50, "max.compaction.lag.ms": 5},
    ]
    refused = [outcome_of(lambda options=options: topic.alter_config(options)) for options in wrong]
    # The default of retention.ms differs on purpose.
    known = ("cleanup.policy", "max.message.bytes", "delete.retention.ms", "retention.bytes")
    return before, topic.config_overrides, refused, {option: topic.config[option] for option in known}


@program
def defaults_of_a_topic(cluster: Cluster, name: str) -> Any:
    config = cluster.create_topic(name).config
    options = {option.dotted for option in streamlog.config.describe("topic")}  # type: ignore[attr-defined]
    return {option: config.get(option) for option in sorted(options - {"event.store", "index"})}


# -- producing ---------------------------------------------------------------------------------------------


@program
def placement_of_keys(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name, partitions=7)
    keys = [b"", b"a", b"alice", b"\x00\xff", *(b"key-%d" % number for number in range(50))]
    found = {}
    for partitioner in ("crc32", "murmur2", "round_robin", lambda topic, key, value, count: len(key) % count):
        with cluster.producer(partitioner=partitioner) as producer:
            sent = producer.send_many(name, [(key, b"") for key in keys]).result()
            found[str(partitioner)[:7]] = [metadata.partition for metadata in sent]
    return found


@program
def offsets_and_records(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name, partitions=2, config=FOR_EVER)
    with cluster.producer() as producer:
        sent = [
            producer.send(name, b"one", partition=0, timestamp=1_000),
            producer.send(name, None, key=b"k", partition=0, timestamp=3_000),
            producer.send(name, b"", key=b"", partition=0, timestamp=2_000),
            producer.send(
                name, b"v", partition=1, headers=[("a", b"1"), ("a", None), ("ü", b"")], timestamp=9
            ),
        ]
        where = [future.result() for future in sent]
    topic = cluster.topic(name)
    return (
        [(one.partition, one.offset, one.timestamp) for one in where],
        brief(all_of(cluster, name)),
        [record.timestamp for record in all_of(cluster, name)],
        brief(topic[0].read(1)),
        brief(topic[0].read(0, max_records=1)),
        [(one.log_start_offset, one.high_watermark, one.log_end_offset) for one in topic],
        outcome_of(lambda: topic[0].read(4)),
        outcome_of(lambda: topic[0].read(3)),
    )


@program
def times(cluster: Cluster, name: str) -> Any:
    """Look up offsets by timestamp."""
    cluster.create_topic(name, config=FOR_EVER)
    with cluster.producer() as producer:
        for timestamp in (10, 30, 20, 40):
            producer.send(name, b"", timestamp=timestamp)
    with cluster.consumer(**QUICK) as consumer:
        partition = TopicPartition(name, 0)
        consumer.assign([partition])
        found = [consumer.offsets_for_times({partition: time})[partition] for time in (15, 25, 41, 0, 40)]
        consumer.seek_to_timestamp(partition, 25)
        sought = consumer.position(partition)
        consumer.seek_to_timestamp(partition, 41)
        return (
            [one and (one.offset, one.timestamp) for one in found],
            sought,
            consumer.position(partition),
            outcome_of(lambda: consumer.offsets_for_times({partition: -3})),
        )


@program
def log_append_time(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name, config={"message.timestamp.type": "LogAppendTime"})
    with cluster.producer() as producer:
        metadata = producer.send(name, b"", timestamp=5).result()
    [record] = all_of(cluster, name)
    return metadata.timestamp > 1_000_000, record.timestamp == metadata.timestamp


@program
def records_that_are_refused(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name, config={"cleanup.policy": "compact", "max.message.bytes": 5_000})
    cluster.consumer_group(name, [name]).reset_offsets()  # creates __consumer_offsets if no group existed
    with cluster.producer() as producer:
        found = [
            outcome_of(lambda: producer.send(name, b"no key").result()),
            outcome_of(lambda: producer.send(name, b"x" * 6_000, key=b"k").result()),
            outcome_of(lambda: producer.send(name, b"x" * 2_000_000, key=b"k").result()),
            outcome_of(lambda: producer.send(name, "text")),
            outcome_of(lambda: producer.send(name, b"", headers=[("a", object())])),  # type: ignore[list-item]
            outcome_of(lambda: producer.send(name, b"", timestamp=-1)),
            outcome_of(lambda: producer.send_many(name, [(b"k", b"v"), 7])),
            outcome_of(lambda: producer.send("__consumer_offsets", b"", key=b"k").result()),
        ]
        producer.send(name, b"no key")
        found.append(outcome_of(producer.flush))
        producer.send(name, b"no key").exception()
        found.append(outcome_of(producer.flush))
        found.append(producer.send(name, b"with a key", key=b"k").result().offset)
    return found, outcome_of(lambda: producer.send(name, b""))


@program
def timestamps_out_of_bounds(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(
        name, config={"message.timestamp.before.max.ms": 60_000, "message.timestamp.after.max.ms": 60_000}
    )
    with cluster.producer() as producer:
        return [
            outcome_of(lambda: producer.send(name, b"", timestamp=BIG_TIME).result()),
            outcome_of(lambda: producer.send(name, b"", timestamp=5).result()),
            producer.send(name, b"").result().offset,
        ]


@program
def acks(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name)
    found = []
    for number in (0, 1, "all"):
        with cluster.producer(acks=number) as producer:
            found.append(producer.send(name, b"x").result().offset)
    return found, outcome_of(lambda: cluster.producer(acks=2)), len(all_of(cluster, name))


@program
def options_of_clients(cluster: Cluster, name: str) -> Any:
    return [
        outcome_of(lambda: cluster.producer(lingerr_ms=5)),
        outcome_of(lambda: cluster.producer(config={"linger.ms": "soon"})),
        outcome_of(lambda: cluster.producer(enable_idempotence=True, acks=1)),
        outcome_of(lambda: cluster.producer(max_in_flight_requests_per_connection=6)),
        outcome_of(lambda: cluster.consumer(config={"auto.offset.reset": "middle"})),
        outcome_of(lambda: cluster.consumer(enable_partition_eof=True)),
        outcome_of(lambda: cluster.consumer_group("", [name])),
        outcome_of(lambda: cluster.consumer_group(name, ["a b"])),
        cluster.producer(config={"linger.ms": "7"}, socket_timeout_ms=5_000).config.linger_ms,
    ]


@program
def serdes(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name)
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        producer.send(name, {"a": [1, None]}, key="k")
        producer.send(name, None, key="k")
        refused = outcome_of(lambda: producer.send(name, object(), key="k"))
    with cluster.producer() as producer:
        producer.send(name, b"{")
    with cluster.consumer(key_deserializer="str", value_deserializer="json") as consumer:
        consumer.assign([(name, 0)])
        first = consumer.poll(10)
        wrong = [outcome_of(lambda: consumer.poll(10)), outcome_of(lambda: consumer.poll(10))]
        return refused, brief(first), wrong, consumer.position((name, 0))


# -- consuming ---------------------------------------------------------------------------------------------


def fill(cluster: Cluster, name: str, count: int, partitions: int = 1, **options: Any) -> None:
    cluster.create_topic(name, partitions=partitions, **options)
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(name, b"%d" % number, partition=number % partitions)


@program
def seeking(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 10)
    at = TopicPartition(name, 0)
    with cluster.consumer(stop_at_end=True, auto_offset_reset="earliest", **QUICK) as consumer:
        consumer.assign([at])
        found: list[Any] = [consumer.position(at), consumer.committed(at), consumer.lag(at)]
        consumer.seek(at, 7)
        found += [consumer.position(at), brief(consumer.poll(10))]
        consumer.seek_to_beginning()
        found += [brief(consumer.poll(10, max_records=2)), consumer.position(at)]
        consumer.seek_to_end()
        found += [consumer.position(at), consumer.poll(0.2), consumer.at_end]
        consumer.seek(at, 99)
        found += [brief(consumer.poll(10, max_records=1))]
        found += [outcome_of(lambda: consumer.seek(at, -1)), outcome_of(lambda: consumer.seek((name, 1), 0))]
        found += [outcome_of(lambda: consumer.position((name, 1))), outcome_of(consumer.commit)]
        return [*found, outcome_of(lambda: consumer.subscribe([name]))]


@program
def resets(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 5)
    found = []
    for reset, wait in (("earliest", 10), ("latest", 0.1), ("none", 10), ("by_duration:PT1H", 10)):
        with cluster.consumer(auto_offset_reset=reset, **QUICK) as consumer:

            def look(consumer: streamlog.Consumer = consumer, wait: float = wait) -> Any:
                return outcome_of(lambda: len(consumer.poll(wait))), outcome_of(
                    lambda: consumer.position((name, 0))
                )

            consumer.assign([(name, 0)])
            found.append(look())
            consumer.seek((name, 0), 77)
            while (seen := look()) == (0, 77):
                pass  # no fetch has completed yet
            found.append(seen)
            consumer.seek((name, 0), 2)
            found.append((len(consumer.poll(10)), consumer.position((name, 0))))
    return found


@program
def pausing(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 10, partitions=2)
    with cluster.consumer(**QUICK) as consumer:
        consumer.assign([(name, 0), (name, 1)])
        consumer.pause((name, 0))
        first = sorted(brief(consumer.poll(10)))
        paused = consumer.paused()
        consumer.resume((name, 0))
        return first, sorted(paused), sorted(brief(consumer.poll(10))), consumer.poll(0.1)


@program
def the_end_is_that_of_the_beginning(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 3)
    with cluster.consumer(stop_at_end=True, **QUICK) as consumer, cluster.producer() as producer:
        consumer.assign([(name, 0)])
        read = []
        for record in consumer:
            producer.send(name, b"later").result()
            read.append(record.value)
        return read, consumer.position((name, 0)), consumer.end_offsets((name, 0))


@program
def deleting_records(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 10)
    partition = cluster.topic(name)[0]
    found = [
        partition.delete_records(4),
        partition.delete_records(2),
        outcome_of(lambda: partition.delete_records(11)),
        outcome_of(lambda: partition.delete_records(-2)),
        partition.log_start_offset,
        outcome_of(lambda: partition.read(2)),
        brief(partition.read())[:1],
        brief(all_of(cluster, name))[:1],
        partition.delete_records(-1),
        partition.read(),
    ]
    cluster.create_topic(f"{name}-c", config={"cleanup.policy": "compact"})
    return found, outcome_of(lambda: cluster.topic(f"{name}-c")[0].delete_records(0))


@program
def a_topic_deleted_under_a_consumer(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 1)
    with cluster.consumer(**QUICK) as consumer:
        consumer.assign([(name, 0)])
        found = [len(consumer.poll(10))]
        cluster.delete_topic(name)
        for _ in range(20):
            answer = outcome_of(lambda: consumer.poll(0.5))
            if answer:
                return found, answer
    return found


# -- groups ------------------------------------------------------------------------------------------------


@program
def offsets_of_a_group(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 10, partitions=2)
    group = cluster.consumer_group(name, [name], **QUICK)
    found: list[Any] = [group.lag(), group.offsets(), group.members(), group.state]
    with group.consumer(enable_auto_commit=False) as consumer:
        read = 0
        while read < 10:  # a poll may return only one partition
            read += len(consumer.poll(10))
        found += [group.offsets(), consumer.commit(), group.offsets(), group.lag(), group.state]
        found += [[member.assignment for member in group.members()]]
        found += [outcome_of(lambda: group.reset_offsets("earliest")), outcome_of(group.delete)]
        consumer.commit({TopicPartition(name, 1): 2})
        found += [group.offsets(), consumer.committed((name, 1))]
        found += [outcome_of(lambda: consumer.commit({TopicPartition("no-such-topic", 0): 2}))]
    found += [group.members(), group.state, group.lag()]
    found += [group.reset_offsets(to) for to in ("earliest", "latest", 3, "shift:-1", {(name, 0): 99})]  # type: ignore[dict-item]
    found += [outcome_of(lambda: group.reset_offsets("middle")), group.offsets(), name in cluster.groups]
    return [*found, outcome_of(group.delete), outcome_of(group.delete), name in cluster.groups]


@program
def the_record_in_hand_is_not_committed(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 10)
    group = cluster.consumer_group(name, [name], **QUICK)
    found: list[Any] = []
    with group.consumer() as consumer:
        for record in consumer:
            if record.offset == 3:
                break
    found.append(group.offsets())
    with pytest.raises(KeyError), group.consumer() as consumer:
        for _ in consumer:
            raise KeyError
    found.append(group.offsets())
    with group.consumer(stop_at_end=True) as consumer:
        found.append([record.offset for record in consumer])
    return found, group.offsets()


@program
def handlers(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 20, partitions=2)
    group = cluster.consumer_group(name, [name], **QUICK)

    def handler(record: Record) -> None:
        if record.value == b"12":
            raise KeyError(record.value)

    with pytest.raises(KeyError):
        group.run(handler, stop_at_end=True)
    stopped = group.offsets()[TopicPartition(name, 0)]
    group.run(handler, stop_at_end=True, on_error="skip", workers=2)
    return stopped, group.offsets(), group.lag()


@program
def two_members(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 4, partitions=4)
    group = cluster.consumer_group(name, [name], **QUICK)
    assigned_counts: list[Any] = []
    with group.consumer(on_assigned=lambda tps: assigned_counts.append(len(tps))) as one:
        one.poll(10)
        with group.consumer() as two:
            for _ in range(200):
                one.poll(0.02)
                two.poll(0.02)
                if len(one.assignment) == len(two.assignment) == 2:
                    break
            shared = sorted(one.assignment), sorted(two.assignment)
            members = len(group.members())
        for _ in range(200):
            one.poll(0.02)
            if len(one.assignment) == 4:
                break
        return sorted(shared), members, len(one.assignment), assigned_counts


# -- transactions ------------------------------------------------------------------------------------------


@program
def transactions(cluster: Cluster, name: str) -> Any:
    """Return what consumers see of committed, aborted and open transactions."""
    cluster.create_topic(name)
    with cluster.producer(transactional_id=name) as producer:
        with producer.transaction():
            producer.send(name, b"committed")
        with pytest.raises(KeyError), producer.transaction():
            producer.send(name, b"aborted").result()
            raise KeyError
        found: list[Any] = [outcome_of(lambda: producer.send(name, b""))]
        with producer.transaction():
            producer.send(name, b"open").result()
            found += [outcome_of(lambda: producer.transaction().__enter__())]
            for isolation in ("read_committed", "read_uncommitted"):
                values = [record.value for record in all_of(cluster, name, isolation_level=isolation)]
                with cluster.consumer(isolation_level=isolation, **QUICK) as consumer:
                    found.append((values, consumer.end_offsets((name, 0))))
        values = [(one.offset, one.value) for one in all_of(cluster, name, isolation_level="read_committed")]
        return [*found, values, cluster.topic(name)[0].high_watermark]


@program
def fencing(cluster: Cluster, name: str) -> Any:
    cluster.create_topic(name)
    with cluster.producer(transactional_id=name) as old:
        with old.transaction():
            old.send(name, b"old")
        with cluster.producer(transactional_id=name) as new, new.transaction():
            new.send(name, b"new")

        def again() -> None:
            with old.transaction():
                old.send(name, b"too late")

        found = [outcome_of(again), outcome_of(again)]
    return found, [one.value for one in all_of(cluster, name, isolation_level="read_committed")]


@program
def read_process_write(cluster: Cluster, name: str) -> Any:
    fill(cluster, name, 10)
    cluster.create_topic(f"{name}-out")
    group = cluster.consumer_group(name, [name], **QUICK)
    found: list[Any] = []
    with (
        cluster.producer(transactional_id=name) as producer,
        group.consumer(enable_auto_commit=False) as consumer,
    ):
        with producer.transaction(consumer):
            for record in consumer.poll(10, max_records=4):
                producer.send(f"{name}-out", record.value)
        found.append(group.offsets())
        with pytest.raises(KeyError), producer.transaction(consumer):
            found.append([record.offset for record in consumer.poll(10, max_records=4)])
            raise KeyError
        found.append([record.offset for record in consumer.poll(10, max_records=1)])
    cluster.process(group, lambda record: record.value, to=f"{name}-out", stop_at_end=True)
    done = [one.value for one in all_of(cluster, f"{name}-out", isolation_level="read_committed")]
    return found, group.lag(), done


# -- the comparison ------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def embedded() -> Iterator[Cluster]:
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.mark.parametrize("tested", PROGRAMS)
def test_streamlog_and_kafka_give_the_same_results(
    tested: str, embedded: Cluster, connected: Cluster, name: str
) -> None:
    here = PROGRAMS[tested](embedded, name)
    there = PROGRAMS[tested](connected, name)
    assert here == there


def test_comparison_detects_a_difference(embedded: Cluster, name: str) -> None:
    with pytest.raises(AssertionError):
        assert outcome_of(lambda: embedded.topic(name)) == outcome_of(
            lambda: len(embedded.create_topic(name))
        )
    assert re.fullmatch(r"[\w-]+", name)
