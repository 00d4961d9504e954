"""Tests for how a run ends: at the end of its input, when it is fenced, and on a fatal error."""

from concurrent import futures
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
from streamlog.client.services.internals import processing_producer
from streamlog.errors import ProducerFencedError, StreamProcessingError
from streamlog.streams import Streams
from tests.support.waiting import until


def doubling(cluster, **options):
    app = Streams(cluster, "app", **options)
    app.stream("in", value="json").map(lambda value: value * 2).to("out")
    return app


def written(cluster):
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign([("out", 0)])
        return [int(record.value) for record in reader]


def test_fenced_application_raises():
    with streamlog.open(":memory:") as cluster, cluster.producer() as producer:
        cluster.create_topic("in")
        cluster.create_topic("out")
        with pytest.raises(ProducerFencedError), doubling(cluster) as app:
            producer.send("in", b"1").result()
            until(lambda: written(cluster) == [2])
            processing_producer(cluster, transactional_id="app-0").close()
            producer.send("in", b"2").result()
            until(lambda: app.program.run.failure is not None)
        doubling(cluster).run(stop_at_end=True)
        assert written(cluster) == [2, 4]


def test_fatal_error_ends_the_run_without_committing_its_batch():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        cluster.producer().send("in", b"1").result()
        cluster.producer().send("in", b"{").result()
        with pytest.raises(StreamProcessingError, match="record 1 of in-0"):
            doubling(cluster).run(stop_at_end=True)
        assert written(cluster) == []
        doubling(cluster, on_error="skip").run(stop_at_end=True)
        assert written(cluster) == [2]


def test_stop_at_end_waits_for_all_processes():
    """If another member leaves, this one takes over the records that it had not read."""
    with streamlog.open(":memory:") as cluster, ThreadPoolExecutor() as pool:
        cluster.create_topic("in", partitions=2)
        cluster.create_topic("out")
        with cluster.producer() as producer:
            for partition in (0, 1):
                producer.send("in", b"%d" % (1 + partition), partition=partition)
        group = cluster.consumer_group("app", ["in"])
        with group.consumer(enable_auto_commit=False, partition_assignment_strategy="range") as other:
            until(lambda: other.poll(0.01) is not None and len(other.assignment) == 2)
            running = pool.submit(doubling(cluster).run, stop_at_end=True)
            until(lambda: other.poll(0.01) is not None and len(written(cluster)) == 1)
            (other_partition,) = other.assignment
            until(lambda: other.poll(0.01) is not None and len(group.offsets()) == 1)
            with pytest.raises(futures.TimeoutError):
                running.result(0.3)
        running.result(60)
        assert sorted(written(cluster)) == [2, 4]
        assert other_partition in group.offsets()
