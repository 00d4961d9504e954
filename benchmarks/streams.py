"""Compare `streamlog.Streams` with other stream processors, in records per second of CPU time.

    words      count words in lines of eight, from a vocabulary of 5,000
    windows    count clicks by user and minute, with clicks up to two seconds out of order
    sums       the same, also summing a JSON field
    join       join clicks with a table of 10,000 users, with JSON output

CPU time is used because the machine may be shared and some systems use several threads.

streamlog reads a topic and writes its results, changelog and progress in transactions. Quix Streams and Kafka
Streams do the same over the network, at least once, against `streamlog serve`, whose time is excluded.
Bytewax and Pathway read lists and files, and write nothing.

For Kafka Streams, the result is the difference between a run with three times the records and a normal run,
which excludes JVM startup and warm-up. The other systems get fewer records because they are slower; none of
them has a higher rate with more.
"""

import importlib
import json
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from benchmarks import common, stores
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.peers import run_peer

USERS = 10_000
WORDS = 5_000
FIRST_MS = 1_700_000_000_000
RECORDS = {"words": 250_000, "windows": 1_000_000, "sums": 1_000_000, "join": 1_000_000}
PEER_RECORDS = {"pathway": 200_000, "bytewax": 20_000, "quix": 20_000}
WARM_UP_TOPIC = "warm"
"""A small topic that is processed first, so that lazy imports are not timed."""


class Click(msgspec.Struct):
    user: str
    page: str


class User(msgspec.Struct):
    country: str


def _lines(count: int) -> list[bytes]:
    rng = random.Random(1)
    words = [f"word{number}" for number in range(WORDS)]
    return [" ".join(words[int(rng.random() ** 2 * WORDS)] for _ in range(8)).encode() for _ in range(count)]


def _clicks(count: int, users: int = USERS) -> tuple[list[bytes], list[bytes], list[int]]:
    """Return the keys, values and timestamps of `count` clicks."""
    rng = random.Random(2)
    keys, values, times = [], [], []
    for number in range(count):
        user = b"user-%d" % int(rng.random() ** 2 * users)
        times.append(FIRST_MS + number * 10 - rng.randint(0, 2_000))
        keys.append(user)
        values.append(
            b'{"user":"%b","page":"/p/%d","ms":%d,"price":%.2f,"ts":%d}'
            % (user, rng.randrange(500), rng.randrange(5_000), rng.random() * 100, times[-1])
        )
    return keys, values, times


def _users() -> tuple[list[bytes], list[bytes]]:
    numbers = range(USERS)
    return (
        [b"user-%d" % number for number in numbers],
        [
            b'{"user":"user-%d","country":"c%d","tier":%d}' % (number, number % 50, number % 3)
            for number in numbers
        ],
    )


# ---------------------------------------------------------------- streamlog


def _fill(cluster: Any, topic: str, values: list[bytes], keys: Any = None, times: Any = FIRST_MS) -> None:
    if topic not in cluster.topics:
        cluster.create_topic(topic, partitions=1, config={"retention.ms": -1})
    with cluster.producer() as producer:
        producer.send_columns(topic, values, keys, timestamps=times)


def _program(cluster: Any, program: str, topic: str, name: str) -> Any:
    streams = importlib.import_module("streamlog.streams")
    app = streams.Streams(cluster, name)
    if program == "words":
        app.stream(topic, value="str").flat_map(str.split).group_by(streams.col).count("n").to("out")
    elif program == "join":
        users = app.table("users", value=User)
        app.stream(topic, value=Click).join(
            users, lambda click, user: {"user": click.user, "page": click.page, "country": user.country}
        ).to("out")
    else:
        clicks = app.stream(topic, value="json" if program == "sums" else None)
        minutes = clicks.group_by_key().window(streams.tumbling("1m", grace="10s"))
        if program == "windows":
            minutes.count("n").to("out")
        else:
            minutes.aggregate("n", n=streams.count(), ms=streams.sum_(streams.col.ms)).to("out")
    return app


def _run(cluster: Any, program: str, topic: str, name: str) -> float:
    """Run a program to the end of its input, including the last commit, and return the CPU seconds."""
    app = _program(cluster, program, topic, name)
    started = time.process_time()
    app.run(stop_at_end=True)
    return time.process_time() - started


