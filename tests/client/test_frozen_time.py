"""Under freezegun, dates can be written and the wall clock follows it, but timeouts use the real clock."""

import asyncio
import subprocess
import sys
import threading
from datetime import date, time, timedelta
from pathlib import Path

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
def test_only_the_wall_clock_stops_while_time_is_frozen(clock: Clock) -> None:
    before = clock.monotonic_ns(), clock.wall_ns()
    with freezegun.freeze_time(FROZEN):
        for now_ms, now_ns, before_ns in (
            (clock.monotonic_ms(), clock.monotonic_ns(), before[0]),
            (clock.monotonic_us() // 1_000, clock.monotonic_ns(), before[0]),
        ):
            assert before_ns // 1_000_000 <= now_ms <= now_ns // 1_000_000 < before_ns // 1_000_000 + 60_000
        assert (
            clock.wall_ms() == clock.wall_ns() // 1_000_000 == in_thread(clock.wall_ms).result() == FROZEN_MS
        )
    assert clock.wall_ns() >= before[1]


@pytest.mark.parametrize("options", [{}, {"auto_tick_seconds": 1}, {"tz_offset": 5}])
def test_wall_clock_follows_nested_and_moved_freezes_without_moving_them(options) -> None:
    wall_ns = SystemClock().wall_ns
    with freezegun.freeze_time("2020-01-01"), freezegun.freeze_time(FROZEN, **options) as frozen:
        assert wall_ns() == wall_ns() == FROZEN_MS * 1_000_000
        frozen.tick(timedelta(milliseconds=1))
        assert wall_ns() == (FROZEN_MS + 1) * 1_000_000


@pytest.mark.parametrize("cls", [date, time])
def test_subclass_of_a_date_or_time_is_written(cluster: Cluster, cls) -> None:
    topic = cluster.declare_topic("t", value=list[cls], partitions=2)
    topic.write([type("Own", (cls,), {})(1, 2, 3)])
    assert [record.value for record in topic.read()] == [[cls(1, 2, 3)]]


def test_program_observes_the_same_as_under_time_machine() -> None:
    """The first library in a process is active while streamlog is imported, which must have no lasting effect."""
    results = []
    for libraries in ("freezegun", "time-machine"), ("time-machine", "freezegun"):
        command = [sys.executable, Path(__file__).with_name("frozen_program.py"), *libraries]
        lines = subprocess.run(command, check=True, timeout=120, stdout=subprocess.PIPE).stdout.splitlines()
        results += lines[: len(lines) // 2], lines[len(lines) // 2 :]
    assert b"[]" not in results[2] and results == [results[2]] * 4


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
            assert (record.timestamp == FROZEN_MS) == frozen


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


def test_timeouts_expire_if_imported_while_time_is_frozen() -> None:
    program = f"""
import freezegun
with freezegun.freeze_time("{FROZEN}"):
    import streamlog
    from streamlog.runtime.clock import SystemClock
    assert SystemClock().wall_ms() == {FROZEN_MS}
    before = SystemClock().monotonic_ns()
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        assert cluster.consumer_group("billing", ["orders"]).consumer().poll(0.01) == []
    assert SystemClock().monotonic_ns() >= before + 10_000_000
assert SystemClock().wall_ms() > {FROZEN_MS} + 86_400_000
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_freeze_does_not_resolve_the_lazy_imports():
    program = """if True:
        import sys, freezegun, streamlog
        for _ in range(3):
            with freezegun.freeze_time("2020-01-01"), streamlog.open(":memory:") as cluster:
                cluster.create_topic("t").write(b"")
        print([name for name in ("streamlog.sql.session", "streamlog.wire", "flask") if name in sys.modules])
    """
    assert subprocess.check_output([sys.executable, "-c", program], text=True).strip() == "[]"
