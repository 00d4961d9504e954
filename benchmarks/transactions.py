"""The cost of exactly-once processing: transactions, idempotence, offset commits and rebalances.

Estimate for one broker: a transaction of 100 records takes two storage commits, one for the records and one
to end it, whereas a plain write takes one. Ending it writes a transaction record and a marker in each
partition that it touched.
"""

import time
from functools import partial
from typing import Any

lazy import lmdb

from benchmarks import common, stores
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.payload import chunks, pairs

BATCH_RECORDS = 100
GROUP = "bench-group"


def lists_of_100(cell: Cell, is_transactional: bool, brokers: int = 1) -> Metrics:
    """Write lists of 100 records, with or without transactions, waiting for each before sending the next."""
    items = pairs(cell.scaled(200_000 if brokers == 1 else 50_000), 100)
    lists = list(chunks(items, BATCH_RECORDS))
    options: dict[str, Any] = {"transactional_id": "bench"} if is_transactional else {}
    with common.open_cluster(cell, brokers=brokers) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1, replication_factor=brokers)
        with cluster.producer(**options) as producer:
            for records in lists[
                :20
            ]:  # Warm up: the first use creates the transaction log and imports modules.
                _write(producer, records, is_transactional)
            started = time.perf_counter()
            for records in lists:
                _write(producer, records, is_transactional)
            return {"records_per_s": len(items) / (time.perf_counter() - started)}


def _write(producer: Any, items: list[Any], is_transactional: bool) -> None:
    if is_transactional:
        with producer.transaction():
            producer.send_many(common.TOPIC, items)
    else:
        producer.send_many(common.TOPIC, items).result()


def idempotent(cell: Cell, is_idempotent: bool) -> Metrics:
    """Send lists of 1,000 records to three replicas with acks=all, and wait for all acknowledgements."""
    items = pairs(cell.scaled(500_000), 100)
    with common.open_cluster(cell, brokers=3) as cluster:
        cluster.create_topic(common.TOPIC, partitions=4, replication_factor=3)
        with cluster.producer(acks="all", enable_idempotence=is_idempotent) as producer:
            started = time.perf_counter()
            for chunk in chunks(items, common.CALL_RECORDS):
                producer.send_many(common.TOPIC, chunk)
            producer.flush()
            return {"records_per_s": len(items) / (time.perf_counter() - started)}


def commits(cell: Cell) -> Metrics:
    """Repeatedly commit one partition's offset from a group member, waiting for each commit."""
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:
            producer.send(common.TOPIC, b"x").result()
        group = cluster.consumer_group(GROUP, [common.TOPIC], enable_auto_commit=False)
        with group.consumer() as consumer:
            while not consumer.poll(1):
                pass
            partition = common.topic_partition()
            count = cell.scaled(30_000, 5_000)
            for offset in range(1_000):
                consumer.commit({partition: offset})
            started = time.perf_counter()
            for offset in range(count):
                consumer.commit({partition: offset})
            return {"commits_per_s": count / (time.perf_counter() - started)}


def raw_lmdb_commits(cell: Cell) -> Metrics:
    """Put and commit 120 bytes, the size of an offset commit, in raw LMDB. This is the upper bound."""
    count = cell.scaled(30_000, 5_000)
    environment = lmdb.open(str(cell.directory / "floor"), map_size=1 << 28, **stores.LMDB_FLAGS[cell.sync])
    value = b"v" * 120
    started = time.perf_counter()
    for offset in range(count):
        with environment.begin(write=True) as transaction:
            transaction.put(offset.to_bytes(8, "big"), value)
    rate = count / (time.perf_counter() - started)
    environment.close()
    return {"commits_per_s": rate}


MEMBERS, GROUP_PARTITIONS = 100, 1_000


