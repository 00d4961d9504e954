"""Shared directories, next to an exclusive cluster and to SQLite with the same number of writer processes.

    python -m benchmarks.sharing [throughput overhead reading transactions latency takeover] [--repeats 3]

SQLite runs in WAL mode, with synchronous=FULL for sync="full" and OFF for "off", and commits each INSERT or
each list. Records have 100 bytes, and lists 1,000 records. The routes take turns. A rate is all records of
one run over its whole elapsed time, which includes the checkpoints of both systems. Ratios are computed within
each repeat, and reported as the median with the range. CPU time includes the owner's.
"""

import argparse
import json
import os
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from importlib.util import find_spec

import streamlog
from streamlog.backends.local.admin import brokers_of

VALUE, LIST_RECORDS = b"x" * 100, 1_000
RUN_SECONDS = 3.0
CPU_RUN_SECONDS = 0.08
"""CPU times are compared in many short runs, because their differences are smaller than the machine's drift."""


# -- the processes -------------------------------------------------------------------------------------------


def report(*values):
    print(json.dumps(values), flush=True)


def open_route(route, place, sync):
    if route == "kafka":
        return streamlog.connect(place)
    return streamlog.open(place, sync=sync, shared=route != "exclusive")


def open_database(place, sync):
    connection = sqlite3.connect(place + ".db", timeout=60, isolation_level=None)
    connection.execute(f"PRAGMA synchronous={sync}")
    return connection


def compute(seconds):
    """Run a Python loop for that long, and return the number of iterations."""
    loops, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        sum(number * number for number in range(1_000))
        loops += 1
    return loops


def owner(route, place, sync):
    """Create the topic or table, and report the CPU time and the number of commits for each empty line of input.

    Any other line has the arguments of `Writers.compute_for`.
    """
    if route == "sqlite":
        connection = open_database(place, sync)
        connection.executescript(
            "PRAGMA journal_mode=WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, value BLOB)"
        )
    else:
        cluster = open_route("exclusive" if route == "kafka" else route, place, sync)
        cluster.create_topic("t", exist_ok=True)
        place = "kafka://" + cluster.listen(insecure=True).bootstrap_servers if route == "kafka" else place
    report(place)
    for line in sys.stdin:
        if line.strip():
            seconds, threads = json.loads(line)
            with ThreadPoolExecutor() as pool:
                report(sum(pool.map(compute, [seconds] * threads)))
            continue
        commits = 0 if route == "sqlite" else brokers_of(cluster).broker.environment.last_transaction_id()
        report(time.process_time(), commits)


def sender(route, place, sync, kind):
    """Return a function that sends and waits once."""
    if route == "sqlite":
        connection, rows = open_database(place, sync), [(VALUE,)] * LIST_RECORDS

        def insert_many():
            connection.execute("BEGIN IMMEDIATE")
            connection.executemany("INSERT INTO t (value) VALUES (?)", rows)
            connection.execute("COMMIT")

        def insert(value=VALUE):
            connection.execute("INSERT INTO t (value) VALUES (?)", (value,))

        return insert_many if kind == "list" else insert
    cluster, pairs = open_route(route, place, sync), [(None, VALUE)] * LIST_RECORDS
    cluster.create_topic("t", exist_ok=True)
    if route == "successor":
        report()
        while not cluster.is_owner:
            time.sleep(0.01)
    producer = cluster.producer(transactional_id=f"w{os.getpid()}" if kind == "transaction" else None)

    def transaction():
        with producer.transaction():
            producer.send("t", VALUE)

    if kind == "list":
        return lambda: producer.send_many("t", pairs).result()
    return transaction if kind == "transaction" else lambda value=VALUE: producer.send("t", value).result()


def writer(route, place, sync, kind):
    """For each line of input, send for that many seconds, with that pause after each send."""
    send = sender(route, place, sync, kind)
    for _ in range(3):
        send()
    report()
    for seconds, pause in map(json.loads, sys.stdin):
        waits, cpu, begun = [], time.process_time(), time.monotonic()
        while (now := time.monotonic()) < begun + seconds:
            send()
            waits.append(time.monotonic() - now)
            if pause:
                time.sleep(pause)
        records = len(waits) * (LIST_RECORDS if kind == "list" else 1)
        report(records, begun, now, time.process_time() - cpu, waits)


def pinger(route, place, sync, count):
    send = sender(route, place, sync, "single")
    for _ in range(count):
        time.sleep(0.0071)
        send(b"%d" % time.monotonic_ns())
    sys.stdin.read()


