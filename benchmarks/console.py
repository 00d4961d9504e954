"""Measure the web console against its targets: `python -m benchmarks.console [--quick] [PART ...]`.

pages      every page of a cluster with 1,000 topics, and the sampler's share of a core
records    the newest records of a large topic, and filtering compared with the same condition in SQL
tabs       the throughput that three open tabs cost a producer in the same process
failover   the time from a crash until a poll shows the new leaders
memory     the sampler's memory after one and after two simulated hours

Requests go over HTTP. Times are elapsed times unless they are labelled CPU, so use an idle machine.
"""

import argparse
import json
import multiprocessing
import statistics
import subprocess
import sys
import time
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from http.client import HTTPConnection
from multiprocessing.connection import Connection
from tempfile import TemporaryDirectory
from typing import Any, Final
from urllib.parse import quote_plus

import streamlog
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.ui.sampling.sampler import Sampler

Result = tuple[str, float, str, str, float]
"""A name, a value and its unit, and the target: "<" or ">" and a limit."""

SYNC: Final = "off"
"""The mode of every cluster here. Without waits for the disk, the console's cost is at its most visible."""

TURN_SECONDS: Final = 0.037
"""Short, and not in step with the polls of the tabs."""

PAGES = (
    *("/", "/flow", "/topics", "/topics?sort=rate&page=7", "/topics/t7/messages", "/topics/t7/partitions"),
    *("/topics/t7/readers", "/topics/t7/options", "/groups", "/group?name=g1", "/brokers", "/connectors"),
    *("/letters", "/schemas", "/sql", "/metrics", "/metrics?q=size", "/jump?q=99"),
)
TABS = """
import sys, time
from http.client import HTTPConnection
connection = HTTPConnection("127.0.0.1", int(sys.argv[1]))
while True:
    for path in ("/?", "/flow?", "/topics/t/messages?follow=1&"):
        started = time.monotonic()
        connection.request("GET", f"{path}token={sys.argv[2]}", headers={"X-Console": "poll"})
        response = connection.getresponse()
        assert response.read() and response.status == 200
        time.sleep(max(0, started + 1 / 3 - time.monotonic()))
"""


class Browser:
    """Requests the pages of a console over one connection."""

    def __init__(self, console: Any) -> None:
        self.token = console.url.partition("token=")[2]
        self._connection = HTTPConnection("127.0.0.1", console.port)

    def get(self, path: str, is_poll: bool = False) -> bytes:
        url = f"{path}{'&' if '?' in path else '?'}token={self.token}"
        self._connection.request("GET", url, headers={"X-Console": "poll"} if is_poll else {})
        response = self._connection.getresponse()
        body = response.read()
        assert response.status == 200, (path, body)
        return body


def timed(call: Callable[[], object], repeats: int, clock: Callable[[], float] = time.perf_counter) -> float:
    """Return the median time of a call in milliseconds, after one call to warm up."""
    times = []
    for _ in range(repeats + 1):
        started = clock()
        call()
        times.append((clock() - started) * 1000)
    return statistics.median(times[1:])


def values(count: int) -> list[bytes]:
    return [b'{"id":%d,"total":%d,"country":"FI","status":"PAID"}' % (n, n % 500) for n in range(count)]


def create_topics(cluster: streamlog.Cluster, count: int, groups: int) -> None:
    with cluster.producer() as producer:
        for number in range(count):
            cluster.create_topic(f"t{number}", partitions=4)
            producer.send_columns(f"t{number}", values(20))
    for number in range(groups):
        cluster.consumer_group(f"g{number}", [f"t{number}", f"t{number + 1}"]).reset_offsets("earliest")


