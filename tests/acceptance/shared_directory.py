"""Kill, end and stop the processes of a shared directory at random, and check the log through the public API.

    python -m tests.acceptance.shared_directory [--faults 30] [--brokers 1] [--sync full] [--seed N]

Three writers (`Topic.write`, lists and transactions), two exactly-once copiers and two plain group members
share one directory. The owner is the most frequent victim, and every victim is replaced. Afterwards:

 1. Every acknowledged record is in the log once, in its writer's order. Transactions are whole or invisible.
 2. The copies equal the log.
 3. The plain group has read everything, and has read a record twice only if its first reader was killed.
 4. No process has seen an error, and `verify` finds nothing.
"""

import argparse
import itertools
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from pathlib import Path

import streamlog
from streamlog.runtime import platform
from tests.support.waiting import until

ROLES = ("single", "lists", "transactions", "copier", "copier", "member", "member")
WRITERS = ROLES[:3]
TOGETHER = 4
"""The records of one list or transaction."""
PROGRESS_SECONDS_MAX = 40
"""Less than the timeouts of sessions (45 s) and transactions (60 s), so recovery cannot rely on them."""
ROOT = Path(__file__).resolve().parents[2]


# -- the processes -------------------------------------------------------------------------------------------


def work(options):
    """Run one role until standard input ends, and append what was acknowledged or read to a file."""
    ending = threading.Event()
    notes = platform.open_descriptor(
        Path(options.place, f"{options.name}.notes"), os.O_WRONLY | os.O_CREAT | os.O_APPEND
    )
    path = Path(options.place, "data")
    with streamlog.open(path, shared=True, brokers=options.brokers, sync=options.sync) as cluster:
        for topic in ("log", "copies"):
            cluster.create_topic(topic, 4, options.brokers, exist_ok=True)
        group = cluster.consumer_group(options.role, ["log"], isolation_level="read_committed")

        def await_end():
            while not platform.is_readable(0, 1):
                pass
            ending.set()
            while options.role == "copier":
                group.stop()
                time.sleep(0.1)

        threading.Thread(target=await_end, daemon=True).start()
        if options.role == "copier":
            cluster.process(group, lambda record: record.value, to="copies")
        elif options.role == "member":
            with group.consumer() as consumer:
                while not ending.is_set():
                    os.write(notes, b"".join(record.value + b"\n" for record in consumer.poll(0.1)))
        else:
            write(cluster, options.role, options.name.encode(), notes, ending)


def write(cluster, role, name, notes, ending):
    values = (b"%b %d" % (name, number) for number in itertools.count())
    topic = cluster.topic("log")
    with cluster.producer(transactional_id=name.decode() if role == "transactions" else None) as producer:
        while not ending.wait(0.005):
            some = list(itertools.islice(values, 1 if role == "single" else TOGETHER))
            if role == "single":
                topic.write(some[0], key=name)
            elif role == "lists":
                producer.send_many("log", [(name, value) for value in some]).result()
            else:
                write_transaction(producer, name, some)
            os.write(notes, b"".join(value + b"\n" for value in some))


def write_transaction(producer, name, values):
    if random.random() < 0.1:
        with producer.transaction() as transaction:
            producer.send("log", b"aborted 0", key=name).result()
            transaction.abort()
    with producer.transaction():
        futures = [producer.send("log", value, key=name) for value in values]
        if random.random() < 0.5:  # otherwise the records travel with the commit
            producer.flush()
    for future in futures:
        future.result()


# -- the trial -----------------------------------------------------------------------------------------------


