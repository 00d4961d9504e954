"""Tests that timeouts use the real clock when a test freezes or moves time, for example with freezegun."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from datetime import timedelta

import freezegun
import pytest

import streamlog
import streamlog.aio
from streamlog import Cluster, Topic
from streamlog.runtime.clock import Clock, SystemClock
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.testing.moving_clock import MovingClock
from tests.broker.builders import in_thread

FROZEN = "2024-02-29"
FROZEN_MS = 1_709_164_800_000


@pytest.mark.parametrize("clock", [SystemClock(), MovingClock()], ids=lambda clock: type(clock).__name__)
def test_clocks_keep_running_and_agree_while_time_is_frozen(clock: Clock) -> None:
    before = clock.monotonic_ns(), clock.wall_ns()
    with freezegun.freeze_time(FROZEN):
        for now_ms, now_ns, before_ns in (
            (clock.monotonic_ms(), clock.monotonic_ns(), before[0]),
            (clock.monotonic_us() // 1_000, clock.monotonic_ns(), before[0]),
            (clock.wall_ms(), clock.wall_ns(), before[1]),
        ):
            assert before_ns // 1_000_000 <= now_ms <= now_ns // 1_000_000 < before_ns // 1_000_000 + 60_000


def test_linger_and_timeouts_expire_while_time_is_frozen(cluster: Cluster, single: Topic) -> None:
    with cluster.producer() as producer, cluster.consumer_group("billing", ["single"]).consumer() as consumer:
        for frozen in (True, False):
            sent = threading.Event()
            with freezegun.freeze_time(FROZEN) if frozen else threading.Lock():
                producer.send("single", b"x").add_done_callback(lambda _, sent=sent: sent.set())
                assert sent.wait(10), "a record that nobody waits for"
                [record] = in_thread(lambda: consumer.poll(10)).result()
                assert in_thread(lambda: consumer.poll(0.01)).result() == []
                consumer.commit()
            assert record.timestamp > FROZEN_MS + 86_400_000, "stamped as all others are"


def test_advancing_frozen_time_expires_no_timeout(cluster: Cluster, single: Topic) -> None:
    """This covers a member's session, `max_poll_interval_ms` and a poll that is already waiting."""
    group = cluster.consumer_group("billing", ["single"])
    with cluster.producer() as producer, group.consumer() as consumer:
        consumer.poll(0.01)
        with freezegun.freeze_time(FROZEN) as frozen:
            polling = in_thread(lambda: consumer.poll(10))
            frozen.tick(timedelta(days=1_000))
            producer.send("single", b"x").result(timeout=10)
            assert [record.value for record in polling.result()] == [b"x"]
        consumer.commit()
        assert len(group.members()) == 1 and group.offsets() == {("single", 0): 1}


def test_jump_of_the_loop_clock_causes_no_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    gate, commit = threading.Event(), WriteTransaction.commit

    async def wait() -> None:
        loop = asyncio.get_running_loop()
        now, jumped = loop.time, 0.0
        loop.time = lambda: now() + jumped  # type: ignore[method-assign]
        async with streamlog.aio.open(":memory:", sync="off") as cluster:
            await cluster.create_topic("single")
            async with cluster.producer() as producer, cluster.consumer() as consumer:
                await consumer.assign([("single", 0)])
                assert await consumer.poll(0.01) == []
                monkeypatch.setattr(
                    WriteTransaction, "commit", lambda transaction: (gate.wait(10), commit(transaction))[1]
                )
                writing = asyncio.ensure_future(producer.send("single", b"x"))
                polling = asyncio.ensure_future(consumer.poll(10))
                await asyncio.sleep(0.05)  # both wait, each with a timer
                jumped = 1e9
                await asyncio.sleep(0.05)
                assert not writing.done() and not polling.done()
                gate.set()
                assert (await writing).offset == 0 and [record.value for record in await polling] == [b"x"]

    asyncio.run(wait())


def test_real_clock_is_used_if_imported_while_time_is_frozen() -> None:
    program = f"""
import freezegun
with freezegun.freeze_time("{FROZEN}"):
    import streamlog
    from streamlog.runtime.clock import SystemClock
    assert SystemClock().wall_ms() > {FROZEN_MS} + 86_400_000
    before = SystemClock().monotonic_ns()
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        assert cluster.consumer_group("billing", ["orders"]).consumer().poll(0.01) == []
    assert SystemClock().monotonic_ns() >= before + 10_000_000
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
