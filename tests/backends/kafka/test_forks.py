"""A forked child exits the `with` blocks that its parent entered on a Kafka cluster."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog

LEAVING = """
import os, sys, threading, streamlog
from streamlog.client.producing.producer import backend_of
is_held, is_over = threading.Event(), threading.Event()
def hold():
    with backend_of(producer).lock:  # as another thread may, at any moment
        is_held.set()
        is_over.wait()
with streamlog.connect(sys.argv[1]) as cluster, cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
    with cluster.producer() as producer:
        producer.send("orders", b"first").result()
        while not consumer.poll(1):
            pass
        threading.Thread(target=hold).start()
        is_held.wait()
        child = os.fork()
        if child == 0:
            sys.exit(3)
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        is_over.set()
        producer.send("orders", b"second").result()
    consumer.commit()
"""


def test_child_exits_immediately_and_parent_continues() -> None:
    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("orders")
        url = f"kafka://{cluster.listen().bootstrap_servers}"
        program = [sys.executable, "-W", "ignore", "-c", LEAVING, url]
        found = subprocess.run(program, capture_output=True, text=True, timeout=30)
        assert found.returncode == 0, found.stderr
        assert found.stdout == "3\n"
        assert topic[0].high_watermark == 2
