"""The file source with unreadable files, oversized lines, holes, patterns and many files."""

import gzip
import json
import os
import shutil
from contextlib import nullcontext
from datetime import UTC, datetime
from itertools import takewhile
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.connectors.files import file_content, file_reader, file_source
from streamlog.connectors.files.file_identity import Logs
from streamlog.connectors.running.positions import Positions
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.conftest import values
from tests.support import waiting

FEBRUARY = datetime(2026, 2, 1, tzinfo=UTC).timestamp()


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("logs").mkdir()


def save(name: str, content: bytes, mode: str = "wb", modified: float = 1e9) -> None:
    """Write a file that has long stopped growing."""
    path = Path("logs", name)
    path.parent.mkdir(exist_ok=True)
    with path.open(mode) as file:
        file.write(content)
    os.utime(path, (modified, modified))


@pytest.fixture
def copy(cluster):
    """Return a function that runs a source, and returns the new values and the skipped items."""

    def copy(source=None, **options) -> tuple[list[bytes], list[str]]:
        before = len(values(cluster, "t")) if "t" in cluster.topics else 0
        with connectors.Worker(cluster) as worker:
            worker.source("logs", source or connectors.files("logs"), to="t", **options)
            worker.end()
            worker.wait(None)
            skipped = worker.status()[0].details.get("skipped", [])
            with pytest.raises(ConnectorError, match="copy is incomplete") if skipped else nullcontext():
                worker.run()
            return values(cluster, "t")[before:], skipped

    return copy


@pytest.mark.parametrize("modified", [1e9, 4e9], ids=["old", "still written"])
def test_corrupt_file_is_named_and_read_once_repaired(copy, caplog, modified: float) -> None:
    compressed = gzip.compress(b"old\n")
    save("a.gz", compressed[:-9], modified=modified)
    save("b.log", b"new\n")
    reason = "logs/a.gz: it is truncated: its gzip data ends unexpectedly"
    assert copy() == ([b"new"], [reason])
    [message] = caplog.messages
    assert message.startswith(f"skipped {reason}. ") and message.endswith("[input-skipped]")
    assert copy() == ([], [reason])
    save("a.gz", compressed)
    assert copy() == ([b"old"], [])


def test_following_source_copies_other_files_and_then_a_repaired_one(cluster) -> None:
    save("a.jsonl", b'{"n":1}\n{"n":2,}\n{"n":3}\n')
    with connectors.Worker(cluster) as worker:
        worker.source("logs", connectors.files("logs", format="json"), to="t")
        waiting.until(lambda: worker.status()[0].details)
        save("b.jsonl", b'{"n":4}\n')
        waiting.until(lambda: worker.copied == 1)
        save("a.jsonl", b'{"n":1}\n{"n":2}\n{"n":3}\n')
        waiting.until(lambda: worker.copied == 4 and not worker.status()[0].details)
    assert [json.loads(value)["n"] for value in values(cluster, "t")] == [4, 1, 2, 3]


def test_file_with_only_rejected_rows_is_read_to_its_end(cluster, copy, monkeypatch) -> None:
    monkeypatch.setattr(file_reader, "CHUNK_BYTES", 64)
    monkeypatch.setattr(file_source, "CHUNK_BYTES", 64)
    save("a.jsonl", b"not a document\n" * 20 + b"{}\n")
    source = connectors.files("logs", format="json")
    assert copy(source, errors_deadletterqueue_topic_name="bad") == ([b"{}"], [])
    assert len(values(cluster, "bad")) == 20


