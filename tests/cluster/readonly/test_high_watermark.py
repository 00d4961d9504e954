"""After the owner is killed, read-only access sees all acknowledged records and no unreplicated ones."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.cluster.readonly.high_watermark import replicated_end
from streamlog.cluster.readonly.stores import Stores
from streamlog.core.cluster.cluster_image import PartitionImage
from streamlog.core.replica.replica import ReplicaState
from streamlog.storage import log
from streamlog.storage.env import Environment
from tests.broker.builders import batch_of

KILLED = """
import os, sys, streamlog
from streamlog.backends.local.admin import brokers_of
with streamlog.open(sys.argv[1], brokers=3, sync="normal") as cluster:
    cluster.create_topic("x", partitions=2, replication_factor=3)
    with cluster.producer(transactional_id="t") as producer:
        for number in range(5):
            with producer.transaction():
                for partition in range(2):
                    producer.send("x", b"%d" % number, partition=partition)
    os.kill(os.getpid(), 9)
"""
LOG_ID = 7


def test_reader_sees_the_transactions_that_a_killed_owner_committed(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", KILLED, str(tmp_path / "c")], timeout=60, check=False)
    with streamlog.open(tmp_path / "c", mode="r") as cluster:
        with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign([("x", 0), ("x", 1)])
            assert sorted(record.value for record in reader) == sorted(
                2 * [b"%d" % number for number in range(5)]
            )
        assert [partition.high_watermark for partition in cluster.topic("x")] == [10, 10]


KILLED_LATER = """
import os, sys, streamlog
cluster = streamlog.open(sys.argv[1], brokers=3)
cluster.create_topic("x", replication_factor=3)
producer = cluster.producer()
print("up", flush=True)
sys.stdin.readline()
for number in range(30):
    producer.send_many("x", [(None, b"%d" % number)] * 20).result()
os.kill(os.getpid(), 9)
"""


def test_reader_gets_all_acknowledged_records_if_the_owner_is_killed_while_it_reads(tmp_path: Path) -> None:
    """After the kill, no further commit wakes the reader."""
    command = [sys.executable, "-c", KILLED_LATER, str(tmp_path / "c")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdin and owner.stdout and owner.stdout.readline()
        with streamlog.open(tmp_path / "c", mode="r") as cluster, cluster.consumer() as reader:
            reader.assign(("x", 0))
            owner.stdin.write(b"\n")
            owner.stdin.flush()
            read = 0
            while read < 600 and (records := reader.poll(5)):
                read += len(records)
            assert read == 600


KILLED_UNDER_MIN_ISR = """
import os, sys, streamlog
from streamlog.backends.local.admin import brokers_of
with streamlog.open(sys.argv[1], brokers=3, sync="normal") as cluster:
    cluster.create_topic("x", replication_factor=3)
    cluster.alter_config({"min.insync.replicas": 3})
    with cluster.producer() as producer:
        producer.send("x", b"on all").result()
    cluster.brokers[(cluster.topic("x")[0].leader + 1) % 3].stop()
    with cluster.producer(acks=1) as producer:
        producer.send("x", b"on two").result()
    while any(broker.partition("x", 0).state.log_end_offset < 2 for broker in brokers_of(cluster).brokers):
        pass
    print(cluster.topic("x")[0].high_watermark, flush=True)
    os.kill(os.getpid(), 9)
"""


def test_dynamic_min_insync_replicas_applies_to_a_read_only_opening(tmp_path: Path) -> None:
    command = [sys.executable, "-c", KILLED_UNDER_MIN_ISR, str(tmp_path / "c")]
    done = subprocess.run(command, timeout=60, check=False, capture_output=True, text=True)
    assert done.stdout == "1\n", done.stderr
    with streamlog.open(tmp_path / "c", mode="r") as cluster:
        assert cluster.topic("x")[0].high_watermark == 1


@pytest.fixture
def stores(tmp_path: Path) -> Iterator[dict[int, Environment]]:
    opened = {number: Environment.open(tmp_path / str(number), sync="off") for number in range(3)}
    yield opened
    for environment in opened.values():
        environment.close()


def fill(environment: Environment, *batches: tuple[bytes, int]) -> None:
    """Write one single-record batch for each (value, leader epoch) pair."""
    transaction = environment.write()
    for offset, (value, epoch) in enumerate(batches):
        log.append(transaction, LOG_ID, batch_of(value, timestamp=1), offset, epoch, 0)
    transaction.commit()


def told(
    stores: Any, end: int, mark: int, isr: tuple[int, ...] = (0, 1, 2), min_insync_replicas: int = 1
) -> int:
    image = PartitionImage(LOG_ID, (0, 1, 2), isr, 0, 3, 0)
    state = ReplicaState(0, mark, end, 3, 0, 0, 0)
    with stores[0].snapshot() as snapshot:
        every = Stores(stores[0], stores, None)
        return replicated_end(every, snapshot, image, 0, state, min_insync_replicas)


ABC = [(b"a", 1), (b"b", 1), (b"c", 2)]


def test_records_on_all_in_sync_replicas_count_as_replicated(stores: dict[int, Environment]) -> None:
    fill(stores[0], *ABC)
    fill(stores[1], *ABC)
    fill(stores[2], *ABC[:2])
    assert told(stores, 3, 1) == 2
    assert told(stores, 3, 1, isr=(0, 1)) == 3
    assert told(stores, 3, 1, isr=(0,)) == 3
    assert told(stores, 3, 1, min_insync_replicas=5) == 2, "more than there are replicas is all of them"


def test_high_watermark_needs_the_minimum_of_copies_and_a_leader_in_the_isr(
    stores: dict[int, Environment],
) -> None:
    for broker_id, environment in stores.items():
        fill(environment, *ABC[: 2 if broker_id == 2 else 3])
    assert told(stores, 3, 1, isr=(0, 1), min_insync_replicas=3) == 2
    assert told(stores, 3, 1, isr=(1, 2)) == 1, "who leads without being in sync may be cut"


def test_diverged_tail_does_not_count_as_replicated(stores: dict[int, Environment]) -> None:
    fill(stores[0], *ABC)
    fill(stores[1], (b"a", 1), (b"b", 1), (b"c", 1))  # the same bytes, from an earlier epoch
    fill(stores[2], (b"a", 1), (b"other", 1), (b"c", 2))
    assert told(stores, 3, 0, isr=(0, 1)) == 2
    assert told(stores, 3, 0) == 1
    assert told(stores, 3, 2) == 2, "a mark never goes back"
