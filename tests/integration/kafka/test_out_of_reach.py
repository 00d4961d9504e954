"""When a broker stops responding, calls time out with an error, and clients recover when it returns."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.errors import StreamlogTimeoutError

pytestmark = pytest.mark.long


@pytest.fixture
def broker(kafka: list[str], tmp_path: Path) -> Iterator[tuple[str, int]]:
    """The URL and process ID of a broker dedicated to this test."""
    from benchmarks.kafka_brokers import kafka_brokers
    from tests.integration.kafka.broker import LIGHT

    with kafka_brokers(tmp_path, 1, LIGHT) as bootstrap:
        [process] = [
            int(path.parent.name)
            for path in Path("/proc").glob("[0-9]*/cmdline")
            if str(tmp_path).encode() in path.read_bytes() and b"kafka.Kafka" in path.read_bytes()
        ]
        try:
            yield f"kafka://{bootstrap}", process
        finally:
            os.kill(process, signal.SIGCONT)


def seconds(call: Callable[[], Any]) -> float:
    begun = time.monotonic()
    call()
    return time.monotonic() - begun


@pytest.mark.skipif(not Path("/proc/self/cmdline").exists(), reason="finds the broker's process in /proc")
def test_calls_time_out_and_recover_when_the_broker_is_unresponsive(
    broker: tuple[str, int], name: str
) -> None:
    url, process = broker
    with streamlog.connect(url, request_timeout_ms=1_000) as cluster:
        topic = cluster.create_topic(name)
        producer = cluster.producer()
        producer.send(name, b"before").result()
        group = cluster.consumer_group(name, [name], default_api_timeout_ms=1_000)
        member, reader = group.consumer(), cluster.consumer()
        reader.assign((name, 0))
        assert len(member.poll(30)) == len(reader.poll(30)) == 1
        os.kill(process, signal.SIGSTOP)
        on_its_way = producer.send(name, b"meanwhile")
        calls: list[Callable[[], Any]] = [
            lambda: on_its_way.result(timeout=0.5),
            lambda: producer.flush(timeout=0.5),
            lambda: member.commit({(name, 0): 1}, timeout=0.5),  # type: ignore[dict-item]
            lambda: cluster.topics,
            lambda: topic[0].high_watermark,
            lambda: cluster.create_topic(f"{name}-2"),
            lambda: group.lag(),
        ]
        for call in calls:
            with pytest.raises(StreamlogTimeoutError):
                assert seconds(call) < 0
        for consumer in (member, reader):
            assert seconds(lambda consumer=consumer: consumer.poll(0.5)) < 2
        assert seconds(member.close) < 15
        os.kill(process, signal.SIGCONT)
        assert on_its_way.result(timeout=60).offset == 1
        assert [record.value for record in reader.poll(60)] == [b"meanwhile"]
        producer.close()
