"""Tests that a forked child exits inherited `with` blocks quickly and silently, sparing its parent."""

import subprocess
import sys
from pathlib import Path

import pytest

LEAVING = """
import contextlib, os, socket, sys, streamlog

def main(path, leaves_by):
    with contextlib.ExitStack() as blocks:
        enter = blocks.enter_context
        cluster = enter(streamlog.open(path, sync="off"))
        for name in "orders", "bills":
            cluster.create_topic(name)
        producer = enter(cluster.producer(linger_ms=60_000))
        producer.send("orders", b"1").result()
        member = enter(cluster.consumer_group("billing", ["orders"]).consumer())
        alone = enter(cluster.consumer())
        alone.assign([("orders", 0)])
        reader = enter(enter(streamlog.open(path, mode="r")).consumer())
        reader.assign([("orders", 0)])
        for consumer in member, alone, reader:
            assert [record.value for record in consumer.poll(10)] == [b"1"]
        source = enter(cluster.consumer_group("copying", ["orders"], enable_auto_commit=False).consumer())
        copying = enter(cluster.producer(transactional_id="copying"))
        transaction = enter(copying.transaction(source))
        for record in source.poll(10):
            copying.send("bills", record.value)
        store = enter(cluster.state_store("totals"))
        store.write([(b"a", b"1")])
        listener = enter(cluster.listen())
        waiting = producer.send("orders", b"2")  # in a batch of the parent's

        child = os.fork()
        if child == 0:
            if leaves_by == "exit":
                sys.exit(3)
            return 3
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3

        assert waiting.result().offset == 1
        for consumer in member, alone, reader:
            assert [record.value for record in consumer.poll(10)] == [b"2"]
        transaction.commit()
        assert [record.value for record in cluster.topic("bills")[0].read()] == [b"1"]
        assert store.get(b"a") == b"1"
        with socket.create_connection(("127.0.0.1", listener.port), 10) as client:
            client.sendall(bytes.fromhex("0000000a 0012 0000 00000007 ffff"))  # ApiVersions
            assert client.recv(8)[4:] == bytes.fromhex("00000007")
    print("all left")
    return 0

sys.exit(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("leaves_by", ["exit", "return"])
def test_child_exits_silently_and_its_parent_continues(tmp_path: Path, leaves_by: str) -> None:
    program = [sys.executable, "-W", "ignore", "-c", LEAVING, str(tmp_path / "d"), leaves_by]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "all left\n", "")


LEAVING_IN_A_LOOP = """
import asyncio, os, sys, streamlog.aio

async def main(path):
    async with streamlog.aio.open(path, sync="off") as cluster:
        await cluster.create_topic("orders")
        group = cluster.consumer_group("billing", ["orders"])
        async with cluster.producer(transactional_id="copying") as copying, group.consumer() as member:
            await member.poll(0)
            async with copying.transaction():
                child = os.fork()
                if child == 0:
                    sys.exit(3)
                status = os.waitpid(child, 0)[1]
                os._exit(os.waitstatus_to_exitcode(status))  # the loop is of no use any more: asyncio shares it

async def exit_inside_the_task(path):
    try:
        await main(path)
    except SystemExit as exit:
        os._exit(exit.code)  # From Python 3.14, asyncio cannot finish a task in a forked child.

asyncio.run(exit_inside_the_task(sys.argv[1]))
"""


def test_child_exits_inherited_async_with_blocks(tmp_path: Path) -> None:
    program = [sys.executable, "-W", "ignore", "-c", LEAVING_IN_A_LOOP, str(tmp_path / "d")]
    ended = subprocess.run(program, capture_output=True, text=True, timeout=60)
    assert (ended.returncode, ended.stderr) == (3, "")
