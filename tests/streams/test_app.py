"""Tests for the arguments of `Streams`."""

import pytest

import streamlog
from streamlog import Streams, col
from streamlog.client.cluster.registry import registry
from streamlog.errors import ConfigError
from streamlog.streams.running.run_state import close_engine, open_engine
from streamlog.testing import TopologyDriver


def test_application_opens_a_directory(tmp_path):
    with streamlog.open(tmp_path / "data") as cluster:
        cluster.create_topic("lines")
        cluster.producer().send("lines", b"a b a").result()
    for place in (tmp_path / "data", str(tmp_path / "data")):
        app = Streams(place, "words")
        app.stream("lines", value="str").flat_map(str.split).group_by(col).count("words").to("word-counts")
        with app.cluster as cluster:
            app.run(stop_at_end=True)
            assert app.store("words")["a"] == 2
            assert len(cluster.topic("word-counts")[0].read()) == 2


def test_session_timeout_ms_applies_to_the_group_and_the_transaction(cluster):
    """An open transaction of a dead process would otherwise block read_committed consumers."""
    cluster.create_topic("in")
    app = Streams(cluster, "app", session_timeout_ms=7_000)
    app.stream("in").to("out")
    engine = open_engine(app.program)
    assert (
        engine._consumer.config.session_timeout_ms == engine._producer.config.transaction_timeout_ms == 7_000
    )
    close_engine(app.program)


def test_private_cluster_is_opened_only_when_it_is_used():
    """A process can have only a limited number of clusters open."""
    before = set(registry.clusters)
    app = Streams(":memory:", "app")
    app.stream("in").group_by_key().count("n").to("out")
    assert "stream('in'" in app.describe()
    with TopologyDriver(app) as driver:
        driver.send("in", b"", key="ann")
    assert app.store("n")[b"ann"] == 1
    assert set(registry.clusters) <= before
    with app.cluster as cluster:
        cluster.create_topic("in")
        cluster.producer().send("in", b"", key=b"bob").result()
        app.run(stop_at_end=True)
        assert app.store("n") == {b"bob": 1}


def test_driver_releases_everything_if_its_constructor_fails(cluster):
    app = Streams(cluster, "app", commit_records=50)
    app.stream("in").to("out")
    before = set(registry.clusters)
    with pytest.raises(streamlog.errors.InvalidPartitionsError):
        TopologyDriver(app, {"in": 0}, commit_records=1)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(TopologyDriver, "run", lambda _: 1 / 0)
        TopologyDriver(app, commit_records=1)
    assert set(registry.clusters) <= before
    assert app.program.run.engine is None and app.program.options.commit_records == 50


def test_driver_sends_headers(cluster):
    app = Streams(cluster, "app")
    app.stream("in").to("out")
    with TopologyDriver(app) as driver:
        driver.send("in", b"", headers=[("trace", b"7")])
        assert [record.headers for record in driver.records("out")] == [(("trace", b"7"),)]


def test_idle_timeout_is_a_duration(cluster):
    assert Streams(cluster, "app").program.options.idle_timeout_ms is None
    assert Streams(cluster, "app", idle_timeout="30s").program.options.idle_timeout_ms == 30_000
    with pytest.raises(ConfigError, match="invalid idle_timeout='soon'"):
        Streams(cluster, "app", idle_timeout="soon")


def test_stream_with_max_ahead_is_not_shared(cluster):
    app = Streams(cluster, "app")
    bounded, plain = app.stream("in", max_ahead="1h"), app.stream("in")
    assert bounded is not plain and plain is app.stream("in")
    assert app.stream("in", max_ahead="2h") not in (bounded, plain)
    with pytest.raises(ConfigError, match="invalid max_ahead='far'"):
        app.stream("in", max_ahead="far")