def test_unreadable_file_is_retried_while_following(monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(path: str, encoding: object) -> None:
        raise PermissionError(13, "Permission denied", path)

    save("a.log", b"one\n")
    source = connectors.files("logs")
    batches = source(None)
    with monkeypatch.context() as patch:
        patch.setattr(file_content, "open_binary", deny)
        assert next(batches)[0] == []
    assert source.details() == {"skipped": ["logs/a.log: Permission denied"]}
    assert [record.value for record in next(batches)[0]] == [b"one"]
    assert source.details() == {}


@pytest.mark.skipif(os.geteuid() == 0, reason="root can read every directory")
@pytest.mark.parametrize("paths", ["logs", "logs/*/*.log", "logs/**/*.log", "logs/**"])
def test_unreadable_directory_is_named(copy, paths: str) -> None:
    save("open/a.log", b"one\n")
    save("private/a.log", b"two\n")
    os.chmod("logs/private", 0)
    try:
        assert copy(connectors.files(paths)) == ([b"one"], ["logs/private: Permission denied"])
    finally:
        os.chmod("logs/private", 0o700)


@pytest.mark.parametrize("format", [None, "json", "csv"])
def test_file_that_is_not_text_is_skipped(copy, format: str | None) -> None:
    save("sales", b"PK\x03\x04\x14\0\n1\n")
    found, [skipped] = copy(connectors.files("logs", format=format))
    assert not found and skipped.startswith("logs/sales: it is not text but a workbook")


def test_links_pipes_and_missing_files_are_named(copy, caplog) -> None:
    os.mkfifo("logs/pipe")
    os.symlink("nowhere", "logs/broken")
    os.symlink("..", "logs/parent")
    _, skipped = copy(connectors.files(["logs", "typo.log"]))
    assert [item.partition(":")[0] for item in skipped] == ["logs/broken", "logs/pipe", "typo.log"]
    assert "logs/parent is a link to a directory" in caplog.text
    assert "typo.log does not match any file" in caplog.text


@pytest.mark.parametrize("first_line", [None, "^[a-z]"])
@pytest.mark.parametrize("size", [40, 1 << 20, (1 << 20) + 2])
def test_holes_are_ignored(copy, size: int, first_line: str | None) -> None:
    save("a.log", bytes(size) + b"one\n" + bytes(size + 512) + b"two\n" + bytes(4096))
    source = connectors.files("logs", first_line=first_line)
    assert copy(source) == ([b"one", b"two"], [])
    assert not source.unfinished
    with open("logs/a.log", "r+b") as file:  # the writer fills the space that it has allocated
        file.seek(-4096, os.SEEK_END)
        file.write(b"three\n")
    assert copy(source) == ([b"three"], [])


def test_new_topic_accepts_the_longest_line(copy) -> None:
    line = b"x" * file_source.LINE_BYTES_MAX
    save("a.log", line + b"\n")
    assert copy() == ([line], [])


def test_line_that_is_too_large_for_the_topic_stops_only_its_file(cluster, copy) -> None:
    cluster.create_topic("t")
    large = b"x" * 1_500_000
    save("a.log", b"1\n%b\n3\n" % large)
    save("b.log", b"other\n")
    found, [skipped] = copy()
    assert found == [b"1", b"other"] and skipped.startswith("logs/a.log, line 2: 1500000 bytes are too large")
    cluster.topic("t").alter_config({"max.message.bytes": 2_000_000})
    assert copy() == ([large, b"3"], [])


def test_small_topic_limit_names_the_line(cluster, copy) -> None:
    cluster.create_topic("t", config={"max.message.bytes": 1000})
    save("a.log", b"1\n%b\n3\n" % (b"x" * 2000))
    with pytest.raises(ConnectorError, match=r"logs/a\.log, line 2: 2000 bytes"):
        copy()
    assert copy(errors_tolerance="all") == ([b"1", b"3"], [])


@pytest.mark.parametrize("first_line", [None, r"^\w"])
def test_line_that_is_too_long_to_buffer_leaves_no_fragment(
    cluster, copy, monkeypatch, first_line: str | None
) -> None:
    monkeypatch.setattr(file_source, "LINE_BYTES_MAX", 1 << 20)
    save("a.log", b"1\n" + b"x" * 5_000_000, modified=4e9)
    source = connectors.files("logs", first_line=first_line)
    assert copy(source) == ([b"1"], [])
    assert source.unfinished == {"logs/a.log"}
    save("a.log", b"\n3\n", "ab")
    problem = "logs/a.log, line 2: bytes 2 to 5000003 exceed the limit of 1 MiB per line"
    found, [skipped] = copy(source)
    assert not found and skipped.startswith(problem)
    assert copy(source, errors_deadletterqueue_topic_name="bad") == ([b"3"], [])
    [letter] = cluster.topic("bad").read()
    assert problem in str(letter.headers)


def test_equal_files_are_separate_logs_unless_one_has_a_rotated_name(copy, caplog) -> None:
    save("job.1.log", b"ok\n")
    copy()
    for name in ("job.10.log", "job.2.stdout", "job.1.log.bak", "job.1.log.1"):
        save(name, b"ok\n")
    assert copy() == ([b"ok"] * 3, []) and not caplog.messages


@pytest.mark.parametrize("names", ["job.%d.log", "job.%d.out job.%d.stderr"])
def test_work_per_file_does_not_grow_with_their_number(cluster, monkeypatch, names: str) -> None:
    opened = []
    open_binary = file_content.open_binary
    monkeypatch.setattr(file_content, "open_binary", lambda path, **_: opened.append(1) or open_binary(path))
    for number in range(200):
        for name in names.split():
            save(name % number, f"{name % number} has started\n".encode())
    cluster.create_topic("t")
    positions, batches = Positions(cluster, "logs", "t"), connectors.files("logs")(None)
    records, position = next(batches)
    assert len(records) == len(positions.changes(position)) - 3 == 200 * len(names.split())
    assert len(opened) <= 4 * len(records)  # to identify it, to compare it with its namesake, and to read it
    positions.stored(position)
    save(names.split()[0] % 7, b"more\n", "ab")
    records, position = next(batches)
    assert len(records) == len(position.changed) == len(positions.changes(position)) == 1


def test_work_per_restored_file_does_not_grow_with_their_number(copy, monkeypatch) -> None:
    """All inodes change, and all files begin alike."""
    for number in range(300):
        save(f"job.{number}.log", b"header\n" * 200 + b"%d\n" % number)
    copy()
    os.rename("logs", ".original")
    shutil.copytree(".original", "logs")
    compared = []
    may_continue = Logs._may_continue
    monkeypatch.setattr(Logs, "_may_continue", lambda *all: compared.append(1) or may_continue(*all))
    assert copy() == ([], [])
    assert len(compared) == 300


def test_overwritten_csv_file_needs_append(copy, caplog) -> None:
    source = connectors.files("logs", format="csv", skip_rows=1)
    save("bank.csv", b"account,main\nid,amount\n1,5\n")
    assert copy(source) == ([b'{"id":"1","amount":"5"}'], [])
    save("bank.csv", b"account,main\nid,amount\n2,7\n1,5\n")
    for _ in range(2):
        found, [skipped] = copy(source)
        assert not found and "has replaced a file" in skipped
    assert len(copy(connectors.files("logs", format="csv", skip_rows=1, append=True))[0]) == 2


def test_position_without_heads_survives_rotation() -> None:
    save("app.log", b"one\ntwo\n")
    _, position = next(connectors.files("logs")(None))
    stored = {
        number: {name: log[name] for name in ("path", "inode", "marks")}
        for number, log in position.items()
        if number.isdecimal()
    }
    save("app.log.1.gz", gzip.compress(b"one\ntwo\nthree\n"))
    save("app.log", b"four\n", modified=1.1e9)
    records, _ = next(connectors.files("logs")(stored))
    assert [record.value for record in records] == [b"three", b"four"]


def test_pattern_gives_typed_columns(cluster, copy, caplog) -> None:
    lines = b"starting\r\nJan  5 10:00:01 <007> 9ms ok\r\nJan  5 10:00:02 <8> 120ms failed\r\n  at pay\r\n"
    save("a.log", lines, modified=FEBRUARY)
    pattern = r"(?P<time>.{15}) <(?<user>\d+)> (?P<ms>\d+)ms (?P<message>.*)"
    found, _ = copy(connectors.files("logs", pattern=pattern, first_line=r"^\w", complete=True))
    assert found[0] == b"starting"
    assert json.loads(found[1]) == {"time": "2026-01-05 10:00:01", "user": "007", "ms": "9", "message": "ok"}
    [warning] = caplog.messages
    assert "do not match the pattern" in warning and "'starting'" in warning
    rows = cluster.sql("SELECT time, user, ms, message FROM t WHERE ms > 0 ORDER BY ms DESC")
    assert [tuple(row) for row in rows] == [
        (datetime(2026, 1, 5, 10, 0, 2), "8", 120, "failed\n  at pay"),
        (datetime(2026, 1, 5, 10, 0, 1), "007", 9, "ok"),
    ]


def test_pattern_with_a_date_order(cluster, copy) -> None:
    save("a.log", b"01/05/26 10:00:01 up\n")
    copy(connectors.files("logs", pattern=r"(?P<time>\S+ \S+) (?P<message>.*)", date_order="mdy"))
    assert cluster.sql("SELECT time FROM t")[0].time == datetime(2026, 1, 5, 10, 0, 1)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"pattern": "("}, "not a valid regular expression"),
        ({"pattern": r"(\w+)"}, "no named group"),
        ({"pattern": "(?P<a>.)", "format": "csv"}, "no format"),
        ({"pattern": "(?P<a>.)", "delimiter": ";"}, "only with format='csv'"),
    ],
)
def test_invalid_pattern_options(options: dict, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        connectors.files("logs", **options)


def test_earlier_position_finds_rotated_files_outside_the_pattern() -> None:
    save("app.log.1", b"older\n", modified=0.9e9)
    save("app.log", b"one\n")
    _, position = next(connectors.files("logs/*.log")(None))
    stored = {"1": {name: position["1"][name] for name in ("path", "inode", "marks")}}
    os.rename("logs/app.log.1", "logs/app.log.3")
    save("app.log.2.gz", gzip.compress(b"one\ntwo\n"), modified=1.1e9)
    save("app.log.1", b"three\n", modified=1.2e9)
    save("app.log", b"four\n", modified=1.3e9)
    batches = takewhile(bool, (records for records, _ in connectors.files("logs/*.log")(stored)))
    assert sorted(record.value for records in batches for record in records) == [b"four", b"three", b"two"]


def test_finished_archives_outside_the_pattern_are_not_opened_again(copy, monkeypatch) -> None:
    source = connectors.files("logs/*.log")
    save("app.log", b"one\n")
    copy(source)
    save("app.log.1.gz", gzip.compress(b"one\ntwo\n"), modified=1.1e9)
    save("app.log", b"three\n", modified=1.2e9)
    assert copy(source) == ([b"two", b"three"], [])
    opened = set()
    open_binary = file_content.open_binary
    monkeypatch.setattr(file_content, "open_binary", lambda path, **_: opened.add(path) or open_binary(path))
    assert copy(source) == ([], [])
    assert opened == {"logs/app.log"}


@pytest.mark.parametrize("marker", ["-", "n/a"])
def test_dash_in_a_log_is_null_without_a_warning(cluster, copy, caplog, marker: str) -> None:
    save("access.log", f"GET 512\nHEAD {marker}\n".encode())
    copy(connectors.files("logs", pattern=r"(?P<method>\w+) (?P<size>\S+)"))
    assert [row.size for row in cluster.sql("SELECT size FROM t ORDER BY method")] == [512, None]
    assert not caplog.messages
