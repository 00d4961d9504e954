"""Internal topics keep the records that an application needs, however old, and do not grow without bound."""

import pytest

import streamlog
from streamlog.errors import StreamlogTimeoutError
from streamlog.streams import Streams, session, sliding, tumbling
from streamlog.streams.running.run_state import close_engine, create_engine
from streamlog.streams.tasks import purge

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
        assert kept < 6 * 21 < 40 * 20 < written
        assert len(app.store("n").windows("7")) >= 3
        before = {key: app.store("n").windows(str(key)) for key in range(20)}
        again = run(cluster, build, [39], keys=0)
        assert {key: again.store("n").windows(str(key)) for key in range(20)} == before


def step_through(cluster, windows, hours, keys=20):
    """Count each hour's records in one run. Yield the application after each hour, without a shutdown."""
    cluster.create_topic("in", retention_ms=-1)
    app = Streams(cluster, "app")
    app.stream("in", key="str").group_by_key().window(windows).count("n")
    engine = create_engine(app.program, cluster)
    try:
        for hour in hours:
            with cluster.producer() as producer:
                producer.send_columns(
                    "in", [b"x"] * keys, [b"%d" % key for key in range(keys)], timestamps=hour * HOUR_MS
                )
            while not engine.is_caught_up(engine.ends()):
                engine.step(0.0)
            yield app
    finally:
        close_engine(app.program)


@pytest.fixture
def by_volume_only(monkeypatch):
    monkeypatch.setattr(purge, "EVERY_MS", 1_000 * HOUR_MS)
    monkeypatch.setattr(purge, "EXPIRED_RECORDS_MAX", 100)


@pytest.mark.usefixtures("by_volume_only")
@pytest.mark.parametrize(
    "windows", [tumbling("1h", keep="3h"), session("10m", keep="3h"), sliding("10m", keep="3h")]
)
def test_many_expired_records_are_trimmed_before_the_interval_ends(windows):
    with streamlog.open(":memory:") as cluster:
        sizes = [held(cluster, "app-n-changelog") for _ in step_through(cluster, windows, range(40))]
        assert max(kept for kept, _ in sizes) < 100 + 6 * 21
        assert 4 <= len({written - kept for kept, written in sizes}) <= 40 * 21 // 100 + 1

        again = Streams(cluster, "app")
        again.stream("in", key="str").group_by_key().window(windows).count("n")
        again.run(stop_at_end=True)
        assert len(again.store("n").windows("7")) >= 3


@pytest.mark.usefixtures("by_volume_only")
def test_failed_trimming_is_not_repeated_for_each_batch(monkeypatch):
    attempts = []

    def time_out(_, before_offset):
        attempts.append(before_offset)
        raise StreamlogTimeoutError("a follower has stalled")

    with streamlog.open(":memory:") as cluster:
        monkeypatch.setattr(type(cluster.create_topic("other")[0]), "delete_records", time_out)
        counts = [len(attempts) for _ in step_through(cluster, tumbling("1h", keep="3h"), range(30))]
        assert counts[-1] == 1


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