def rebalances(cell: Cell) -> Metrics:
    """Time the rebalances when 100 members join to share 1,000 partitions, one leaves, and one joins.

    One thread polls all members in rotation.
    """
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=GROUP_PARTITIONS)
        group = cluster.consumer_group(
            GROUP, [common.TOPIC], partition_assignment_strategy="cooperative-sticky"
        )
        members = [group.consumer() for _ in range(MEMBERS)]
        joined_s = _wait_for_rebalance(members)
        owned = {member: set(member.assignment) for member in members}
        members.pop().close()
        left_s = _wait_for_rebalance(members)
        moved = sum(len(owned[member] - set(member.assignment)) for member in members)
        members.append(group.consumer())
        rejoined_s = _wait_for_rebalance(members)
        for member in members:
            member.close()
    return {
        "join_ms": joined_s * 1e3,
        "leave_ms": left_s * 1e3,
        "moved": moved,
        "come_back_ms": rejoined_s * 1e3,
    }


def _wait_for_rebalance(members: list[Any]) -> float:
    """Poll until every partition has an owner and the rebalance is complete. Return the seconds taken."""
    started = time.perf_counter()
    while True:
        for member in members:
            member.poll(0)
        owned = [partition for member in members for partition in member.assignment]
        if len(owned) == len(set(owned)) == GROUP_PARTITIONS and all(
            member._engine.membership.is_settled for member in members
        ):
            return time.perf_counter() - started


def processing(cell: Cell, exactly_once: bool) -> Metrics:
    """Copy 100,000 records with `cluster.process`, using one worker and 500 records per poll."""
    items = pairs(cell.scaled(100_000), 100)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        cluster.create_topic("copies", partitions=1)
        common.fill(cluster, items)
        group = cluster.consumer_group(GROUP, [common.TOPIC])
        started = time.perf_counter()
        cluster.process(
            group,
            lambda record: record.value,
            "copies",
            exactly_once=exactly_once,
            stop_at_end=True,
            max_poll_records=500,
        )
        return {"records_per_s": len(items) / (time.perf_counter() - started)}


BENCHES = [
    Bench(
        "transactions of 100",
        "transactions",
        [
            Contestant("streamlog, transactions", partial(lists_of_100, is_transactional=True)),
            Contestant("streamlog, no transactions", partial(lists_of_100, is_transactional=False)),
        ],
        [Goal("records_per_s", "streamlog, transactions", of="streamlog, no transactions", at_least=0.5)],
        note="Lists of 100 records, one partition, one broker. Each list is acknowledged or committed before the next.",
    ),
    Bench(
        "transactions of 100, three brokers",
        "transactions",
        [
            Contestant("streamlog, transactions", partial(lists_of_100, is_transactional=True, brokers=3)),
            Contestant(
                "streamlog, no transactions", partial(lists_of_100, is_transactional=False, brokers=3)
            ),
        ],
        note="With three replicas, the commit decision, its marker and its completion are replicated one after another.",
    ),
    Bench(
        "idempotence",
        "transactions",
        [
            Contestant("streamlog, idempotent", partial(idempotent, is_idempotent=True)),
            Contestant("streamlog, not idempotent", partial(idempotent, is_idempotent=False)),
        ],
        [Goal("records_per_s", "streamlog, idempotent", of="streamlog, not idempotent", at_least=0.9)],
        note="send_many of 1,000, three replicas, acks=all.",
    ),
    Bench(
        "commits of offsets",
        "transactions",
        [Contestant("streamlog", commits), Contestant("raw LMDB", raw_lmdb_commits, stores.LMDB)],
        [Goal("commits_per_s", "streamlog", at_least=10_000)],
        note="Synchronous commits of one partition from one thread.",
    ),
    Bench(
        "process",
        "transactions",
        [
            Contestant("streamlog, exactly once", partial(processing, exactly_once=True)),
            Contestant("streamlog, at least once", partial(processing, exactly_once=False)),
        ],
        [Goal("records_per_s", "streamlog, exactly once", of="streamlog, at least once", at_least=0.4)],
        note="One worker, one partition, 500 records per poll (Kafka's default).",
    ),
    Bench(
        "rebalances of 100 members",
        "groups",
        [Contestant("streamlog", rebalances)],
        [
            Goal("join_ms", "streamlog", at_most=1_000),
            Goal("leave_ms", "streamlog", at_most=1_000),
            Goal("moved", "streamlog", at_most=0),
        ],
        note="1,000 partitions, cooperative-sticky, in one process. `moved` counts the partitions that the remaining "
        "members lost when one member left.",
    ),
]
