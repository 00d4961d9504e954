"""Changelogs that hold one list of entries per key, as earlier releases wrote them, are resumed."""

from __future__ import annotations

import pytest

import streamlog
from streamlog.streams import Streams, session, sliding
from streamlog.streams.tasks import checkpoint

CHANGELOG = "app-n-changelog"


def run(cluster, windows, times=()):
    """Run the application on new records of the key `k`, and return the windows of all keys."""
    with cluster.producer() as producer:
        for time in times:
            producer.send("in", b"", key=b"k", timestamp=time)
    app = Streams(cluster, "app")
    app.stream("in", key="str").group_by_key().window(windows).count("n").emit("final").to("out")
    app.run(stop_at_end=True)
    return [(key, *window) for key, window in app.store("n").items()]


def write_legacy(cluster, windows, records):
    cluster.create_topic("in", retention_ms=-1)
    run(cluster, windows)
    with cluster.producer() as producer:
        for key, value in records:
            producer.send(CHANGELOG, value, key=key, timestamp=120)


@pytest.mark.parametrize("has_checkpoints", [False, True])
def test_legacy_sessions_are_restored_and_then_rewritten(tmp_path, monkeypatch, has_checkpoints):
    if has_checkpoints:
        monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 1)
    windows = session("10ms", grace="1s")
    with streamlog.open(tmp_path, sync="off") as cluster:
        legacy = [(b"k", b"[[90,90,1]]"), (b"gone", b"[[1,1,1]]"), (b"a@1-2", b"[[5,6,2]]"), (b"gone", None)]
        write_legacy(cluster, windows, [*legacy, (b"k", b"[[90,100,2],[120,120,1]]")])
        assert run(cluster, windows) == [("a@1-2", 5, 6, 2), ("k", 90, 100, 2), ("k", 120, 120, 1)]
        merged = [("a@1-2", 5, 6, 2), ("k", 90, 120, 4)]
        assert run(cluster, windows, [110]) == merged
        latest = {record.key: record.value for record in cluster.topic(CHANGELOG)[0].read()}
        assert latest[b"k"] is latest[b"a@1-2"] is None
        assert run(cluster, windows) == merged
        run(cluster, windows, [5_000])
        finals = [(record.key, record.value) for record in cluster.topic("out")[0].read()]
        assert finals == [(b"a@1-2@5-6", b"2"), (b"k@90-120", b"4")]


def test_legacy_sliding_windows_are_restored(cluster):
    windows = sliding("10ms", grace="1s")
    write_legacy(cluster, windows, [(b"k", b"[[115,2],[120,1]]")])
    expected = [("k", 105, 115, 2), ("k", 110, 120, 4), ("k", 116, 126, 2)]
    assert run(cluster, windows, [120]) == expected
    assert run(cluster, windows) == expected
