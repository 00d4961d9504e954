"""Clusters in a process that gevent has patched."""

import subprocess
import sys

import pytest

import streamlog

pytest.importorskip("gevent")

USE = """
def use(cluster):
    import gevent

    def send(number):
        with cluster.producer() as producer:
            producer.send("t", b"%d" % number, partition=number % 2).result()

    gevent.joinall([gevent.spawn(send, number) for number in range(20)], raise_error=True)
    counts = cluster.declare_topic("counts", key=str, value=int, table=True, partitions=2)

    def count():
        for _ in range(10):
            counts.update("key", lambda total: total + 1, default=0)

    gevent.joinall([gevent.spawn(count) for _ in range(20)], raise_error=True)
    assert counts.get("key") == 200
    with cluster.consumer_group("g", ["t"]).consumer(stop_at_end=True) as consumer:
        assert sorted(int(record.value) for record in consumer) == list(range(20))
"""
OPEN = "cluster = streamlog.open(sys.argv[1], shared=True)\n"
FORK = "if pid := os.fork():\n    os._exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))\n"
PATCH = "from gevent import monkey; monkey.patch_all({})\n"
IMPORT = "import os, sys, streamlog\n"
ORDERS = {
    "first": [PATCH, IMPORT, OPEN],
    "after the import": [IMPORT, PATCH, OPEN],
    "before a fork": [PATCH, IMPORT, OPEN, FORK],
    "after a fork": [IMPORT, OPEN, FORK, PATCH],
}


def run(path, *parts):
    command = [sys.executable, "-W", "ignore", "-c", "".join([USE, *parts]), path]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize("arguments", ["", "thread=False"])
@pytest.mark.parametrize("order", ORDERS)
def test_guest_works_with_gevent(tmp_path, order, arguments):
    with streamlog.open(tmp_path, shared=True) as cluster:
        cluster.create_topic("t", partitions=2)
        done = run(tmp_path, *(part.format(arguments) for part in ORDERS[order]), "use(cluster)")
    assert (done.returncode, done.stderr) == (0, "")


def test_greenlets_of_an_owner_do_not_continue_in_its_child(tmp_path):
    create = "cluster.create_topic('t', partitions=2); parent = cluster._backend.guest.link\n"
    check = """
import gevent
parent._find_owner = lambda: os._exit(3)
gevent.sleep(1.2)  # the link's greenlet wakes up every second
"""
    done = run(tmp_path, PATCH.format(""), IMPORT, OPEN, create, FORK, "use(cluster)", check)
    assert (done.returncode, done.stderr) == (0, "")


def test_parent_that_never_yields_does_not_block_its_child(tmp_path):
    program = """
cluster.create_topic("t", partitions=2)
producer = cluster.producer()
for value in (b"first", b"second"):
    producer.send("t", value, partition=0).result()
    assert cluster.is_owner
    if (pid := monkey.get_original("os", "fork")()) == 0:
        producer.send("t", b"child", partition=0).result()
        os._exit(0)
    assert monkey.get_original("os", "waitpid")(pid, 0)[1] == 0
assert [record.value for record in cluster.topic("t")[0].read()] == [b"first", b"child", b"second", b"child"]
"""
    done = run(tmp_path, PATCH.format(""), IMPORT, OPEN, program)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.long
def test_owner_keeps_the_directory_when_it_runs_a_subprocess(tmp_path):
    program = "import subprocess; subprocess.run(['true']); assert cluster.is_owner"
    done = run(tmp_path, PATCH.format(""), IMPORT, OPEN, program)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize("call", ["cluster.create_topic('u')", "producer.send('t', b'x').result()"])
def test_patching_an_open_cluster_is_an_error(tmp_path, shared, call):
    before = "cluster.create_topic('t'); producer = cluster.producer()\n"
    done = run(tmp_path, IMPORT, OPEN.replace("True", str(shared)), before, PATCH.format(""), call)
    assert "IllegalStateError: gevent's monkey patches were applied after" in done.stderr


@pytest.mark.parametrize(
    "call", ["streamlog.open(sys.argv[1] + '/new', shared=True)", "producer.send('t', b'x')"]
)
def test_call_from_the_thread_pool_is_an_error(tmp_path, call):
    before = "cluster.create_topic('t'); producer = cluster.producer(linger_ms=50); import gevent\n"
    done = run(
        tmp_path, PATCH.format(""), IMPORT, OPEN, before, f"gevent.get_hub().threadpool.apply(lambda: {call})"
    )
    assert "IllegalStateError: streamlog cannot be used in gevent's thread pool" in done.stderr