def streamlog(cell: Cell, program: str, count: int = 0, users: int = USERS) -> Metrics:
    count = cell.scaled(count or RECORDS[program])
    with common.open_cluster(cell) as cluster:
        if program == "join":
            keys, values = _users()
            _fill(cluster, "users", values, keys, 1)
        for topic, size in ((WARM_UP_TOPIC, 5_000), ("in", count)):
            if program == "words":
                _fill(cluster, topic, _lines(size))
            else:
                keys, values, times = _clicks(size, users)
                _fill(cluster, topic, values, keys, times)
            seconds = _run(cluster, program, topic, f"bench-{topic}")
    return {"records_per_processor_s": count / seconds, "processor_us": seconds / count * 1e6}


# ---------------------------------------------------------------- peers


def peer(cell: Cell, program: str, name: str) -> Metrics:
    count = cell.scaled(PEER_RECORDS[name], PEER_RECORDS[name] // 4)
    keys, clicks, times = _clicks(count)
    user_keys, users = _users()
    lines = _lines(count)
    if name == "quix":
        found = _run_quix(cell, program, count, (keys, clicks, times), (user_keys, users), lines)
    else:
        paths = []
        for file, values in (("lines", lines), ("clicks", clicks), ("users", users)):
            folder = cell.directory / file
            folder.mkdir()
            paths.append(folder / "part")
            paths[-1].write_bytes(b"\n".join(values) + b"\n")
        found = run_peer(name, program, *paths)
    seconds = found["processor_s"]
    return {
        "records_per_processor_s": found["records"] / seconds,
        "processor_us": seconds / found["records"] * 1e6,
    }


def _run_quix(
    cell: Cell, program: str, count: int, clicks: Any, users: Any, lines: list[bytes]
) -> dict[str, float]:
    with common.library().open(cell.directory / "served", sync=cell.sync) as cluster:
        _fill(cluster, "clicks", clicks[1], clicks[0], clicks[2])
        _fill(cluster, "users", users[1], users[0], FIRST_MS - 10_000)
        _fill(cluster, "lines", [b'"%b"' % line for line in lines], [b"k"] * count)
    total = {"words": 8 * count, "join": count + USERS}.get(program, count)  # Quix counts outputs.
    with _served(cell.directory / "served", cell.sync) as address:
        return run_peer("quix", program, address, total, cell.directory / "state")


@contextmanager
def _served(directory: Path, sync: stores.Sync) -> Iterator[str]:
    """Serve a directory with `streamlog serve`, and yield the bootstrap address."""
    command = [sys.executable, "-m", "streamlog", "--dir", str(directory), "--json", "serve"]
    server = subprocess.Popen([*command, "--port", "0", "--sync", sync], stdout=subprocess.PIPE, text=True)
    try:
        assert server.stdout is not None
        yield json.loads(server.stdout.readline())["bootstrap_servers"]
    finally:
        server.terminate()
        server.wait()


def kafka_streams(cell: Cell, program: str) -> Metrics:
    """Measure the CPU time for the last two thirds of the records, when the JVM has warmed up."""
    count = cell.scaled(RECORDS[program])
    keys, clicks, times = _clicks(0 if program == "words" else 3 * count)
    lines = _lines(3 * count if program == "words" else 0)
    user_keys, users = _users()
    directory, seconds = cell.directory / "served", []
    for part in (slice(count), slice(count, 3 * count)):
        with common.library().open(directory, sync=cell.sync) as cluster:
            if not seconds:
                cluster.create_topic("out")
                _fill(cluster, "users", users, user_keys, 1)
            if program == "words":
                _fill(cluster, "lines", lines[part])
            else:
                _fill(cluster, "clicks", clicks[part], keys[part], times[part])
        with _served(directory, cell.sync) as address:
            found = run_peer("kafka-streams", program, address, part.stop, cell.directory / "state")
            seconds.append(found["processor_s"])
    cpu_seconds = seconds[1] - seconds[0]
    return {
        "records_per_processor_s": 2 * count / cpu_seconds,
        "processor_us": cpu_seconds / (2 * count) * 1e6,
        "first_processor_s": seconds[0],
    }


# ---------------------------------------------------------------- latency and import


def latency(cell: Cell) -> Metrics:
    """Measure the time from sending a record until a `read_committed` consumer receives its result.

    The application runs in the background.
    """
    streams = importlib.import_module("streamlog.streams")
    latencies_us = []
    with common.open_cluster(cell) as cluster:
        for topic in ("in", "out"):
            cluster.create_topic(topic)
        app = streams.Streams(cluster, "bench")
        app.stream("in").group_by_key().count("n").to("out")
        with (
            app,
            cluster.producer() as producer,
            common.reader(
                cluster, topic="out", stop_at_end=False, isolation_level="read_committed"
            ) as reader,
        ):
            for _ in range(cell.scaled(3_000)):
                started = time.perf_counter()
                producer.send("in", b"value", key=b"key").result()
                while not reader.poll(1.0):
                    pass
                latencies_us.append((time.perf_counter() - started) * 1e6)
    latencies_us = sorted(latencies_us[len(latencies_us) // 10 :])
    return {
        "p50_us": latencies_us[len(latencies_us) // 2],
        "p99_us": latencies_us[len(latencies_us) * 99 // 100],
    }


_IMPORT = """
import time, streamlog
streamlog.open
started = time.process_time()
import streamlog.streams
print((time.process_time() - started) * 1e3)
"""


def import_time(cell: Cell) -> Metrics:
    """Time `import streamlog.streams` with cached bytecode, as the median of several new interpreters."""
    tries = []
    for _ in range(8):
        result = subprocess.run(
            [sys.executable, "-c", _IMPORT],
            env={"PYTHONPYCACHEPREFIX": str(cell.directory), "PYTHONPATH": str(Path.cwd())},
            capture_output=True,
            text=True,
            check=True,
        )
        tries.append(float(result.stdout))
    return {"import_ms": sorted(tries[1:])[len(tries) // 2 - 1]}


_MINIMUM_RATIOS = {
    "words": {"Pathway": 5, "Bytewax": 7, "Quix Streams": 40, "Kafka Streams": 15},
    "windows": {"Pathway": 7, "Bytewax": 50, "Quix Streams": 100, "Kafka Streams": 4},
    "sums": {},
    "join": {"Pathway": 2, "Bytewax": 3, "Quix Streams": 30, "Kafka Streams": 2},
}
_PEERS = [
    ("Pathway", "pathway", stores.MEMORY),
    ("Bytewax", "bytewax", stores.MEMORY),
    ("Quix Streams", "quix", stores.STREAMLOG_BROKER),
]

BENCHES = [
    Bench(
        f"streams, {program}",
        "streams",
        [
            Contestant("streamlog", partial(streamlog, program=program)),
            *(
                Contestant(name, partial(peer, program=program, name=key), store)
                for name, key, store in _PEERS
            ),
            *(
                [
                    Contestant(
                        "Kafka Streams", partial(kafka_streams, program=program), stores.STREAMLOG_BROKER
                    )
                ]
                if minimum_ratios
                else []
            ),
        ],
        [
            Goal("records_per_processor_s", "streamlog", at_least=ratio, of=name)
            for name, ratio in minimum_ratios.items()
        ],
    )
    for program, minimum_ratios in _MINIMUM_RATIOS.items()
] + [
    Bench(
        "streams, ten times as much",
        "streams",
        [
            Contestant("100,000 records", partial(streamlog, program="windows", count=100_000)),
            Contestant("1,000,000 records", partial(streamlog, program="windows", count=1_000_000)),
            Contestant(
                "1,000,000 records, ten times the keys",
                partial(streamlog, program="windows", count=1_000_000, users=10 * USERS),
            ),
        ],
        [
            Goal("processor_us", "1,000,000 records", at_most=1.2, of="100,000 records"),
            Goal("processor_us", "1,000,000 records, ten times the keys", at_most=12, of="1,000,000 records"),
        ],
    ),
    Bench(
        "streams, one record to its committed result",
        "streams",
        [Contestant("streamlog", latency)],
        [Goal("p50_us", "streamlog", at_most=1_000)],
    ),
    Bench(
        "streams, import",
        "streams",
        [Contestant("streamlog.streams", import_time)],
        [Goal("import_ms", "streamlog.streams", at_most=20)],
    ),
]
