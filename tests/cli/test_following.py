"""Commands that follow a directory or topic which is then deleted or replaced."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import streamlog
from tests.support.stale_directories import change, fill, prepare, recreate_topic
from tests.support.waiting import SECONDS_MAX, until

LONG = pytest.mark.long
CONSUME = ("consume", "t", "--follow", "--dir", "link")
GROUP = (*CONSUME, "--group", "g")
PUSH = ("sql", "SELECT * FROM t EMIT CHANGES", "--dir", "link")
CONNECT = ("connect", "t", "./copy.jsonl", "--follow", "--dir", "link")
MIRROR = ("mirror", "link", "copy", "--follow")


@contextmanager
def following(folder: Path, words: tuple[str, ...]) -> Iterator[subprocess.Popen[bytes]]:
    """Start a command, and wait until it follows. Its output goes to the file "output"."""
    with (folder / "output").open("wb") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", "streamlog", *words], cwd=folder, stdout=output, stderr=output
        )
    try:
        wait_for(folder, "later 3" if words[0] == "consume" or words == PUSH else "Ctrl-C")
        yield process
    finally:
        process.kill()
        process.wait()


def wait_for(folder: Path, text: str) -> None:
    until(lambda: text in (folder / "output").read_text(), (folder / "output").read_text)


@pytest.mark.parametrize(
    ("words", "how"),
    [
        (CONSUME, "deleted"),
        *(
            pytest.param(words, how, marks=LONG)
            for words in (
                CONSUME,
                GROUP,
                PUSH,
                CONNECT,
                MIRROR,
                ("mirror", "source", "link", "--follow"),
            )
            for how in ("moved", "recreated", "relinked")
        ),
    ],
)
@pytest.mark.posix("deleting and moving open files")
def test_command_fails_when_its_directory_is_stale(tmp_path: Path, words: tuple[str, ...], how: str) -> None:
    prepare(tmp_path)
    if "source" in words:
        with streamlog.open(tmp_path / "source", sync="off") as source:
            source.create_topic("u", partitions=2)
    with following(tmp_path, words) as process:
        change(tmp_path, how)
        assert process.wait(SECONDS_MAX) == 1
    last = (tmp_path / "output").read_text().splitlines()[-1]
    assert str(tmp_path) in last and "was deleted or" in last


@LONG
@pytest.mark.parametrize("words", [PUSH, ("sql", "SHOW QUERIES", "--run", "--dir", "link")])
def test_sql_that_runs_persistent_queries_fails_too(tmp_path: Path, words: tuple[str, ...]) -> None:
    with streamlog.open(prepare(tmp_path), sync="off") as cluster:
        cluster.sql("CREATE STREAM copied AS SELECT * FROM t")
    with following(tmp_path, words) as process:
        change(tmp_path, "deleted")
        assert process.wait(SECONDS_MAX) == 1
    assert "was deleted or" in (tmp_path / "output").read_text().splitlines()[-1]
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("words", "count", "partitions"),
    [
        (GROUP, 12, 2),
        *(
            pytest.param(words, *shape, marks=LONG)
            for words in (CONSUME, GROUP, PUSH)
            for shape in ((2, 1), (8, 2), (30, 3))
        ),
    ],
)
def test_command_fails_when_its_topic_is_recreated(
    tmp_path: Path, words: tuple[str, ...], count: int, partitions: int
) -> None:
    with (
        streamlog.open(prepare(tmp_path), sync="off", shared=True) as cluster,
        following(tmp_path, words) as process,
    ):
        recreate_topic(cluster, count, partitions)
        assert process.wait(SECONDS_MAX) == 1
        assert not cluster.consumer_group("g").offsets()
    output = (tmp_path / "output").read_text()
    assert "topic 't' was deleted" in output and "new 0" not in output


@LONG
@pytest.mark.parametrize("words", [CONNECT, MIRROR])
def test_copying_command_reports_a_recreated_topic_and_continues(
    tmp_path: Path, words: tuple[str, ...]
) -> None:
    def has_copied(text: bytes) -> bool:
        if words == CONNECT:
            return (tmp_path / "copy.jsonl").exists() and text in (tmp_path / "copy.jsonl").read_bytes()
        with streamlog.open(tmp_path / "copy", mode="r") as copy:
            return any(record.value == text for partition in copy.topic("t") for record in partition.read())

    with streamlog.open(prepare(tmp_path), sync="off", shared=True) as cluster, following(tmp_path, words):
        until(lambda: has_copied(b"later 3"))
        recreate_topic(cluster)
        wait_for(tmp_path, "topic 't' was deleted")
        fill(cluster, "last")
        until(lambda: has_copied(b"new 0") and has_copied(b"last 3"), (tmp_path / "output").read_text)


@pytest.mark.parametrize("words", [CONSUME, pytest.param(PUSH, marks=LONG)])
def test_added_partition_is_followed(tmp_path: Path, words: tuple[str, ...]) -> None:
    with streamlog.open(prepare(tmp_path), sync="off") as cluster, following(tmp_path, words):
        cluster.topic("t").add_partitions(3)
        fill(cluster, "added", count=3, partitions=3)
        wait_for(tmp_path, "added 2")
    assert (tmp_path / "output").read_text().count("later 3") == 1


def test_push_query_with_state_reports_an_added_partition() -> None:
    with streamlog.open(":memory:") as cluster:
        fill(cluster, "old", count=1)
        rows = iter(cluster.sql("SELECT value, COUNT(*) FROM t GROUP BY value EMIT CHANGES"))
        next(rows)
        cluster.topic("t").add_partitions(3)
        fill(cluster, "added", count=3, partitions=3)
        with pytest.raises(streamlog.errors.SqlError, match="partitions were added to topic 't'"):
            next(rows)
