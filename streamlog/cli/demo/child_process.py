"""The child process that `streamlog demo` kills halfway: it produces lines and consumes them in a group.

    python -m streamlog.cli.demo.child_process '{"dir": ..., "files": [...], ...}'

It owns the directory and reports events on stdout, one JSON object per line. Consumers write records to a
journal before committing them. Records that a killed process read but did not commit are read again by the
next process.
"""

import os
import sys
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any, Final

import msgspec

import streamlog
from streamlog.cli.demo.log_lines import read_input
from streamlog.client.services.internals import internal_producer
from streamlog.errors.wording import plural
from streamlog.record import Record, TopicPartition
from streamlog.runtime import ThreadedRuntime, thread_pool
lazy from streamlog.client.cluster.cluster import Cluster

TOPIC: Final = "logs"
GROUP: Final = "archive"
PARTITIONS: Final = 6
BURSTS: Final = 350
"""The number of bursts in which the lines are written, unless --fast is given."""
BURST_LINES_MAX: Final = 500

type Steps = tuple[tuple[float, str, str], ...]
FIRST_RUN: Final[Steps] = (
    *((0.10, "reader-1", "joins"), (0.20, "reader-2", "joins"), (0.32, "reader-3", "joins")),
    *((0.42, "reader-2", "leaves"), (0.65, "reader-2", "joins"), (2, "", "")),  # the last step never finishes
)
SECOND_RUN: Final[Steps] = (
    *((0, "reader-1", "joins"), (0, "reader-2", "joins"), (0.75, "reader-3", "joins")),
    *((0.88, "reader-3", "leaves"), (1, "reader-3", "joins")),
)


class Task(msgspec.Struct):
    """The parameters that the parent passes to this process."""

    dir: str
    files: list[str]
    key_regex: str | None
    journal: str
    pause_ms: int
    """The pause between bursts, or 0 to run at full speed."""
    steps: Steps
    """Steps of (fraction, reader, action).

    The reader joins or leaves. The next step starts once that fraction of all lines has been read.
    """


class Delivery(msgspec.Struct, array_like=True):
    """A line as a consumer received it. Each journal entry holds the deliveries of one poll."""

    number: int
    key: bytes
    value: bytes


def delivery_of(record: Record) -> Delivery:
    """Convert a record to a Delivery, taking its line number from the `line` header."""
    return Delivery(int(dict(record.headers)["line"] or -1), record.key or b"", record.value or b"")


def report(text: str, **facts: Any) -> None:
    """Report an event to the parent process."""
    sys.stdout.buffer.write(msgspec.json.encode({"text": text, **facts}) + b"\n")
    sys.stdout.buffer.flush()


