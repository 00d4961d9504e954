"""A reader that sees a transaction's offsets also finds its records below the high watermark."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest

import streamlog
from streamlog.broker.broker import Broker
from tests.support.backend_kinds import KINDS
from tests.support.sharing import open_guest

STALL_SECONDS = 0.3
"""How long a turn stops for a reader. A reader that waits for the turn uses all of this time."""


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param


@pytest.fixture
def owner(kind, tmp_path):
    with streamlog.open(tmp_path / "data", shared=kind == "guest", sync="off") as cluster:
        source = cluster.declare_topic("in", key=str, value=int, partitions=2)
        cluster.declare_topic("out", key=str, value=int, partitions=2)
        for number in range(8):
            source.write(number, key=str(number))
        yield cluster


@pytest.fixture
def reader(kind, owner):
    with ExitStack() as stack:
        if kind == "owner":
            yield owner
        elif kind == "guest":
            yield stack.enter_context(open_guest(owner.path))
        else:
            pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
            listener = stack.enter_context(owner.listen())
            yield stack.enter_context(streamlog.connect(f"kafka://{listener.bootstrap_servers}"))


def copy_in_one_transaction(cluster, monkeypatch, before_publishing):
    """Copy all records, and call a function after the commit has applied its offsets."""
    apply = Broker._apply

    def apply_late(broker, turn):
        if {"out", "__consumer_offsets"} <= {partition.topic for partition in turn.partition_drafts}:
            before_publishing()
        apply(broker, turn)

    monkeypatch.setattr(Broker, "_apply", apply_late)
    group = cluster.consumer_group("copy", ["in"], enable_auto_commit=False)
    with (
        group.consumer(stop_at_end=True) as consumer,
        cluster.producer(transactional_id="copy", linger_ms=10_000) as producer,
        producer.transaction(consumer),
    ):
        for record in consumer:
            producer.send("out", record.value, partition=record.partition)


def committed_count(cluster):
    return sum(cluster.consumer_group("copy").offsets().values())


def test_offsets_are_not_visible_before_their_records(owner, reader, monkeypatch):
    def progress():
        committed = committed_count(reader)
        return committed, sum(partition.high_watermark for partition in reader.topic("out"))

    def read_in_another_thread():
        readings.append(pool.submit(progress))
        wait(readings, STALL_SECONDS)

    readings = []
    assert progress() == (0, 0)
    with ThreadPoolExecutor(1) as pool:
        copy_in_one_transaction(owner, monkeypatch, read_in_another_thread)
    assert [reading.result() for reading in readings] == [(8, 10)]  # Each partition also has a marker.


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_signal_handler_that_reads_offsets_does_not_wait_for_its_own_turn(owner, monkeypatch):
    counts = []
    copy_in_one_transaction(owner, monkeypatch, lambda: counts.append(committed_count(owner)))
    assert counts == [8]