def pages(directory: str, is_quick: bool) -> Iterator[Result]:
    with streamlog.open(directory, sync=SYNC) as cluster:
        create_topics(cluster, 1_000, 50)
        with cluster.ui() as console:
            browser, seconds = Browser(console), 8 if is_quick else 60
            for label, clock in (("", time.perf_counter), (", CPU", time.process_time)):
                times = {path: timed(lambda path=path: browser.get(path), 3, clock) for path in PAGES}
                slowest = max(times, key=times.__getitem__)
                yield f"slowest page with 1,000 topics ({slowest}){label}", times[slowest], "ms", "<", 100
            started = time.process_time()
            time.sleep(seconds)
            yield (
                "sampler with 4,000 partitions, CPU",
                (time.process_time() - started) / seconds * 100,
                "%",
                "<",
                3,
            )


def records(directory: str, is_quick: bool) -> Iterator[Result]:
    count, batch = 2_000_000 if is_quick else 10_000_000, values(10_000)
    with streamlog.open(directory, sync=SYNC) as cluster:
        cluster.create_topic("t", partitions=4)
        with cluster.producer() as producer:
            producer.send("t", b'{"id":-1,"total":900,"country":"SE","status":"PAID"}', partition=0)
            for number in range(count // len(batch)):
                producer.send_columns("t", batch, partition=number % 4)
        with cluster.ui() as console:
            browser, condition = Browser(console), "total > 800 AND country IN ('FI', 'SE')"

            def newest() -> None:
                assert browser.get("/topics/t/messages").count(b"data-row") == 50

            def search() -> None:
                path = "/topics/t/messages.json?q=" + quote_plus(f"WHERE {condition}")
                page = json.loads(browser.get(path))
                while page["search"]["is_running"]:
                    page = json.loads(browser.get(path, is_poll=True))
                assert len(page["records"]) == 1 and page["search"]["scanned"] == count + 1

            def select() -> None:
                assert len(cluster.sql(f"SELECT * FROM t WHERE {condition}")) == 1

            yield f"newest records of {count:,}", timed(newest, 5), "ms", "<", 100
            yield f"newest records of {count:,}, CPU", timed(newest, 5, time.process_time), "ms", "<", 100
            sql_ms, search_ms = (timed(one, 2, time.process_time) for one in (select, search))
            yield "speed of a filter relative to SQL, CPU", sql_ms / search_ms, "", ">", 0.8


def produce_on_request(directory: str, pipe: Connection) -> None:
    """Run in a child process. A number is the time to send for, and a boolean opens or closes three tabs."""
    batch = values(100)
    with (
        streamlog.open(directory, sync=SYNC) as cluster,
        cluster.producer() as producer,
        ExitStack() as opened,
    ):
        cluster.create_topic("t", partitions=4, retention_bytes=5_000_000)
        create_topics(cluster, 10, 5)
        while (request := pipe.recv()) is not None:
            started, count = time.perf_counter(), 0
            if request is True:
                console = opened.enter_context(cluster.ui())
                command = [sys.executable, "-c", TABS, str(console.port), Browser(console).token]
                browser = opened.enter_context(subprocess.Popen(command))
                opened.callback(browser.kill)
            elif request is False:
                assert browser.poll() is None
                opened.close()
            else:
                while time.perf_counter() - started < request:
                    for value in batch:
                        producer.send("t", value, key=value[:9])
                    producer.flush()
                    count += len(batch)
            pipe.send((count, time.perf_counter() - started, time.process_time() - time.thread_time()))


def tabs(directory: str, is_quick: bool) -> Iterator[Result]:
    """Measure the CPU time of the console, and what a producer that saturates the interpreter loses to it.

    The machine's speed changes by more than the target from one second to the next. Two processes therefore
    take short turns, one with the console and one without, and then exchange these roles.
    """
    context, pipes, children = multiprocessing.get_context("spawn"), [], []
    for name in "ab":
        pipe, childs_end = context.Pipe()
        pipes.append(pipe)
        children.append(
            context.Process(target=produce_on_request, args=(directory + name, childs_end), daemon=True)
        )
        children[-1].start()
        childs_end.close()

    def call(pipe: Connection, request: float) -> tuple[int, float, float]:
        pipe.send(request)
        return pipe.recv()

    def rate(slices: Sequence[tuple[int, float, float]]) -> float:
        return sum(one[0] for one in slices) / sum(one[1] for one in slices)

    ratios, shares = [], []
    for watched, alone in [pipes, pipes[::-1]] * (1 if is_quick else 2):
        call(watched, True)
        for pipe in (watched, alone):
            call(pipe, 1.5)  # each tab loads once, and the topic reaches its retention limit
        started = time.perf_counter()
        turns = [
            (call(watched, TURN_SECONDS), call(alone, TURN_SECONDS)) for _ in range(50 if is_quick else 150)
        ]
        seconds = time.perf_counter() - started
        call(watched, False)
        with_tabs, without = zip(*turns, strict=True)
        ratios.append(rate(with_tabs) / rate(without))
        shares.append((with_tabs[-1][2] - with_tabs[0][2] - without[-1][2] + without[0][2]) / seconds)
    for pipe, child in zip(pipes, children, strict=True):
        pipe.send(None)
        child.join()
    yield "three tabs and the sampler, CPU", statistics.mean(shares) * 100, "%", "<", 5
    yield (
        "loss of producer throughput with three tabs",
        (1 - statistics.geometric_mean(ratios)) * 100,
        "%",
        "<",
        5,
    )


def failover(directory: str, is_quick: bool) -> Iterator[Result]:
    with streamlog.open(directory, brokers=3, sync=SYNC) as cluster:
        cluster.create_topic("t", partitions=12, replication_factor=3)
        with cluster.ui() as console:
            browser, started = Browser(console), time.perf_counter()
            cluster.brokers[1].crash()
            while any(
                one["state"]["leader"] in (1, None)
                for one in json.loads(browser.get("/brokers.json", is_poll=True))["partitions"]
            ):
                time.sleep(0.01)
            yield (
                "new leaders shown, plus a second until the next poll",
                time.perf_counter() - started + 1,
                "s",
                "<",
                2,
            )


def memory(directory: str, is_quick: bool) -> Iterator[Result]:
    clock, step_ms = ManualClock(time.time_ns() // 1_000_000), 30_000 if is_quick else 2_000
    with streamlog.open(directory, sync=SYNC) as cluster, cluster.producer() as producer:
        create_topics(cluster, 5, 2)
        sampler, sizes = Sampler(cluster, ThreadedRuntime(clock), False), []
        tracemalloc.start()
        for _ in range(2):
            for _ in range(3_630_000 // step_ms):
                producer.send("t0", b"{}").result()
                clock.advance(step_ms)
                for probe in sampler.probes:
                    probe.step(clock.monotonic_ms())
            traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/streamlog/ui/*")])
            sizes.append(sum(one.size for one in traces.statistics("filename")))
        tracemalloc.stop()
        yield (
            f"growth of the sampler's {sizes[0] / 1000:.0f} kB in the second hour",
            (sizes[1] / sizes[0] - 1) * 100,
            "%",
            "<",
            5,
        )


PARTS = {part.__name__: part for part in (pages, records, tabs, failover, memory)}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.console", description=__doc__.splitlines()[0])
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)} (default: all)")
    parser.add_argument("--quick", action="store_true", help="use fewer records and shorter periods")
    arguments, misses = parser.parse_args(), 0
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"unknown part {unknown.pop()!r}")
    for name in arguments.parts or PARTS:
        with TemporaryDirectory(prefix="streamlog-console-") as directory:
            for label, value, unit, sign, limit in PARTS[name](f"{directory}/data", arguments.quick):
                is_met = value < limit if sign == "<" else value >= limit
                misses += not is_met
                print(
                    f"{label:66} {value:8.2f} {unit:2}  target {sign} {limit}  {'met' if is_met else 'MISSED'}",
                    flush=True,
                )
    return int(misses > 0)


if __name__ == "__main__":
    sys.exit(main())