class Application:
    """The demo application, which owns the directory."""

    def __init__(self, task: Task, cluster: Cluster, threads: Executor) -> None:
        self._task, self._cluster, self._threads = task, cluster, threads
        self._lines, _ = read_input(task.files, task.key_regex)
        self._runtime = ThreadedRuntime()
        self._parent = os.getppid()
        self._journal = open(task.journal, "ab", buffering=0)  # noqa: SIM115
        self._tasks: dict[str, Future[None]] = {}
        self._stopping: dict[str, None] = {}
        """The names of the tasks that should stop."""
        self._owned: dict[str, list[int]] = {}
        self._read: dict[str, int] = {}
        self._written = self._limit = self._reported_tenths = 0

    @property
    def _delivered(self) -> int:
        return sum(self._read.values())

    def run(self) -> None:
        """Resume from the stored state and run all steps."""
        self._cluster.create_topic(TOPIC, partitions=PARTITIONS, exist_ok=True)
        self._group = self._cluster.consumer_group(GROUP, [TOPIC], enable_auto_commit=False)
        with self._cluster.consumer(stop_at_end=True) as consumer:
            consumer.assign([(TOPIC, number) for number in range(PARTITIONS)])
            last, self._written = {}, 0
            for delivery in map(delivery_of, consumer):
                last[delivery.key], self._written = delivery.number, self._written + 1
        self._read["before"] = sum(self._group.offsets().values())
        self._reported_tenths = self._delivered * 10 // len(self._lines)
        pid, stored, committed = os.getpid(), self._written, self._delivered
        found = (
            f"the same directory and finds {stored:,} lines in the log.\n"
            f"Consumer group {GROUP!r} resumes after the {committed:,} lines that it had committed"
            if stored
            else f"a new directory and creates the topic {TOPIC!r} with {PARTITIONS} partitions.\n"
            "A producer writes each line with its component as the key, so each component's lines stay in order.\n"
            f"Consumer group {GROUP!r} reads them while its members join and leave"
        )
        report(f"Process {pid} opens {found}.", pid=pid, stored=stored, committed=committed)
        missing = [n for n, line in enumerate(self._lines) if n > last.get(line.key, -1)]
        self._tasks["writer"] = self._threads.submit(self._write, missing)
        try:
            for fraction, reader, action in self._task.steps:
                self._change(reader, action)
                self._limit = int(len(self._lines) * fraction)
                self._wait(lambda: self._delivered >= self._limit)
        finally:
            self._stopping = dict.fromkeys(self._tasks)
        for task in self._tasks.values():
            task.result()
        report("All lines are written, read and committed. The process exits normally.")

    def _change(self, reader: str, action: str) -> None:
        """Make a consumer join or leave the group."""
        if action == "joins":
            report(f"{reader} joins the group.")
            self._stopping.pop(reader, None)
            self._tasks[reader] = self._threads.submit(self._consume, reader)
            self._wait(lambda: bool(self._owned.get(reader)))
        elif action == "leaves":
            report(f"{reader} commits and leaves the group.")
            self._stopping[reader] = None
            self._tasks[reader].result()

    def _wait(self, done: Callable[[], bool]) -> None:
        waiter = self._runtime.waiter()
        while not done():
            for task in self._tasks.values():
                if task.done():
                    task.result()  # re-raises the task's exception
            if os.getppid() != self._parent:
                raise SystemExit("the demo's parent process has exited")
            self._report_progress()
            waiter.wait(10)
        self._report_progress()

    def _report_progress(self) -> None:
        """Report progress after every 10% of the lines."""
        read = self._delivered
        if read * 10 // len(self._lines) > self._reported_tenths:
            self._reported_tenths = read * 10 // len(self._lines)
            written, committed = max(self._written, read), sum(self._group.offsets().values())
            report(
                f"  {read / len(self._lines):4.0%}  {written:,} written, {read:,} read, {committed:,} committed",
                written=written,
                delivered=read,
                committed=committed,
            )

    def _write(self, numbers: list[int]) -> None:
        """Send the given lines in order, but never more of the input than the current step allows."""
        waiter, pause_ms = self._runtime.waiter(), self._task.pause_ms
        burst_size = len(self._lines) // BURSTS + 1 if pause_ms else BURST_LINES_MAX
        with internal_producer(self._cluster) as producer:
            while numbers and "writer" not in self._stopping:
                burst = [number for number in numbers[:burst_size] if number < self._limit]
                for number in burst:
                    line = self._lines[number]
                    producer.send(TOPIC, line.value, line.key, headers=[("line", b"%d" % number)])
                producer.flush()
                self._written += len(burst)
                del numbers[: len(burst)]
                waiter.wait(max(pause_ms, 1))

    def _consume(self, name: str) -> None:
        """Consume as a member of the group until asked to leave."""

        def revoked(partitions: list[TopicPartition]) -> None:
            consumer.commit()  # all returned records are in the journal, so the next owner can resume here

        uncommitted, commit_lines = 0, max(20, len(self._lines) // 50)
        consumer: streamlog.Consumer = self._group.consumer(on_revoked=revoked, max_poll_records=150)
        with consumer:
            while name not in self._stopping:
                records = consumer.poll(0.05)
                owned = sorted(tp.partition for tp in consumer.assignment)
                if owned != self._owned.get(name):
                    self._owned[name] = owned
                    if owned and name not in self._stopping:
                        report(
                            f"  {name} is assigned {plural(len(owned), 'partition')}: {', '.join(map(str, owned))}"
                        )
                if records:
                    self._journal.write(msgspec.json.encode([*map(delivery_of, records)]) + b"\n")
                    self._read[name] = self._read.get(name, 0) + len(records)
                    uncommitted += len(records)
                if uncommitted >= commit_lines:
                    consumer.commit()
                    uncommitted = 0
            consumer.commit()
        self._owned[name] = []


def read_journal(path: str) -> list[Delivery]:
    """Read a journal. Ignore a last entry that SIGKILL truncated, since its records were not committed."""
    with open(path, "rb") as file:
        entries = file.read().split(b"\n")[:-1]
    return [delivery for entry in entries for delivery in msgspec.json.decode(entry, type=list[Delivery])]


def main() -> None:
    """Run the task given as JSON in the first argument."""
    task = msgspec.json.decode(sys.argv[1], type=Task)
    with streamlog.open(task.dir) as cluster, thread_pool("streamlog-demo", 9) as threads:
        Application(task, cluster, threads).run()


if __name__ == "__main__":
    main()
