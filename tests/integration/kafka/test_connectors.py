"""Connectors on a real Kafka cluster."""

import sqlite3
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Record, connectors
from streamlog.errors import ConnectorError
from tests.support import waiting


def values(cluster: Cluster, topic: str) -> list[Any]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign([(topic, number) for number in range(len(cluster.topic(topic)))])
        return [record.value for record in reader]


def test_files_are_copied_to_files_and_tables(connected: Cluster, name: str, tmp_path: Path) -> None:
    """Run twice with new lines in between. Each line must be delivered exactly once."""
    pytest.importorskip("sqlalchemy")
    topic, log, copy, database = f"{name}-t", tmp_path / "a.log", tmp_path / "copy.txt", tmp_path / "x.db"
    for count in (500, 300):
        with log.open("a") as file:
            file.writelines(f"{count} {number}\n" for number in range(count))
        with connectors.Worker(connected) as worker:
            worker.source(f"{name}-in", connectors.files(log), to=topic)
            worker.sink(f"{name}-file", connectors.file(copy), topic)
            worker.sink(f"{name}-table", connectors.sql(f"sqlite:///{database}", "lines"), topic)
            worker.run(stop_at_end=True)
            assert [one.records for one in worker.status()] == [count] * 3
    lines = log.read_text()
    assert copy.read_text() == lines
    rows = sqlite3.connect(database).execute("SELECT value FROM lines ORDER BY _offset")
    assert [value for (value,) in rows] == lines.splitlines()


def test_rejected_records_go_to_a_dead_letter_topic_and_can_be_resent(connected: Cluster, name: str) -> None:
    topic, letters = connected.create_topic(f"{name}-t"), f"{name}-letters"
    with connected.producer() as producer:
        producer.send_many(topic.name, [(b"k", b"%d" % number) for number in range(10)])

    def sink(records: list[Record]) -> None:
        refused = [record for record in records if record.value in (b"7", b"9") and record.offset < 10]
        if refused:
            raise connectors.Refused([(record, ValueError("odd")) for record in refused])

    with connectors.Worker(connected) as worker:
        worker.sink(name, sink, topic.name, errors_deadletterqueue_topic_name=letters)
        worker.run(stop_at_end=True)
        assert worker.status()[0].refused == 2
        assert list(worker.offsets(name).values()) == [10]
    assert connectors.resend(connected, letters) == connectors.Resent({topic.name: 2}, 0)
    assert connectors.resend(connected, letters) == connectors.Resent({}, 0)
    copies = topic[0].read(10, isolation_level="read_uncommitted")  # Other reads skip the sink's copies.
    assert [record.value for record in copies] == [b"7", b"9"]


class Tables:
    """An unbounded source with three partitions."""

    def partitions(self) -> dict[str, Any]:
        return {name: self.reader(name) for name in "abc"}

    def reader(self, name: str) -> Any:
        def read(position: Any) -> Any:
            number = position["row"] if position else 0
            while True:
                yield [Record(value=b"%s %d" % (name.encode(), number))], {"row": number + 1}
                number += 1
                yield [], {"row": number}

        return read


def test_source_partitions_are_shared_between_workers_without_gaps(
    url: str, connected: Cluster, name: str
) -> None:
    topic = f"{name}-t"

    def counts() -> dict[bytes, list[int]]:
        found: dict[bytes, list[int]] = {}
        for value in values(connected, topic):
            table, _, number = value.partition(b" ")
            found.setdefault(table, []).append(int(number))
        return found

    with streamlog.connect(url) as another, connectors.Worker(another) as other:
        with connectors.Worker(connected) as worker:
            worker.source(name, Tables(), to=topic, tasks_max=3)
            waiting.until(lambda: len(counts()) == 3, seconds=25)
            other.source(name, Tables(), to=topic, tasks_max=3)
            waiting.until(lambda: other.status()[0].records > 3, seconds=25)
        before = other.status()[0].records
        waiting.until(lambda: other.status()[0].records > before + 10, seconds=25)
        assert [one.error for one in (worker.status()[0], other.status()[0])] == [None, None]
    assert all(numbers == list(range(len(numbers))) for numbers in counts().values())


def test_newer_worker_fences_the_older_one(url: str, connected: Cluster, name: str) -> None:
    topic = f"{name}-t"
    source = Tables().reader("a")
    with (
        streamlog.connect(url) as another,
        connectors.Worker(another) as old,
        connectors.Worker(connected) as new,
    ):
        old.source(name, source, to=topic)
        waiting.until(lambda: values(connected, topic), seconds=25)
        new.source(name, source, to=topic)
        with pytest.raises(ConnectorError):
            old.run()
        before = new.status()[0].records
        waiting.until(lambda: new.status()[0].records > before, seconds=25)
    numbers = [int(value.partition(b" ")[2]) for value in values(connected, topic)]
    assert numbers == list(range(len(numbers)))


def test_the_command_line(url: str, connected: Cluster, name: str, tmp_path: Path) -> None:
    def run(*words: str) -> str:
        command = [sys.executable, "-m", "streamlog", "connect", *words, "--dir", url]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stdout

    (tmp_path / "a.log").write_text("one\ntwo\n")
    topic = f"{name}-t"
    assert run("./a.log", topic, "./copy.jsonl").splitlines() == [
        f"copied 2 records from ./a.log to {topic}",
        f"copied 2 records from {topic} to ./copy.jsonl",
    ]
    assert (tmp_path / "copy.jsonl").read_text() == '"one"\n"two"\n'
    assert f"{topic}-to-" in run("status") and "a.log" in run("offsets", f"a.log-to-{topic}")
