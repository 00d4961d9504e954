"""The warning about a group that receives aborted records without having chosen an isolation level."""

from contextlib import suppress

import pytest

from tests.client.groups.runners import opened, run, warnings
from tests.support.backend_kinds import cluster_of_kind


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


def write(cluster, *, aborts, meanwhile=lambda: None):
    with cluster.producer(transactional_id="web") as producer, suppress(KeyError), producer.transaction():
        producer.send("orders", b"order", partition=1).result()
        meanwhile()
        if aborts:
            raise KeyError


def poll_loop(cluster, group):
    with group.consumer(stop_at_end=True, enable_auto_commit=False) as consumer:
        list(consumer)


READERS = {
    "run": lambda cluster, group: group.run(id, stop_at_end=True),
    "run_batches": lambda cluster, group: group.run_batches(id, stop_at_end=True),
    "process": lambda cluster, group: cluster.process(
        group, lambda record: None, "out", exactly_once=False, stop_at_end=True
    ),
    "poll loop": poll_loop,
}


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("level", [None, "read_committed", "read_uncommitted"])
def test_only_a_group_without_a_level_is_warned(cluster, reader, level, caplog):
    options = {"isolation_level": level} if level else {}
    for aborts in (False, True):
        assert warnings(caplog) == []
        write(cluster, aborts=aborts)
        READERS[reader](cluster, cluster.consumer_group("g", ["orders"], **options))
    assert len(warnings(caplog)) == (level is None)
    assert ("from offset 2 of orders-1" in caplog.text) == (level is None)


@pytest.mark.parametrize(("way", "count"), [("aio run", 1), ("process", 0), ("sink", 0), ("streams", 0)])
def test_other_runners(cluster, way, count, caplog):
    write(cluster, aborts=True)
    run(way, cluster, lambda record: None)
    assert caplog.text.count("[aborted-records-read]") == count


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_transaction_that_aborts_after_its_record_was_committed(kind, tmp_path, caplog):
    with cluster_of_kind(kind, tmp_path / "c") as cluster:
        cluster.create_topic("orders", partitions=2)
        with cluster.consumer_group("g", ["orders"]).consumer() as consumer:
            write(cluster, aborts=True, meanwhile=lambda: (consumer.poll(30), consumer.commit()))
            assert warnings(caplog) == []
            write(cluster, aborts=False)
            assert consumer.poll(30)
            consumer.commit()
            assert "[aborted-records-read]" in caplog.text


def test_aborted_records_that_were_skipped_are_not_reported(cluster, caplog):
    write(cluster, aborts=True)
    write(cluster, aborts=False)
    with cluster.consumer(group_id="g", stop_at_end=True) as consumer:
        consumer.assign([("orders", 1)])
        consumer.seek(("orders", 1), 0)
        consumer.seek(("orders", 1), 1)
        assert [record.offset for record in consumer] == [2]
    assert warnings(caplog) == []
