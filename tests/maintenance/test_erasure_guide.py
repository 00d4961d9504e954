"""The guide to erasing a user keeps everyone else's records."""

from __future__ import annotations

import runpy
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import StreamlogError
from tests.docs.snippets import ROOT, sections

PAGE = "docs/how-to/erase-a-user.md"
DAY_MS = 86_400_000


@pytest.fixture
def erase_bob(tmp_path, monkeypatch):
    """Return a function that runs the guide's program and then a vacuum."""
    [section] = sections(PAGE, (ROOT / PAGE).read_text())
    [program] = [block.text for block in section.blocks if block.text.startswith("# copy_others.py")]
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", ["copy_others.py", "orders", "kept", "bob"])
    Path("copy_others.py").write_text(program)

    def run() -> None:
        runpy.run_path("copy_others.py")
        streamlog.vacuum("streamlog-data")

    return run


def contents(cluster, topic: str) -> list[tuple]:
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        records = sorted(consumer, key=lambda record: record.partition)
    return [(one.key, one.value, one.headers, one.partition, one.timestamp) for one in records]


@pytest.mark.parametrize(
    "options",
    [{}, {"message.timestamp.type": "LogAppendTime"}, {"message.timestamp.before.max.ms": DAY_MS}],
    ids=["default", "append time", "no old timestamps"],
)
def test_other_records_and_options_are_unchanged(erase_bob, options) -> None:
    month_ago = int(time.time() * 1000) - 30 * DAY_MS
    with streamlog.open("streamlog-data") as cluster:
        topic = cluster.create_topic("orders", 3, retention_ms=-1, max_message_bytes=3_000_000)
        with cluster.producer(max_request_size=3_000_000) as producer:
            for partition, key in enumerate([b"alice", b"bob", None]):
                producer.send(
                    "orders", b"Elm Street" if key == b"bob" else b"old", key, (), partition, month_ago
                )
            for key in (b"alice", b"alice", b"bobby", b"\xff", b"", None):
                producer.send("orders", b'{"key":"bob"}\xfe', key, [("h", b"\xff"), ("h", None)], partition=0)
            producer.send("orders", None, b"carol", partition=0)
            producer.send("orders", bytes(2_000_000), b"dave", partition=0)
            producer.send("orders", b"Elm Street", b"bob", partition=0)
        with cluster.producer(transactional_id="t") as producer, suppress(KeyError), producer.transaction():
            producer.send("orders", b"aborted", b"erin", partition=0).result()
            raise KeyError
        if options:
            topic.alter_config(options)
        others = [record for record in contents(cluster, "orders") if record[0] != b"bob"]
        overrides = topic.config_overrides
    erase_bob()
    with streamlog.open("streamlog-data") as cluster:
        assert contents(cluster, "kept") == others and len(others) == 10
        assert (len(cluster.topic("kept")), cluster.topic("kept").config_overrides) == (3, overrides)
        cluster.backup("after")
    assert not [path for path in Path().rglob("*") if path.is_file() and b"Elm Street" in path.read_bytes()]


def test_old_topic_remains_if_a_record_cannot_be_copied(erase_bob) -> None:
    with streamlog.open("streamlog-data") as cluster:
        topic = cluster.create_topic("orders", 2)
        with cluster.producer() as producer:
            producer.send("orders", b"no key")
            producer.send("orders", b"tea", b"alice")
        topic.alter_config(cleanup_policy="compact")
    with pytest.raises(StreamlogError):
        erase_bob()
    with streamlog.open("streamlog-data") as cluster:
        assert len(contents(cluster, "orders")) == 2