class Trial:
    def __init__(self, options):
        self.options, self.place, self.random = options, Path(options.place), random.Random(options.seed)
        self.started, self.running, self.killed = [], [], set()
        self.faults = Counter()

    def start(self, role):
        options, name = self.options, f"{role}-{len(self.started)}"
        given = ["--place", options.place, "--brokers", str(options.brokers), "--sync", options.sync]
        environment = dict(os.environ)
        command = [
            platform.python_executable(environment),
            "-m",
            "tests.acceptance.shared_directory",
            *given,
            "--role",
            role,
            "--name",
            name,
        ]
        with open(self.place / "stderr", "ab") as stderr:
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stderr=stderr, cwd=ROOT, env=environment
            )
        process.role, process.name = role, name
        self.started.append(process)
        return process

    def end(self, processes):
        for process in processes:
            process.stdin.close()
        for process in processes:
            assert process.wait(PROGRESS_SECONDS_MAX) == 0, process.name

    def read(self, topic):
        with (
            streamlog.open(self.place / "data", mode="r") as cluster,
            cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer,
        ):
            consumer.assign([(topic, number) for number in range(4)])
            consumer.seek_to_beginning()
            return [record.value for record in consumer]

    def notes(self, roles):
        paths = [path for path in self.place.glob("*.notes") if path.stem.split("-")[0] in roles]
        return {path.stem: path.read_bytes().split(b"\n")[:-1] for path in paths}

    def await_progress(self):
        """Wait until every running writer has written something more."""

        def sizes():
            assert [one.name for one in self.running if one.poll() is not None] == [], "ended by itself"
            paths = [self.place / f"{one.name}.notes" for one in self.running if one.role in WRITERS]
            return [path.stat().st_size if path.exists() else 0 for path in paths]

        before = sizes()
        until(
            lambda: time.sleep(0.02) or all(map(int.__gt__, sizes(), before)),
            "a writer is stuck",
            PROGRESS_SECONDS_MAX,
        )

    def inject_fault(self, must_kill_owner):
        with streamlog.open(self.place / "data", mode="r") as cluster:
            owner = cluster.owner
        owners = [one for one in self.running if owner is not None and one.pid == owner.pid]
        hits_owner = owners and (must_kill_owner or self.random.random() < 0.6)
        victims = {self.random.choice(owners if hits_owner else self.running)}
        how = (
            "killed"
            if must_kill_owner
            else self.random.choices(("killed", "ended", "stopped"), (6, 1, not platform.IS_WINDOWS))[0]
        )
        if how == "killed" and self.random.random() < 0.3:
            victims.add(self.random.choice(self.running))
        for victim in victims:
            self.faults[f"{how} {'owners' if victim in owners else 'guests'}"] += 1
            if how == "stopped":
                victim.send_signal(signal.SIGSTOP)
                time.sleep(0.3)
                victim.send_signal(signal.SIGCONT)
                return
            if how == "ended":
                self.end([victim])
            else:
                victim.kill()
                self.killed.add(victim.name)
        self.running = [self.start(one.role) if one in victims else one for one in self.running]

    def check(self):
        self.end([one for one in self.running if one.role in WRITERS])
        acknowledged = set().union(*self.notes(WRITERS).values())

        def is_complete():
            time.sleep(0.1)
            log, read = self.read("log"), set().union(*self.notes(["member"]).values())
            return acknowledged <= set(log) <= read and len(self.read("copies")) >= len(log)

        until(is_complete, "records are lost, unread or not copied", PROGRESS_SECONDS_MAX)
        self.end([one for one in self.running if one.role not in WRITERS])
        written = by_writer(self.read("log"))
        assert b"aborted" not in written
        for name, numbers in written.items():
            assert numbers == list(range(len(numbers))), f"{name} has gaps, duplicates or disorder"
            assert not name.startswith(b"transactions") or len(numbers) % TOGETHER == 0, name
        assert by_writer(self.read("copies")) == written
        survivors = [values for name, values in self.notes(["member"]).items() if name not in self.killed]
        assert max(Counter(itertools.chain(*survivors)).values(), default=1) == 1
        with streamlog.open(self.place / "data", mode="r") as cluster:
            report = cluster.verify()
            assert report.is_sound, report.problems[:3]
        return len(acknowledged)

    def run(self):
        """Return a summary, or raise AssertionError."""
        try:
            self.running = [self.start(role) for role in ROLES]  # together, before the directory exists
            for number in range(self.options.faults):
                self.await_progress()
                time.sleep(self.random.uniform(0, 0.3))
                self.inject_fault(must_kill_owner=number % 4 == 0)
            self.await_progress()
            acknowledged = self.check()
        finally:
            for process in self.started:
                process.kill()
                process.wait()
                process.stdin.close()
            errors = (self.place / "stderr").read_text(errors="replace")
            print(errors[-4000:], end="", file=sys.stderr)
        assert "Traceback" not in errors
        return f"seed {self.options.seed}: {acknowledged} records acknowledged, {dict(self.faults)}"


def by_writer(values):
    numbers = defaultdict(list)
    for name, number in map(bytes.split, values):
        numbers[name].append(int(number))
    return numbers


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--faults", type=int, default=30)
    parser.add_argument("--brokers", type=int, default=1)
    parser.add_argument("--sync", default="full")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    for inner in ("--place", "--role", "--name"):
        parser.add_argument(inner, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.role:
        return work(options)
    with tempfile.TemporaryDirectory() as options.place:
        trial = Trial(options)
        print(trial.run())
    return trial.faults


if __name__ == "__main__":
    main()
