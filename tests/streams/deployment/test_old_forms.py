"""The conversion of changelog histories that the archives in tests/promises do not have."""

import msgspec
import pytest

from streamlog.streams import Streams, session, sliding
from streamlog.streams.deployment.manifest import MANIFEST, write_recorded
from streamlog.streams.tasks import checkpoint, large_values
from streamlog.streams.tasks.join_buffer import LEFT, BufferedBlock

CHANGELOG = "app-n-changelog"


def run(cluster, build, records=(), **options):
    """Run an application on new records of the topic `in` and the key `k`, given as (value, timestamp)."""
    with cluster.producer() as producer:
        for value, time in records:
            producer.send("in", value, key=b"k", timestamp=time, partition=1)
    app = Streams(cluster, "app", **options)
    build(app)
    app.run(stop_at_end=True)
    return app


def write_old(cluster, build, records):
    """Give the application's store a changelog of (key, value, timestamp), as if from an early release."""
    cluster.create_topic("in", partitions=2), cluster.create_topic("other", partitions=2)
    run(cluster, build, [(None, 0)])
    write_recorded(cluster, "app", {MANIFEST: None})
    with cluster.producer() as producer:
        for key, value, time in records:
            producer.send(CHANGELOG, value, key=key, timestamp=time, partition=1)


def counting(windows):
    def build(app):
        visits = app.stream("in", key="str").filter(bool)
        visits.group_by_key().window(windows).count("n").emit("final").to("out")

    return build


def windows_after(cluster, build, times=(), **options):
    app = run(cluster, build, [(b"1", time) for time in times], **options)
    return sorted((key, *window) for key, window in app.store("n").items())


def latest(cluster):
    return {record.key: record.value for record in cluster.topic(CHANGELOG)[1].read()}


@pytest.mark.parametrize("options", [{}, {"store": "disk"}, {"exactly_once": False}], ids=str)
@pytest.mark.parametrize("has_checkpoints", [False, True])
def test_only_the_last_list_of_a_key_becomes_sessions(cluster, monkeypatch, has_checkpoints, options):
    if has_checkpoints:
        monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 1)
    build = counting(session("10ms", grace="1s"))
    lists = [(b"k", b"[[90,90,1]]"), (b"gone", b"[[1,1,1]]"), (b"a@1-2", b"[[5,6,2]]"), (b"gone", None)]
    write_old(cluster, build, [(*pair, 120) for pair in [*lists, (b"k", b"[[90,100,2],[120,120,1]]")]])
    first = [("a@1-2", 5, 6, 2), ("k", 90, 100, 2), ("k", 120, 120, 1)]
    assert windows_after(cluster, build, **options) == first
    assert latest(cluster)[b"k"] is latest(cluster)[b"a@1-2"] is None
    merged = [("a@1-2", 5, 6, 2), ("k", 90, 120, 4)]
    assert windows_after(cluster, build, [110], **options) == merged
    assert windows_after(cluster, build, **options) == merged
    windows_after(cluster, build, [5_000], **options)
    finals = sorted((record.key, record.value) for record in cluster.topic("out").read())
    assert finals == [(b"a@1-2@5-6", b"2"), (b"k@90-120", b"4")]


def test_list_in_fragments_becomes_sliding_windows(cluster):
    build = counting(sliding("10ms", grace="1s"))
    change = checkpoint.ChangelogRecords([b"k"], [b"[[115,2],%b[120,1]]" % (b" " * 600)], [120])
    fragments = large_values.LargeValues().split(change, lambda: 1_024)
    assert len(fragments.keys) == 2
    write_old(cluster, build, zip(*fragments[:3], strict=True))
    expected = [("k", 105, 115, 2), ("k", 110, 120, 4), ("k", 116, 126, 2)]
    assert windows_after(cluster, build, [120]) == expected
    assert [latest(cluster)[key] for key in fragments.keys] == [None, None]
    assert windows_after(cluster, build) == expected


def joining(app):
    lefts, rights = (app.stream(topic, key="str", value="str").filter(bool) for topic in ("in", "other"))
    lefts.left_join(rights, lambda left, right: f"{left} {right}", within="10s", store="n").to("out")


@pytest.mark.parametrize("has_settling_block_expired", [False, True])
def test_single_records_of_a_join_stay_unmatched_or_settled(cluster, has_settling_block_expired):
    settling = BufferedBlock(7, LEFT, 10_007, (), (), (), ((LEFT, b"j@#", 5, 2),))
    changelog = [
        (b"j@#@5#0L", b"?matched later", 5),
        (b"j@#@5#1L", b"?unmatched", 5),
        (b"j@#@5#2L", b"?settled by a block", 5),
        (b"j@#@6#0L", b"!" + msgspec.msgpack.encode([[["trace", b"1"]], b"with headers"]), 6),
        *((b"k@6#%dR" % number, b"=%d" % number, 6) for number in range(12)),
        (b"j@#@5#0L", b"=matched later", 5),
        (b"7B", msgspec.msgpack.encode(settling), 7),
        *([(b"7B", None, 7)] if has_settling_block_expired else []),
    ]
    write_old(cluster, joining, changelog)
    run(cluster, joining, [(b"new", 8)])
    assert all(key.endswith(b"B") for key, value in latest(cluster).items() if value is not None)
    with cluster.producer() as producer:
        for topic in ("in", "other"):
            producer.send(topic, b"last", key=b"z", timestamp=99_000_000, partition=1)
    run(cluster, joining)
    written = [
        (record.key, record.value, list(record.headers or ())) for record in cluster.topic("out").read()
    ]
    assert [value for key, value, _ in written if key == b"k"] == [b"new %d" % number for number in range(12)]
    assert [rest for key, *rest in written if key == b"j@#"] == [
        [b"unmatched None", []],
        [b"with headers None", [("trace", b"1")]],
    ]
