"""A forked child reconnects to Kafka, and leaves its parent's librdkafka clients alone."""

import subprocess
import sys

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from tests.support.backend_kinds import skip_without_kafka_queues

pytestmark = pytest.mark.posix("fork")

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


# Clients complete a request before each fork. One that is still connecting may hold a lock of getaddrinfo.
PRELOADED = """
import gc, logging, os, signal, sys, streamlog
from streamlog.connectors import LogHandler
from streamlog.errors import StoreForkedError
with streamlog.connect(sys.argv[1]) as setup:
    setup.create_topic("jobs", partitions=2)
    setup.create_topic("greetings", partitions=2)
cluster = streamlog.connect(sys.argv[1])
orders = cluster.declare_topic("orders", key=str, value=dict, partitions=2)
orders.write({}, key="before")
orders[0].read()
queue = cluster.share_group("workers", "jobs")
logging.getLogger("shop").addHandler(handler := LogHandler(cluster, "logs"))
logging.getLogger("shop").error("loaded")
handler.flush()
producer, transactional = cluster.producer(linger_ms=60_000), cluster.producer(transactional_id="parent")
consumer = cluster.consumer()
consumer.assign([("orders", 0), ("orders", 1)])
assert consumer.poll(60)
producer.send("greetings", b"hello").result()
with transactional.transaction():
    transactional.send("greetings", b"hello")
member = cluster.share_group("others", "greetings").consumer()
assert member.poll(60)
batched = producer.send(orders, {}, key="batched")

def in_child(work, leave):
    if (child := os.fork()) == 0:
        signal.alarm(100)
        work()
        leave(0)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert status == 0, status

def serve():
    global setup
    del setup
    gc.collect()
    for call in (lambda: consumer.poll(0), lambda: member.poll(0), transactional.flush, batched.result):
        try:
            call()
        except StoreForkedError:
            continue
        raise AssertionError(call)
    for client in (consumer, member, transactional):
        client.close()
    producer.send("jobs", b"job").result()
    in_child(lambda: producer.send(orders, {}, key="grandchild"), lambda status: os._exit(status))
    orders.write({}, key="child")
    assert "child" in [record.key for record in orders.read()]
    assert len(cluster.sql("SELECT key FROM orders WHERE key = 'child'")) == 1
    cluster.declare_topic("refunds", key=str, value=dict)
    queue.run(lambda job: print(job.value.decode(), flush=True), stop_at_end=True)
    logging.getLogger("shop").error("served")
    producer.send(orders, {}, key="unflushed")

in_child(serve, sys.exit)
in_child(gc.collect, sys.exit)
with transactional.transaction():
    transactional.send(orders, {}, key="after")
assert consumer.poll(60)
member.close()
cluster.close()
"""


LOCKED_RESOLVER = """
import os, socket, sys, threading, streamlog
from streamlog.errors import StoreForkedError
from streamlog.runtime import resolver
resolver.WAIT_MS_MAX = 50
socket.getaddrinfo = lambda *arguments, **options: threading.Event().wait()
with streamlog.connect(sys.argv[1]) as cluster, cluster.producer() as producer:
    if (child := os.fork()) == 0:
        for call in (
            lambda: cluster.topics,
            lambda: producer.send("orders", b"child"),
            lambda: streamlog.connect(sys.argv[1]),
        ):
            try:
                call()
            except StoreForkedError as error:
                print(error)
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    producer.send("orders", b"parent")
"""


def output_of(program, cluster):
    url = f"kafka://{cluster.listen().bootstrap_servers}"
    command = [sys.executable, "-W", "ignore", "-c", program, url]
    found = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert found.returncode == 0, found.stderr
    return found.stdout


def test_child_exits_immediately_and_parent_continues() -> None:
    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("orders")
        assert output_of(LEAVING, cluster) == "3\n"
        assert topic[0].high_watermark == 2


def test_child_with_a_locked_resolver_raises_and_exits():
    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("orders")
        assert output_of(LOCKED_RESOLVER, cluster).count("held a lock of getaddrinfo") == 3
        assert [record.value for record in topic[0].read()] == [b"parent"]


def test_inherited_objects_reconnect_or_raise_and_each_record_is_sent_once():
    skip_without_kafka_queues()
    with streamlog.open(":memory:") as cluster:
        assert output_of(PRELOADED, cluster) == "job\n"
        keys = sorted(record.key for partition in cluster.topic("orders") for record in partition.read())
        assert keys == [b"after", b"batched", b"before", b"child", b"grandchild", b"unflushed"]
        assert [b"served" in record.value for record in cluster.topic("logs")[0].read()] == [False, True]