def follower(route, place, sync, count):
    """Report the median time from a send until this process has the record."""
    delays = []
    if route == "sqlite":  # a queue on SQLite has to poll
        connection, last = open_database(place, sync), 0
        report()
        while len(delays) < count:
            time.sleep(0.001)
            rows = connection.execute("SELECT id, value FROM t WHERE id > ?", (last,)).fetchall()
            delays += [time.monotonic_ns() - int(value) for _, value in rows]
            last = rows[-1][0] if rows else last
    else:
        consumer = open_route(route, place, sync).consumer()
        consumer.assign([("t", 0)])
        consumer.poll(0.3)
        report()
        while len(delays) < count:
            delays += [time.monotonic_ns() - int(record.value) for record in consumer.poll(1)]
    report(statistics.median(delays[5:]) / 1e6)


def reader(route, place, sync, count):
    """Read the topic with a new consumer for each line of input, and report the CPU time."""
    cluster = open_route(route, place, sync)
    report()
    for _ in sys.stdin:
        cpu, left = time.process_time(), count
        with cluster.consumer() as consumer:
            consumer.assign([("t", 0)])
            while left:
                left -= len(consumer.poll(1))
        report(time.process_time() - cpu)


def survivor(route, place, sync):
    """Send one more record after a line of input, and report when it was acknowledged."""
    send = sender(route, place, sync, "single")
    send()
    report()
    input()
    send()
    report(time.monotonic())
    sys.stdin.read()


# -- the measurements ----------------------------------------------------------------------------------------


class Run:
    """The processes of one measurement, and their directory."""

    def __init__(self, parent=None, environment=None):
        self.parent, self.environment = parent, os.environ | (environment or {})

    def __enter__(self):
        self.folder, self.processes = tempfile.TemporaryDirectory(dir=self.parent), []
        self.place = os.path.join(self.folder.name, "data")
        return self

    def start(self, *call):
        command = [sys.executable, "-m", "benchmarks.sharing", "--call", json.dumps(call)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.processes.append(subprocess.Popen(command, text=True, bufsize=1, env=self.environment, **pipes))
        return self.processes[-1]

    def __exit__(self, *_):
        for process in reversed(self.processes):
            process.kill()
            process.communicate()
        self.folder.cleanup()


def receive(process):
    return json.loads(process.stdout.readline())


def request(process):
    process.stdin.write("\n")
    return receive(process)


class Writers:
    """The writers on one route, and their owner."""

    def __init__(self, run, route, sync, kind, count):
        self.owner, place = None, run.place
        if route not in ("exclusive", "first"):
            self.owner = run.start("owner", route, place, sync)
            [place] = receive(self.owner)
        self.writers = [run.start("writer", route, place, sync, kind) for _ in range(count)]
        if route == "successor":
            receive(self.writers[0])
            self.owner = self.owner.kill()
        for process in self.writers:
            receive(process)

    def compute_for(self, seconds, threads):
        """Let the owner compute in that many threads, and return their number of iterations."""
        self.owner.stdin.write(f"{[seconds, threads]}\n")
        return receive(self.owner)[0]

    def write_for(self, seconds, pause=0, busy_threads=0):
        before = request(self.owner) if self.owner else (0, 0)
        for process in self.writers:
            process.stdin.write(f"{[seconds, pause]}\n")
        loops = self.compute_for(seconds, busy_threads) if busy_threads else 0
        records, begun, ended, cpu, waits = zip(*map(receive, self.writers), strict=True)
        after = request(self.owner) if self.owner else (0, 0)
        return {
            "rate": sum(records) / (max(ended) - min(begun)),
            "cpu_us": (sum(cpu) + after[0] - before[0]) / sum(records) * 1e6,
            "longest_ms": max(map(max, waits)) * 1e3,
            "waits": [wait for some in waits for wait in some],
            "loops": loops,
            "commits": (after[1] - before[1]) / sum(records),
        }


def alternate(repeats, seconds, sync, kind, *cases):
    """Return the figures of each (route, writers), as a list with a value for each repeat."""
    with ExitStack() as stack:
        everyone = [Writers(stack.enter_context(Run()), route, sync, kind, count) for route, count in cases]
        rounds = [[writers.write_for(seconds) for writers in everyone] for _ in range(repeats)]
    return {
        case: {name: [run[name] for run in runs] for name in runs[0]}
        for case, runs in zip(cases, zip(*rounds, strict=True), strict=True)
    }


def show(label, text, goal=""):
    print(f"{label:<44}{text}{f'   (goal: {goal})' if goal else ''}", flush=True)


def ratio(figures, case, other, name="rate"):
    ratios = [own / peer for own, peer in zip(figures[case][name], figures[other][name], strict=True)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} - {max(ratios):.2f})"


def rate(figures, case):
    return f"{statistics.median(figures[case]['rate']):,.0f}"


