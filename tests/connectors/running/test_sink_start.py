"""Sinks whose topics do not exist yet, or have already lost records."""

import subprocess
import sys
import threading
from contextlib import nullcontext

import pytest

from streamlog import Record, connectors, pitfalls
from streamlog.errors import ConnectorError


@pytest.mark.parametrize("keeps_positions", [False, True])
def test_only_a_new_sink_reports_deleted_records(cluster, tmp_path, keeps_positions) -> None:
    topic = cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        for number in range(6):
            producer.send("t", b"1", partition=number % 2)
    for before, expected in ((2, [True]), (3, [])):
        topic[1].delete_records(before)
        with connectors.Worker(cluster) as worker:
            worker.sink("copy", connectors.file(tmp_path / "a") if keeps_positions else [].extend, "t")
            worker.run(stop_at_end=True)
        assert ["lacks up to 2 records" in text for text in pitfalls.take()] == expected


@pytest.mark.parametrize("topic", ["shop.orders", "shop.typo"])
def test_sink_waits_for_the_topics_of_a_source(cluster, topic) -> None:
    is_added, received, is_typo = threading.Event(), [], topic == "shop.typo"

    def source(position):
        is_added.wait(60)
        if position is None:
            yield [Record(topic="shop.orders", value=b"1")], {"n": 1}

    source.names_topics = True
    with connectors.Worker(cluster) as worker:
        worker.source("shop", source, to="shop")
        worker.sink("copy", received.extend, topic, errors_deadletterqueue_topic_name="letters")
        is_added.set()
        with pytest.raises(ConnectorError, match=f"no such topic: {topic}") if is_typo else nullcontext():
            worker.run(stop_at_end=True)
    assert [record.value for record in received] == ([] if is_typo else [b"1"])


def test_sink_may_precede_its_source_in_a_file(tmp_path) -> None:
    (tmp_path / "in.log").write_bytes(b"line\n")
    (tmp_path / "a.toml").write_text('[a]\nfrom = "t"\nto = "./out.log"\n[b]\nfrom = "./in.log"\nto = "t"\n')
    subprocess.run([sys.executable, "-m", "streamlog", "connect", "run", "a.toml"], cwd=tmp_path, check=True)
    assert (tmp_path / "out.log").read_bytes() == b"line\n"
