"""Tests for the metrics of streams applications, using known input."""

from unittest import mock

import pytest

import streamlog
from streamlog.errors import ResourceNotFoundError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.streams import Streams
from tests.support.waiting import until

THREAD = "kafka.streams:type=stream-thread-metrics"
TASK = "kafka.streams:type=stream-task-metrics"


def test_metrics_are_reported_while_an_application_runs(cluster):
    cluster.create_topic("in")
    with cluster.producer() as producer:
        for key, value, timestamp in (
            (b"a", b"1", 5_000),
            (b"a", b"2", 2_000),
            (None, b"3", 6_000),
            (b"b", b"{", 6_000),
        ):
            producer.send("in", value, key=key, timestamp=timestamp)

    def measured(mbean, attribute):
        return cluster.metrics().value(mbean, attribute, **{"thread-id": "shop"})

    app = Streams(cluster, "shop", on_error="skip")
    app.stream("in", value="json").group_by_key().count("counts")
    remaining = []
    with app:
        until(lambda: measured(THREAD, "process-total") == 4)
        assert measured(THREAD, "commit-total") >= 1
        assert measured(THREAD, "process-latency-max") >= measured(THREAD, "process-latency-avg") > 0
        until(lambda: measured(TASK, "record-lateness-max") == 3_000)  # recorded after `process-total`
        assert measured(TASK, "dropped-records-total") >= 1
        assert measured(TASK, "restore-remaining-records-total") == 0
    with pytest.raises(ResourceNotFoundError):
        measured(THREAD, "process-total")

    def note_remaining(store, *columns):
        remaining.append(measured(TASK, "restore-remaining-records-total"))

    again = Streams(cluster, "shop", on_error="skip")
    again.stream("in", value="json").group_by_key().count("counts")
    with mock.patch("streamlog.streams.tasks.store.Store.restore", note_remaining):
        again.run(stop_at_end=True)
    assert remaining and remaining[0] >= 1


def test_rates_of_a_short_run_cover_only_the_elapsed_time():
    clock = ManualClock(1_000_000)
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        cluster.create_topic("in")
        with cluster.producer() as producer:
            producer.send_many("in", [(None, b"x")] * 100)
        app = Streams(cluster, "shop")
        app.stream("in").to("out")

        def measured(attribute):
            return cluster.metrics().value(THREAD, attribute, **{"thread-id": "shop"})

        with app:
            until(lambda: measured("process-total") == 100)
            clock.advance(500)
            assert measured("process-rate") == 200
