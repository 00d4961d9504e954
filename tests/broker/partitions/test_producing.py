"""Produce requests: topic rules, responses, and no loss or duplication under interrupts."""

import builtins
import gc
import weakref
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.broker.partitions import drafts
from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests import api
from streamlog.broker.turns.turn import Pending
from streamlog.cluster.cluster import BrokerCluster
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.errors import (
    InvalidRecordError,
    InvalidTimestampError,
    InvalidTopicError,
    RecordTooLargeError,
    StoreFullError,
    UnknownTopicOrPartitionError,
)
from streamlog.runtime import ThreadedRuntime
from streamlog.testing import Simulation
from tests.broker.builders import batch_of, in_thread, opened, produce, values_of
from tests.broker.interrupting import KINDS, count_places, interrupted_at, places

SEED = 20_263
LOG_APPEND_TIME = "the reply tells the broker's time"


@pytest.mark.parametrize(
    ("config", "sent", "error"),
    [
        ({"cleanup.policy": "compact"}, batch_of(b"x"), InvalidRecordError),
        ({"max.message.bytes": "100"}, batch_of(b"x" * 100), RecordTooLargeError),
        ({}, batch_of(b"x", timestamp=1 << 60), InvalidTimestampError),
        ({"message.timestamp.before.max.ms": "1000"}, batch_of(b"x", timestamp=1), InvalidTimestampError),
        ({"message.timestamp.type": "LogAppendTime"}, batch_of(b"x"), LOG_APPEND_TIME),
        ({"compression.type": "zstd"}, batch_of(b"x"), None),
        ({"flush.messages": "1"}, batch_of(b"x"), None),
        ({}, batch_of(b"x").with_log_append_time(1), LOG_APPEND_TIME),
    ],
)
def test_topic_config_is_enforced_on_produce(
    tmp_path: Path, config: dict[str, str], sent: Any, error: Any
) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, config)
        cluster.partition("t", 0)
        [produced] = cluster.broker.call(api.Produce([("t", 0, sent)]))
        if error is LOG_APPEND_TIME:
            assert produced.log_append_time > 0
        elif error is None:
            assert produced.error is None and produced.base_offset == 0
        else:
            assert isinstance(produced.error, error)
    finally:
        cluster.close()


def test_each_entry_gets_its_own_result(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, {})
        call = cluster.broker.call
        [unknown] = call(api.Produce([("nowhere", 0, batch_of(b"x"))]))
        assert isinstance(unknown.error, UnknownTopicOrPartitionError)
        assert produce(cluster, "t", 0, b"first: the log is loaded").base_offset == 0
        two = call(api.Produce([("t", 0, batch_of(b"x")), ("t", 0, batch_of(b"y"))]))
        assert [produced.base_offset for produced in two] == [1, 2]
        call(api.Produce([]))
        cluster.delete_topic("t")
        cluster.create_topic("t", 1, 1, {})
        assert produce(cluster, "t", 0, b"of the new topic").base_offset == 0
    finally:
        cluster.close()


def test_produce_to_an_internal_topic_is_rejected(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.ensure_offsets_topic()
        cluster.partition(CONSUMER_OFFSETS_TOPIC, 0)
        [produced] = cluster.broker.call(api.Produce([(CONSUMER_OFFSETS_TOPIC, 0, batch_of(b"x"))]))
        assert isinstance(produced.error, InvalidTopicError)
    finally:
        cluster.close()


def test_acks_0_returns_no_offset(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, {})
        cluster.partition("t", 0)
        [produced] = cluster.broker.call(api.Produce([("t", 0, batch_of(b"x"))], acks=0))
        assert (produced.base_offset, produced.error) == (-1, None)
        assert values_of(cluster, "t", 0) == [(0, b"x")]
    finally:
        cluster.close()


def test_config_changes_apply_to_the_next_produce_request(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, {})
        cluster.partition("t", 0)
        produce(cluster, "t", 0, b"usual")
        cluster.alter_topic("t", {"max.message.bytes": "100"})
        with pytest.raises(RecordTooLargeError):
            produce(cluster, "t", 0, bytes(100))
        cluster.alter_topic("t", {"cleanup.policy": "compact"})
        with pytest.raises(InvalidRecordError):
            produce(cluster, "t", 0, b"no key")
    finally:
        cluster.close()


def test_produce_to_a_full_store_raises_and_stores_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, {})
        cluster.partition("t", 0)
        append = drafts.log.append

        def full(*given: Any) -> None:
            append(*given)
            raise StoreFullError("full")

        monkeypatch.setattr(drafts.log, "append", full)
        with pytest.raises(StoreFullError):
            produce(cluster, "t", 0, b"no room")
        assert cluster.metrics.snapshot()[FULL]["Count"] == 1
        monkeypatch.undo()
        assert produce(cluster, "t", 0, b"room").base_offset == 0
        assert values_of(cluster, "t", 0) == [(0, b"room")]
    finally:
        cluster.close()