def throughput(options):
    counts = options.writers
    for kind, sync, goals in (
        ("single", "full", ("at least 0.6", "at least 1.2 with four")),
        ("list", "full", ("at least 0.6", "")),
        ("single", "off", ("", "")),
    ):
        cases = [(route, count) for count in counts for route in ("guest", "sqlite")]
        found = alternate(options.repeats, RUN_SECONDS, sync, kind, ("exclusive", 1), *cases)
        print(f"{kind} records, sync={sync}, records/s with {'/'.join(map(str, counts))} writers")
        show("  exclusive", rate(found, ("exclusive", 1)))
        for route in ("guest", "sqlite"):
            rates = " / ".join(rate(found, (route, count)) for count in counts)
            show(f"  {route}", f"{rates}; longest wait {max(found[route, counts[-1]]['longest_ms']):.1f} ms")
        fewest, most = counts[0], counts[-1]
        show(f"  {fewest} guest / exclusive", ratio(found, ("guest", fewest), ("exclusive", 1)), goals[0])
        show(f"  {most} guests / SQLite", ratio(found, ("guest", most), ("sqlite", most)), goals[1])


def overhead(options):
    cases = ("exclusive", 1), ("first", 1), ("successor", 1)
    found = alternate(9 * options.repeats, CPU_RUN_SECONDS, "off", "single", *cases)
    for case, label in zip(cases[1:], ("first opener", "successor's new producer"), strict=True):
        show(f"{label} / exclusive, CPU", ratio(found, case, cases[0], "cpu_us"), "at most 1.03")


def transactions(options):
    cases = ("guest", 1), ("exclusive", 1)
    found = alternate(options.repeats, RUN_SECONDS, "full", "transaction", *cases)
    show(
        "commits for a guest's small transaction",
        f"{statistics.median(found['guest', 1]['commits']):.2f}",
        "1",
    )
    show("transactions/s, guest and exclusive", " and ".join(rate(found, case) for case in cases))


def reading(options, count=200_000):
    sync = "off"  # Reads do not depend on the mode.
    with ExitStack() as stack:
        readers = {}
        for route in ("exclusive", "guest"):
            run = stack.enter_context(Run())
            with streamlog.open(run.place, sync=sync) as cluster, cluster.producer() as producer:
                cluster.create_topic("t")
                for _ in range(count // LIST_RECORDS):
                    producer.send_many("t", [(None, VALUE)] * LIST_RECORDS)
            if route == "guest":
                receive(host := run.start("owner", route, run.place, sync))
            readers[route] = run.start("reader", route, run.place, sync, count)
            receive(readers[route])
        ratios = []
        for _ in range(3 * options.repeats):
            before, cpu = request(host)[0], request(readers["guest"])[0]
            ratios.append((cpu + request(host)[0] - before) / request(readers["exclusive"])[0])
    show("guest's reading / exclusive, CPU", f"{statistics.median(ratios):.2f}", "at most 1.5")


def latency(options):
    count = 10 + 30 * options.repeats
    for route in ("guest", "sqlite", *(["kafka"] if find_spec("confluent_kafka") else [])):
        with Run() as run:
            [place] = receive(run.start("owner", route, run.place, "full"))
            receive(following := run.start("follower", route, place, "full", count))
            run.start("pinger", route, place, "full", count)
            goal = "below kafka" if route == "guest" else ""
            show(f"send to receive, {route}", f"{receive(following)[0]:.2f} ms", goal)


def takeover(options):
    for count in (1, 4):
        with Run() as run:
            receive(host := run.start("owner", "guest", run.place, "full"))
            guests = [run.start("survivor", "guest", run.place, "full") for _ in range(count)]
            for guest in guests:
                receive(guest)
            killed = time.monotonic()
            host.kill()
            host.wait()
            for guest in guests:
                guest.stdin.write("\n")
            took_ms = (max(receive(guest)[0] for guest in guests) - killed) * 1e3
            show(f"kill until all of {count} guests have written", f"{took_ms:.0f} ms", "at most 100")


MEASUREMENTS = {one.__name__: one for one in (throughput, overhead, reading, transactions, latency, takeover)}
PROCESSES = {one.__name__: one for one in (owner, writer, pinger, follower, reader, survivor)}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("measurements", nargs="*", help=f"any of {', '.join(MEASUREMENTS)}; all by default")
    parser.add_argument("--repeats", type=int, default=3, help="how often each route is measured")
    parser.add_argument("--writers", type=int, nargs="+", default=[1, 2, 4])
    parser.add_argument("--call", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.call:
        name, *arguments = json.loads(options.call)
        PROCESSES[name](*arguments)
        os._exit(0)
    for name in options.measurements or MEASUREMENTS:
        MEASUREMENTS[name](options)


if __name__ == "__main__":
    main()
