"""`cluster.connectors`: the status and controls of connectors, without their worker."""

import os

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.errors import ConfigError, IllegalStateError, ReadOnlyError, UnsupportedOperationError
from tests.support import waiting


def ticks(position):
    if position is None:
        yield [Record(value=b"%d" % number) for number in range(3)], {"number": 3}
    while True:
        yield [], {"number": 3}


def start(worker: connectors.Worker) -> None:
    worker.source("ticks", ticks, to="numbers")
    worker.sink("log", list, "numbers", errors_deadletterqueue_topic_name="letters")
    waiting.until(lambda: [one.records for one in worker.status()] == [3, 3])


def check_controls(cluster, worker: connectors.Worker) -> None:
    source, sink = cluster.connectors.status()
    assert (source.state, source.records, source.offsets, source.lag) == ("RUNNING", 3, {"number": 3}, None)
    assert (sink.kind, sink.topics, sink.dead_letters, sink.pid) == (
        "sink",
        ["numbers"],
        "letters",
        os.getpid(),
    )
    for verb, state in (
        ("pause", "PAUSED"),
        ("resume", "RUNNING"),
        ("stop", "STOPPED"),
        ("restart", "RUNNING"),
    ):
        assert [one.name for one in getattr(cluster.connectors, verb)("ticks")] == ["ticks"]
        waiting.until(lambda state=state: [one.state for one in worker.status()] == [state, "RUNNING"])
    with pytest.raises(ConfigError, match="no connector 'tocks'; available connectors: ticks, log"):
        cluster.connectors.pause("tocks")


def test_workers_of_an_in_memory_cluster_are_controlled(cluster) -> None:
    assert cluster.connectors.status() == []
    with connectors.Worker(cluster) as worker:
        start(worker)
        check_controls(cluster, worker)


@pytest.mark.parametrize("mode", ["rw", "r"])
def test_workers_of_a_directory_are_controlled(tmp_path, mode) -> None:
    with streamlog.open(tmp_path) as owner, streamlog.open(tmp_path, mode=mode) as cluster:
        with connectors.Worker(owner) as worker:
            start(worker)
            check_controls(cluster, worker)
        assert [(one.name, one.state, one.records, one.pid) for one in cluster.connectors.status()] == [
            ("ticks", None, None, None),
            ("log", None, None, None),
        ]
        assert cluster.connectors.offsets("ticks") == {"number": 3}
        with pytest.raises(IllegalStateError, match="nothing to restart"):
            cluster.connectors.restart("log")
        if mode == "r":
            with pytest.raises(ReadOnlyError):
                cluster.connectors.pause("log")
        else:
            assert [one.state for one in cluster.connectors.pause("log")] == ["PAUSED"]
            assert [one.state for one in cluster.connectors.status()] == [None, "PAUSED"]


def test_kafka_connection_sees_stored_state_only(cluster) -> None:
    pytest.importorskip("confluent_kafka", reason="requires the 'kafka' extra")
    with connectors.Worker(cluster) as worker:
        start(worker)
    with cluster.producer() as producer:
        producer.send("numbers", b"3")
    with cluster.listen() as listener, streamlog.connect(f"kafka://{listener.bootstrap_servers}") as remote:
        source, sink = remote.connectors.status()
        assert (source.state, source.records, source.offsets) == (None, None, {"number": 3})
        assert sink.lag >= 1
        with pytest.raises(UnsupportedOperationError, match="only the process that runs a connector"):
            remote.connectors.pause("log")


def test_connectors_appear_in_the_flow_and_the_events(cluster) -> None:
    with connectors.Worker(cluster) as worker:
        start(worker)
        worker.sink("broken", lambda records: 1 / 0, "numbers")
        waiting.until(lambda: worker.failures)
    edges = {(edge.source, edge.target, edge.kind) for edge in cluster.flow().edges}
    assert {
        ("source:ticks", "topic:numbers", "data"),
        ("topic:numbers", "sink:log", "data"),
        ("sink:log", "topic:letters", "dead_letters"),
    } <= edges
    running, failed = [event.message for event in cluster.events() if event.name == "broken"]
    assert running == "connector broken is RUNNING"
    assert failed.startswith("connector broken is FAILED: ZeroDivisionError")
