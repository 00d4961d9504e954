"""Exceptions from application callbacks must not stop the producer thread in which librdkafka runs them."""

import logging
import threading
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog


def give_up(*_: object) -> bool:
    if threading.current_thread() is threading.main_thread():
        return True
    raise SystemExit("in the producer's thread")


@pytest.mark.parametrize(
    "options",
    [{}, {"statistics.interval.ms": 5, "stats_cb": give_up}, {"debug": "msg", "log_level": 7}],
    ids=["delivery callback", "statistics", "log filter"],
)
def test_delivery_continues_after_a_callback_raises(options: dict[str, Any]) -> None:
    logger = logging.getLogger("streamlog.kafka")
    logger.addFilter(give_up)
    try:
        with streamlog.open(":memory:") as cluster:
            cluster.create_topic("orders")
            with (
                streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}", **options) as connection,
                connection.producer(linger_ms=0) as producer,
            ):
                for _ in range(3):
                    called = threading.Event()
                    future = producer.send("orders", b"x")
                    future.add_done_callback(give_up)
                    future.add_done_callback(lambda _, called=called: called.set())
                    assert called.wait(20)
    finally:
        logger.removeFilter(give_up)
