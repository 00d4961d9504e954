"""An application's topics are replicated like its inputs and do not inherit unsuitable broker defaults."""

import pytest

import streamlog
from streamlog import Streams, col, tumbling

MINUTE_MS = 60_000
BEGIN_MS = 1_700_000_040_000


def test_all_topics_are_replicated_like_the_input():
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("lines", partitions=2, replication_factor=3, min_insync_replicas=2)
        app = Streams(cluster, "app", dead_letters="dead")
        app.stream("lines", value="str").group_by(str.lower).count("n").to("counts")
        app.run(stop_at_end=True)
        names = ["app-n-changelog", "app-n-repartition", "app-stores", "counts", "dead"]
        topics = [cluster.topic(name) for name in names]
        assert {(one.replication_factor, one.config["min.insync.replicas"]) for one in topics} == {(3, "2")}


@pytest.mark.parametrize("exists", [False, True], ids=["new topics", "existing topic"])
@pytest.mark.parametrize(
    "defaults",
    [
        {"log_message_timestamp_type": "LogAppendTime"},
        {"log_message_timestamp_before_max_ms": 1_000},
        {"log_cleanup_policy": "compact"},
    ],
    ids=lambda defaults: next(iter(defaults)),
)
def test_event_time_survives_broker_defaults(defaults, exists):
    with streamlog.open(":memory:", **defaults) as cluster:
        options = {"message_timestamp_type": "CreateTime", "message_timestamp_before_max_ms": 2**62}
        cluster.create_topic("clicks", partitions=2, cleanup_policy="delete", retention_ms=-1, **options)
        if exists:
            cluster.create_topic("app-pages-repartition", partitions=2)
        times = [BEGIN_MS + minute * MINUTE_MS for minute in range(3)]
        with cluster.producer(value_serializer="json") as producer:
            for timestamp in times:
                producer.send("clicks", {"page": "/"}, partition=0, timestamp=timestamp)
        app = Streams(cluster, "app")
        clicks = app.stream("clicks", value="json").repartition(name="pages")
        clicks.repartition(1, "one").to("copy", partitions=1)
        clicks.group_by(col.page).window(tumbling("1m", grace="1h")).count("n")
        app.run(stop_at_end=True)
        assert [(one.start_ms, one.value) for one in app.store("n").windows("/")] == [(at, 1) for at in times]
        assert sorted(record.timestamp for record in cluster.topic("copy")[0].read()) == times


def test_records_as_large_as_the_input_allows_pass_through(cluster):
    cluster.create_topic("in", partitions=2, max_message_bytes=3_000_000)
    with cluster.producer(max_request_size=3_000_000) as producer:
        producer.send("in", b"x" * 2_000_000, key=b"k")
    app = Streams(cluster, "app")
    app.stream("in").repartition().to("out", partitions=1)
    app.run(stop_at_end=True)
    assert [len(record.value) for record in cluster.topic("out")[0].read()] == [2_000_000]
