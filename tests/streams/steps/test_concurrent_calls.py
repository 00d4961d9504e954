"""With `concurrency=`, calls overlap, while each key's calls, the output and the errors keep their order."""

import asyncio
import random
import threading
from collections import defaultdict

import pytest

from streamlog import Streams
from streamlog.errors import ConfigError, StreamProcessingError
from streamlog.streams.rows import async_calls
from streamlog.streams.rows.async_calls import AsyncRunner
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.running.main_loop import opened
from streamlog.streams.steps import concurrent_calls
from streamlog.streams.steps.concurrent_calls import ConcurrentCalls
from streamlog.testing import TopologyDriver
from tests.support.waiting import SECONDS_MAX


class Skipping:
    """A task that skips failed rows and records their positions."""

    def __init__(self):
        self.failed = []

    def judge(self, position, error, step):
        self.failed.append(position)


def call_all(function, keys, limit, task=None, returns_iterable=False):
    """Call a function with the index of each key, in one batch, and return the results."""
    indexes = list(range(len(keys)))
    runner = AsyncRunner("app")
    try:
        with runner.active():
            rows = RowBatch(keys, indexes, None, indexes, indexes)
            return ConcurrentCalls(function, limit, returns_iterable).computed(
                task or Skipping(), rows, "map"
            )[0]
    finally:
        runner.close()


@pytest.mark.parametrize("keys", [[None] * 12, [b"%d" % (n % 4) for n in range(12)]], ids=["no keys", "keys"])
def test_blocking_calls_overlap(keys):
    barrier = threading.Barrier(4, timeout=SECONDS_MAX)

    def meet(index):
        barrier.wait()
        return index

    def generate(index):
        yield meet(index)

    assert call_all(meet, keys, 4) == list(range(12))
    assert call_all(generate, keys, 4, returns_iterable=True) == [[index] for index in range(12)]
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("streamlog-app-call")]


def test_async_calls_overlap_up_to_the_limit():
    running, counts, full = set(), [], asyncio.Event()

    async def meet(index):
        running.add(index)
        counts.append(len(running))
        if len(running) == 4:
            full.set()
        await asyncio.wait_for(full.wait(), SECONDS_MAX)
        running.remove(index)
        return index

    assert call_all(meet, [None] * 40, 4) == list(range(40))
    assert max(counts) == 4


@pytest.mark.parametrize("seed", range(3))
def test_calls_for_a_key_run_one_at_a_time_in_order(seed):
    generator = random.Random(seed)
    keys = [b"%d" % generator.randrange(6) for _ in range(120)]
    pauses = [generator.randrange(30) for _ in keys]
    events, task = defaultdict(list), Skipping()

    async def call(index):
        events[keys[index]].append(index)
        for _ in range(pauses[index]):
            await asyncio.sleep(0)
        events[keys[index]].append(index)
        return index // bool(index % 7)

    assert call_all(call, keys, 5, task) == [index for index in range(120) if index % 7]
    assert task.failed == list(range(0, 120, 7))
    for key, seen in events.items():
        assert seen == [index for index in range(120) if keys[index] == key for _ in ("start", "end")]


def test_fatal_error_is_the_earliest_and_cancels_the_other_calls():
    class Raising:
        def judge(self, position, error, step):
            raise error

    later_failed, started, ended = asyncio.Event(), [], []

    async def call(index):
        started.append(index)
        try:
            if index == 2:
                later_failed.set()
            else:
                await (later_failed if index == 0 else asyncio.Event()).wait()
            raise KeyError(index)
        finally:
            ended.append(index)

    with pytest.raises(KeyError, match="0"):
        call_all(call, [b"a", b"b", b"c", b"a", b"c"], 8, Raising())
    assert started == [0, 1, 2] and ended == [2, 0, 1]


def results(cluster, step, function, concurrency, **options):
    app = Streams(cluster, "app", **options)
    getattr(app.stream("in", value="json"), step)(function, concurrency=concurrency).to("out")
    with TopologyDriver(app) as driver:
        for number in range(20):
            driver.send("in", number, key=[None, "a", "b"][number % 3], run=False)
        driver.run()
        letters = driver.records("dead") if "dead_letters" in options else []
        return driver.read("out"), [record.value for record in letters]


def repeated(number):
    return [number] * (6 // (number % 5) % 3)


async def repeated_async(number):
    return repeated(number)


@pytest.mark.parametrize("step", ["map", "filter", "flat_map", "peek"])
def test_results_and_errors_are_the_same_as_without_concurrency(cluster, step):
    expected = results(cluster, step, repeated, 1, dead_letters="dead")
    assert expected[0] and expected[1] == [b"0", b"5", b"10", b"15"]
    for function in (repeated, repeated_async, lambda number: repeated_async(number)):
        assert results(cluster, step, function, 8, dead_letters="dead") == expected
        with pytest.raises(StreamProcessingError, match=f"record 0 of in-0 failed in {step}"):
            results(cluster, step, function, 8)


@pytest.mark.parametrize("step", ["map", "filter", "flat_map", "peek"])
def test_steps_pass_their_concurrency_on(cluster, step):
    names = set()
    results(cluster, step, lambda number: [names.add(threading.current_thread().name)], 2)
    assert names and all("-call" in name for name in names)


@pytest.mark.parametrize("concurrency", [0, -1, 2.0, "8", True, None])
def test_invalid_concurrency_is_rejected(cluster, concurrency):
    with pytest.raises(ConfigError, match="an integer of at least 1"):
        Streams(cluster, "app").stream("in").map(len, concurrency=concurrency)


@pytest.mark.parametrize(("key", "overlaps"), [(None, True), (b"hot", False)])
def test_batches_grow_only_if_their_calls_can_overlap(cluster, monkeypatch, key, overlaps):
    """The simulated clock advances by one second for each round of calls."""

    class Clock:
        now_us = 0

        def monotonic_us(self):
            return self.now_us

        def monotonic_ms(self):
            return self.now_us // 1_000

    class Calls:
        def __init__(self, runner):
            self.runner, self.count, self._ends = runner, 0, []

        def start_in_thread(self, index, call, threads):
            self._ends.append((clock.now_us + 1_000_000, index))
            self.count += 1

        def wait(self):
            clock.now_us, index = self._ends.pop(0)
            self.count -= 1
            return index, (None, None)

    clock = Clock()
    monkeypatch.setattr(async_calls, "PendingCalls", Calls)
    monkeypatch.setattr(concurrent_calls, "SystemClock", lambda: clock)
    cluster.create_topic("in", partitions=4)
    with cluster.producer() as producer:
        for partition in range(4):
            producer.send_columns("in", [b""] * 300, [key] * 300, partition=partition)
    app = Streams(cluster, "app")
    app.stream("in").peek(len, concurrency=16)
    with opened(app.program) as engine:
        engine.clock, sizes = clock, []
        while len(sizes) < 4:
            if count := engine.step(0.05):
                sizes.append(count)
    assert sizes[-1] >= 4 * 16 if overlaps else sizes[-1] <= 4 * 3