def test_failed_apply_is_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, {})
        cluster.partition("t", 0)
        publish, failures = Partition.publish, [MemoryError(), MemoryError()]

        def flaky(partition: Partition, state: Any) -> None:
            if failures:
                raise failures.pop()
            publish(partition, state)

        monkeypatch.setattr(Partition, "publish", flaky)
        assert produce(cluster, "t", 0, b"x").base_offset == 0
        assert not failures
        assert values_of(cluster, "t", 0) == [(0, b"x")]
        assert cluster.metrics.snapshot()[MESSAGES_IN]["Count"] == 1
    finally:
        cluster.close()


FULL = "kafka.network:type=RequestMetrics,name=ErrorsPerSec,request=Produce,error=STORE_FULL"
MESSAGES_IN = "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=t"


def test_a_callback_added_to_the_request_is_run(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, {})
        cluster.partition("t", 0)
        told: list[Pending] = []
        pending = cluster.broker.post(api.Produce([("t", 0, batch_of(b"x"))]), on_done=told.append)
        assert told == [pending] and pending.reply[0].base_offset == 0
    finally:
        cluster.close()


def sweep(cluster: BrokerCluster, count: int, kind: type[BaseException]) -> None:
    total = count_places(lambda: produce(cluster, "t", 0, b"measured"))
    print(f"seed {SEED}, {total} places")
    for place in places(total, count, SEED):
        before = [value for _, value in values_of(cluster, "t", 0)]
        token, after = b"struck %d" % place, b"after %d" % place
        where = interrupted_at(place, lambda token=token: produce(cluster, "t", 0, token), kind, True)
        if where is not None:
            assert cluster.broker.unfinished is None or not cluster.broker.unfinished.committed, where
        produced = in_thread(lambda after=after: produce(cluster, "t", 0, after)).result()
        values = [value for _, value in values_of(cluster, "t", 0)]
        assert values in ([*before, token, after], [*before, after]), where
        assert produced.base_offset == len(values) - 1, where
        assert cluster.metrics.snapshot()[MESSAGES_IN]["Count"] <= len(values), where


def swept(tmp_path: Path, count: int, kind: type[BaseException]) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 1, 1, {})
        produce(cluster, "t", 0, b"warm")
        sweep(cluster, count, kind)
    finally:
        cluster.close()


@pytest.mark.parametrize("kind", KINDS)
def test_interrupt_neither_loses_nor_duplicates_records(tmp_path: Path, kind: type[BaseException]) -> None:
    swept(tmp_path, 60, kind)


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_interrupt_neither_loses_nor_duplicates_records_long(
    tmp_path: Path, kind: type[BaseException]
) -> None:
    swept(tmp_path, 10_000, kind)


def test_unreferenced_produce_error_is_freed(tmp_path: Path) -> None:
    cluster = opened(tmp_path, ThreadedRuntime())
    try:
        [refused] = cluster.broker.call(api.Produce([("nowhere", 0, batch_of(b"x"))]))
        error = weakref.ref(refused.error)
        assert isinstance(error(), UnknownTopicOrPartitionError)
        del refused
        gc.collect()
        assert error() is None
    finally:
        cluster.close()


@pytest.mark.parametrize("brokers", [1, 3])
def test_producing_a_record_executes_no_import(monkeypatch: pytest.MonkeyPatch, brokers: int) -> None:
    """Even a cached `import` takes as long as appending the record."""
    with streamlog.open(":memory:", brokers=brokers, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=brokers)
        with cluster.producer(enable_idempotence=True) as producer:
            producer.send("t", b"x").result()
            imported: list[str] = []
            load = builtins.__import__

            def note(name: str, *rest: Any, **options: Any) -> Any:
                imported.append(name)
                return load(name, *rest, **options)

            monkeypatch.setattr(builtins, "__import__", note)
            producer.send("t", b"x").result()
            monkeypatch.undo()
            assert imported == []
