"""Internal topics keep the records that an application needs, however old, and do not grow without bound."""

from __future__ import annotations

import pytest

import streamlog
from streamlog.streams import Streams, session, sliding, tumbling

HOUR_MS = 3_600_000


def run(cluster, build, hours, keys=20):
    """Produce each hour's records, and run a new application to the end after each hour."""
    for hour in hours:
        with cluster.producer() as producer:
            for key in range(keys):
                producer.send("in", b"x", key=b"%d" % key, timestamp=hour * HOUR_MS + key)
        app = Streams(cluster, "app")
        build(app)
        app.run(stop_at_end=True)
    return app


def held(cluster, topic):
    """Return the number of offsets that a topic retains, and the number ever written."""
    partitions = cluster.topic(topic).partitions
    return sum(one.log_end_offset - one.log_start_offset for one in partitions), sum(
        one.log_end_offset for one in partitions
    )


@pytest.mark.parametrize(
    "windows", [tumbling("1h", keep="3h"), session("10m", keep="3h"), sliding("10m", keep="3h")]
)
def test_window_changelogs_are_trimmed_by_stream_time(windows):
    def build(app):
        app.stream("in", key="str").group_by_key().window(windows).count("n")

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", retention_ms=-1)
        app = run(cluster, build, range(40))  # in 1970, which no retention time would have kept
        kept, written = held(cluster, "app-n-changelog")
        assert kept < 5 * 21 < 40 * 20 < written
        assert len(app.store("n").windows("7")) >= 3
        before = {key: app.store("n").windows(str(key)) for key in range(20)}
        again = run(cluster, build, [39], keys=0)
        assert {key: again.store("n").windows(str(key)) for key in range(20)} == before


def test_join_changelogs_are_trimmed_by_stream_time():
    def build(app):
        stream = app.stream("in", key="str", value="str")
        stream.join(stream.map(str.upper), within="1h", store="pairs")

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", retention_ms=-1)
        run(cluster, build, range(30))
        kept, written = held(cluster, "app-pairs-changelog")
        assert kept < written // 5


def test_processed_repartition_records_are_deleted():
    def build(app):
        app.stream("in", key="str", value="str").group_by(str).count("n")

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", partitions=3, retention_ms=-1)
        run(cluster, build, range(3))
        kept, written = held(cluster, "app-n-repartition")
        assert kept == 0 < written


def test_reading_records_older_than_the_retention_time_logs_a_warning(caplog):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        run(cluster, lambda app: app.stream("in").to("out"), [1])
        assert "retention_ms=-1" in caplog.text
        assert caplog.text.count("older than its retention time") == 1
        caplog.clear()
        cluster.topic("in").alter_config(retention_ms=-1)
        run(cluster, lambda app: app.stream("in").to("out"), [1])
        assert not caplog.text


def test_reading_a_table_from_an_uncompacted_topic_logs_a_warning(caplog):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        cluster.producer().send("in", b"x", key=b"k").result()
        for policy, warns in (("delete", True), ("compact", False)):
            cluster.topic("in").alter_config(cleanup_policy=policy)
            app = Streams(cluster, policy)
            app.table("in").to("out")
            caplog.clear()
            app.run(stop_at_end=True)
            assert ("cleanup_policy='compact'" in caplog.text) == warns


def test_compacted_topics_do_not_grow_with_the_number_of_commits(cluster):
    def compacted_bytes(records):
        with cluster.producer() as producer:
            producer.send_columns("in", [b"x"] * records, [b"k"] * records)
        app = Streams(cluster, "app", commit_records=1)
        app.stream("in").group_by_key().count("n")
        app.run(stop_at_end=True)
        cluster.clean()
        return sum(
            one.size_bytes
            for topic in ("app-n-changelog", "__consumer_offsets")
            for one in cluster.topic(topic)
        )

    cluster.create_topic("in")
    assert compacted_bytes(20) + 1_000 > compacted_bytes(200)
