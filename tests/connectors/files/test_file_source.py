"""The file source with rotated, truncated, compressed and partially written logs."""

import gzip
import os
import random
import shutil
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

import streamlog
from streamlog import connectors
from streamlog.connectors.files import file_identity, file_source
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.conftest import run_and_kill, values

HEADER = b"#Fields: date time level message, the same in every file\n"


@pytest.fixture
def logs(tmp_path):
    folder = tmp_path / "logs"
    folder.mkdir()
    yield folder
    # A source also searches the siblings of its directory, where a later test would find these.
    for rotated in tmp_path.glob("app.log.*"):
        rotated.unlink()


@pytest.fixture
def copy(cluster, logs: Path):
    """Return a function that runs a new worker to the end and returns the lines that it added."""

    def copy(pattern: str = "*", **options) -> list[bytes]:
        before = len(values(cluster, "lines")) if "lines" in cluster.topics else 0
        with connectors.Worker(cluster) as worker:
            worker.source("logs", connectors.files(logs / pattern, **options), to="lines")
            worker.run(stop_at_end=True)
        return values(cluster, "lines")[before:]

    return copy


@pytest.fixture(params=["direct", "linked_file", "linked_directory"])
def app_log(request, logs: Path) -> str:
    """Return a pattern that leads to app.log, but not to its rotated files."""
    if request.param == "direct":
        return "app.lo[g]"
    node = logs.parent / "var" / "node"
    node.mkdir(parents=True)
    if request.param == "linked_directory":
        (node / "logs").symlink_to(logs)
        return str(node / "logs/app.lo[g]")
    (node / "web.log").symlink_to("../../logs/app.log")
    return str(node / "*.log")


def lines(start: int, end: int) -> list[bytes]:
    return [b"%06d a message of some length" % number for number in range(start, end)]


def text(start: int, end: int) -> bytes:
    return b"".join(line + b"\n" for line in lines(start, end))


def append(path: Path, content: bytes) -> None:
    with path.open("ab") as file:
        file.write(content)


def mark_as_growing(path: Path) -> None:
    """Set a future modification time, so that the file never looks idle, however slowly the test runs."""
    os.utime(path, (4e9, 4e9))


def mark_as_oldest(path: Path) -> None:
    """Make a file be read first. Files written within one tick of the file system's clock are equally old."""
    os.utime(path, (1, 1))


def test_a_line_waits_for_its_newline(logs: Path, copy) -> None:
    append(logs / "a.log", b"one\r\ntwo\x00\xff\n\nthr")
    assert copy() == [b"one", b"two\x00\xff", b""]
    append(logs / "a.log", b"ee\n")
    assert copy() == [b"three"]
    append(logs / "a.log", b"end")
    assert copy() == []
    assert copy(complete=True) == [b"end"]


def test_each_record_names_its_file(cluster, logs: Path, copy) -> None:
    (logs / "below").mkdir()
    append(logs / "below" / "a", b"1\n")
    append(logs / ".hidden", b"2\n")
    assert copy("") == [b"1"]
    [record] = cluster.topic("lines")[0].read()
    assert record.headers == (("file", os.fsencode(logs / "below" / "a")),)


@pytest.mark.parametrize("count", [1, 500])
def test_renamed_compressed_and_recreated(logs: Path, copy, count: int) -> None:
    """Logs are recognized whether they are shorter or longer than a mark."""
    log = logs / "app.log"
    append(log, HEADER + text(0, count))
    assert copy() == [HEADER[:-1], *lines(0, count)]
    append(log, text(count, count + 2))
    log.rename(logs / "app.log.1")
    append(log, HEADER)
    mark_as_oldest(logs / "app.log.1")
    assert copy() == [*lines(count, count + 2), HEADER[:-1]]
    append(log, text(0, 1))
    assert copy() == lines(0, 1)
    compressed = logs / "app.log.2.gz"
    compressed.write_bytes(gzip.compress((logs / "app.log.1").read_bytes() + text(7, 9)))
    (logs / "app.log.1").unlink()
    log.rename(logs / "app.log.1")
    assert copy() == lines(7, 9)
    assert copy() == []


def test_copied_and_truncated(logs: Path, copy) -> None:
    log = logs / "app.log"
    append(log, HEADER + text(0, 500))
    assert len(copy()) == 501
    append(log, text(500, 600))
    shutil.copyfile(log, logs / "app.log.1")
    assert copy() == lines(500, 600)  # the copy is not a separate log
    append(log, text(600, 601))
    shutil.copyfile(log, logs / "app.log.1")
    log.write_bytes(HEADER)
    mark_as_oldest(logs / "app.log.1")
    assert copy() == [*lines(600, 601), HEADER[:-1]]
    log.write_bytes(HEADER + text(0, 2000))  # truncated again, and already longer than what was read
    assert copy() == lines(0, 2000)
    log.write_bytes(b"")
    assert copy() == []
    append(log, HEADER + text(0, 2))
    assert copy() == [HEADER[:-1], *lines(0, 2)]


def test_truncated_and_grown_past_the_old_position(logs: Path, copy) -> None:
    append(logs / "app.log", HEADER + text(0, 100))
    copy()
    (logs / "app.log").write_bytes(HEADER + text(100, 300))
    assert copy() == [HEADER[:-1], *lines(100, 300)]


def test_files_with_the_same_header_are_separate_logs(logs: Path, copy) -> None:
    append(logs / "a.log", HEADER + text(0, 1))
    append(logs / "b.log", HEADER + text(1, 2))
    assert sorted(copy()) == sorted([HEADER[:-1], *lines(0, 1), HEADER[:-1], *lines(1, 2)])
    (logs / "a.log").unlink()
    (logs / "a.log").write_bytes(HEADER + text(2, 3))
    assert copy() == [HEADER[:-1], *lines(2, 3)]


def test_equal_inodes_on_different_devices(logs: Path, copy, monkeypatch: pytest.MonkeyPatch) -> None:
    disks = {name: logs / name / "app.log" for name in "ab"}
    for name, log in disks.items():
        log.parent.mkdir()
        append(log, name.encode() + b"\n")
    stat = os.stat

    def as_on_disks(path, **options):
        found = stat(path, **options)
        if path not in map(str, disks.values()):
            return found
        number = found.st_ino if path == str(disks["a"]) else stat(disks["a"]).st_ino
        return SimpleNamespace(
            st_ino=number,
            st_dev=ord(Path(path).parent.name),
            st_mode=found.st_mode,
            st_size=found.st_size,
            st_mtime_ns=found.st_mtime_ns,
        )

    monkeypatch.setattr(os, "stat", as_on_disks)
    assert sorted(copy("*/app.log")) == [b"a", b"b"]
    append(disks["b"], b"more\n")
    assert copy("*/app.log") == [b"more"]


def test_replaced_by_a_longer_version(logs: Path, copy) -> None:
    """rsync and editors update files in this way."""
    append(logs / "a.log", text(0, 100))
    copy()
    (logs / "new").write_bytes(text(0, 101))
    (logs / "new").replace(logs / "a.log")
    assert copy() == lines(100, 101)


@pytest.mark.parametrize("rotated", ["app.log.1", "app.log-20261226"])
def test_rotated_file_is_read_before_its_successor_with_the_same_time(logs: Path, copy, rotated: str) -> None:
    append(logs / "app.log", text(0, 2))
    assert copy() == lines(0, 2)
    append(logs / "app.log", text(2, 4))
    (logs / "app.log").rename(logs / rotated)
    append(logs / "app.log", text(4, 6))
    for path in logs.iterdir():
        os.utime(path, (1, 1))
    assert copy() == lines(2, 6)


def test_replaced_while_it_is_read(logs: Path) -> None:
    log = logs / "app.log"
    append(log, text(0, 60_000))
    batches = iter(connectors.files(log)(None))
    found = [record.value for record in next(batches)[0]]
    assert len(found) < 60_000
    log.rename(logs / "old")
    append(log, text(7, 9))
    for records, _ in batches:
        if not records:
            break
        found += [record.value for record in records]
    assert found == [*lines(0, 60_000), *lines(7, 9)]


def test_truncated_while_it_is_read(logs: Path) -> None:
    """The new content is already longer than the position."""
    log = logs / "app.log"
    append(log, text(0, 60_000))
    batches = iter(connectors.files(logs)(None))
    found = [record.value for record in next(batches)[0]]
    shutil.copyfile(log, logs / "app.log.1")
    log.write_bytes(text(60_000, 120_000))
    for records, _ in batches:
        if not records:
            break
        found += [record.value for record in records]
    assert sorted(found) == lines(0, 120_000)


def test_json_documents(cluster, logs: Path, copy) -> None:
    (logs / "a.json").write_bytes(b'[{"n": 1},\n {"n": 2}]')
    assert copy(format="json") == [b'{"n": 1}', b'{"n": 2}']
    append(logs / "b.jsonl", b'{"value": "v", "key": "k"}\n{"n":')
    assert copy(format="json") == [b"v"]
    assert cluster.topic("lines")[0].read()[-1].key == b"k"
    append(logs / "b.jsonl", b" 3}")
    assert copy(format="json") == [b'{"n": 3}']
    with pytest.raises(ConfigError, match="allowed: 'json', 'csv'"):
        connectors.files("x", format="xml")


def test_csv_rows_are_keyed_by_the_header(logs: Path, copy) -> None:
    """The header is remembered, through restarts and renames."""
    orders = logs / "orders.csv"
    append(orders, b"id;city\n")
    mark_as_growing(orders)
    assert copy(format="csv") == [], "it may be a title"
    append(orders, b'1;"Oulu\nCity"\n2;Tur')
    mark_as_growing(orders)
    assert copy(format="csv") == [b'{"id":"1","city":"Oulu\\nCity"}']
    append(orders, b"ku\n")
    orders.rename(logs / "orders.csv.1")
    append(orders, b"city,id\nEspoo,1\n")
    assert sorted(copy(format="csv")) == [b'{"city":"Espoo","id":"1"}', b'{"id":"2","city":"Turku"}']


def test_csv_resumes_a_file_that_was_read_as_lines(logs: Path, copy) -> None:
    append(logs / "orders.csv", b"Orders\n\nid,city\n1,Oulu\n")
    assert len(copy()) == 4
    append(logs / "orders.csv", b"2,Turku\n")
    assert copy(format="csv", append=True) == [b'{"id":"2","city":"Turku"}']


def test_multiline_json_causes_a_warning(logs: Path, copy, caplog) -> None:
    append(logs / "a.json", b'[\n  {"a": 1}\n]\n')
    assert len(copy()) == 3
    [message] = caplog.messages
    assert "a.json contains multi-line JSON" in message and "format='json'" in message


def test_compressed_file_is_read_once_it_is_whole(logs: Path, copy, cluster) -> None:
    (logs / "b.gz").write_bytes(gzip.compress(text(0, 9))[:-9])  # still being compressed
    (logs / "c.gz").write_bytes(gzip.compress(b"no newline"))
    with pytest.raises(ConnectorError, match=r"b\.gz"):
        copy()
    (logs / "b.gz").write_bytes(gzip.compress(text(0, 9)))
    copy()
    assert values(cluster, "lines") == [b"no newline", *lines(0, 9)]


@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.storm) for seed in range(4, 10))])
def test_killed_while_logs_are_rotated(logs: Path, tmp_path: Path, seed: int) -> None:
    """Two logs with the same header are rotated repeatedly, one by renaming and one by copytruncate."""
    generator = random.Random(seed)
    heads = number = 0
    files = {}

    def begin(name: str) -> None:
        nonlocal heads
        heads += 1
        files[name] = (logs / f"{name}.log").open("ab", buffering=0)
        files[name].write(HEADER)

    def write(count: int) -> bool:
        """Append lines and sometimes rotate. Return whether to kill the reader."""
        nonlocal number
        for _ in range(generator.randrange(200)):
            files["ab"[number % 3 == 0]].write(text(number, number + 1))
            number += 1
        if generator.randrange(7) == 0:
            log = logs / "a.log"
            log.rename(logs / f"a.log.{number}")
            files["a"].close()
            begin("a")
        if generator.randrange(7) == 0:
            shutil.copyfile(logs / "b.log", logs / f"b.log.{number}")
            files["b"].truncate(0)
            begin("b")
        return generator.randrange(50) == 0

    begin("a")
    begin("b")
    run_and_kill("lines", tmp_path / "data", logs, kills=3, may_kill=write)
    with streamlog.open(tmp_path / "data") as cluster:
        found = values(cluster, "lines")
    assert found.count(HEADER[:-1]) == heads
    assert sorted(line for line in found if line != HEADER[:-1]) == lines(0, number)


BANNER = [b"# option_%d = its usual value" % number for number in range(60)]


def start_log(path: Path, start: int, end: int, modified: float) -> None:
    path.write_bytes(b"".join(line + b"\n" for line in BANNER) + text(start, end))
    os.utime(path, (modified, modified))


def compress(path: Path, target: Path) -> None:
    target.parent.mkdir(exist_ok=True)
    target.write_bytes(gzip.compress(path.read_bytes()))
    path.unlink()


@pytest.mark.parametrize("count", [0, 1, 50])
@pytest.mark.parametrize(
    "name", ["app.log.1", "app-2026-01-05.1", "old/app.log.1", "../old/app.log.1", "app.log.old"]
)
@pytest.mark.parametrize("method", ["rename", "compress", "copytruncate"])
def test_rotated_file_is_finished_outside_the_pattern(logs, copy, app_log, caplog, method, name, count):
    log = logs / "app.log"
    target = logs / name
    target.parent.mkdir(exist_ok=True)
    append(log, text(0, count))
    assert copy(app_log) == lines(0, count)
    append(log, text(count, 60))
    if method == "rename":
        log.rename(target)
    elif method == "compress":
        compress(log, Path(f"{target}.gz"))
    else:
        shutil.copyfile(log, target)
        os.truncate(log, 0)
    append(log, text(60, 120))
    if not count and method != "rename" and not name.endswith("app.log.1"):
        assert copy(app_log) == lines(60, 120)  # neither content nor name leads to the file
        return
    assert sorted(copy(app_log)) == lines(count, 120)
    assert copy(app_log) == []
    assert not caplog.messages


def test_late_lines_of_a_file_that_was_moved_to_any_name(logs, copy, app_log):
    append(logs / "app.log", text(0, 1))
    copy(app_log)
    (logs / "app.log").rename(logs / "yesterday")
    assert copy(app_log) == []
    append(logs / "yesterday", text(1, 2))
    assert copy(app_log) == lines(1, 2)


def test_only_rotated_files_are_added_to_the_pattern(logs, copy, app_log):
    (logs / "other").mkdir()
    start_log(logs / "app.log.1", 100, 101, 1)  # it precedes the source
    start_log(logs / "app.log", 0, 1, 2)
    assert copy(app_log) == [*BANNER, *lines(0, 1)]
    for name in ("app.log.pos", "app.err", "app-2.log", "web.log.1", "other/app.log", "other/app.log.1"):
        start_log(logs / name, 200, 201, 3)
    (logs / "app.log.1").rename(logs / "app.log.3")
    (logs / "app.log").rename(logs / "app.log.2")
    start_log(logs / "app.log.1", 1, 2, 4)  # it came and went while the source was stopped
    start_log(logs / "app.log", 2, 3, 5)
    assert copy(app_log) == [*BANNER, *lines(1, 2), *BANNER, *lines(2, 3)]


def test_file_is_not_followed_once_the_paths_exclude_it(logs: Path, copy, caplog) -> None:
    append(logs / "a.log", text(0, 1))
    append(logs / "b.log", text(1, 2))
    copy()
    append(logs / "b.log", text(2, 3))
    assert copy("a.log") == [] and not caplog.messages
    assert copy() == lines(2, 3)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_missing_log_is_reported_once(logs: Path, copy, caplog, is_replaced: bool) -> None:
    append(logs / "app.log", text(0, 10))
    copy()
    (logs / "app.log").unlink()
    (logs / "other.log").touch()
    if is_replaced:
        append(logs / "app.log", text(10, 11))
    copy()
    copy()
    [message] = caplog.messages
    assert f"app.log was {'replaced' if is_replaced else 'deleted'}" in message and "320 bytes" in message


def test_deletion_of_an_idle_or_rotated_file_is_not_reported(logs: Path, caplog) -> None:
    append(logs / "app.log.1", text(0, 1))
    append(logs / "job.log", text(1, 2))
    mark_as_oldest(logs / "job.log")
    batches = connectors.files(logs)(None)
    assert len(next(batches)[0]) == 2
    for path in logs.iterdir():
        path.unlink()
    assert next(batches)[0] == [] and not caplog.messages


def test_copy_that_is_shorter_than_what_was_read(logs: Path, copy, caplog) -> None:
    """The source reads past the end of the copy, which is then compressed."""
    log = logs / "app.log"
    append(log, text(0, 100))
    copy()
    shutil.copyfile(log, logs / "app.log.1")
    append(log, text(100, 101))
    assert copy() == lines(100, 101)
    log.write_bytes(text(101, 102))
    compress(logs / "app.log.1", logs / "app.log.1.gz")
    assert copy() == lines(101, 102)
    assert not [message for message in caplog.messages if "missing" in message]


@pytest.mark.parametrize(("modified", "expected"), [(2, []), (4, [*BANNER, *lines(0, 5)])])
def test_unseen_short_file_is_a_copy_or_a_later_log(logs: Path, copy, caplog, modified, expected) -> None:
    start_log(logs / "app.log", 0, 1, 1)
    copy()
    start_log(logs / "app.log", 0, 9, 3)
    copy()
    start_log(logs / "app.log.1", 0, 5, modified)
    os.truncate(logs / "app.log", 0)
    assert copy() == expected
    assert ["missing" in message for message in caplog.messages] == [True] * bool(expected)


def rotate_after_scan(monkeypatch, rotation) -> None:
    """Call `rotation` once, between the next scan and the reading of its files."""
    scan = file_source.FileSource._scan

    def scan_and_rotate(source):
        monkeypatch.setattr(file_source.FileSource, "_scan", scan)
        listing = scan(source)
        rotation()
        return listing

    monkeypatch.setattr(file_source.FileSource, "_scan", scan_and_rotate)


@pytest.mark.parametrize("first_modified", [1, 5], ids=["listed before the truncation", "read once"])
def test_earlier_log_is_not_taken_for_the_short_copy_of_a_later_one(logs: Path, copy, first_modified) -> None:
    start_log(logs / "app.log", 10, 30, first_modified)
    copy()
    if first_modified != 5:
        start_log(logs / "app.log", 10, 31, 5)
        copy()
    start_log(logs / "app.log.2", 0, 5, 2)
    start_log(logs / "app.log.1", 10, 25, 4)
    os.truncate(logs / "app.log", 0)
    assert copy() == [*BANNER, *lines(0, 5)]


def test_files_that_rotate_after_the_scan_are_read_oldest_first(logs: Path, copy, monkeypatch) -> None:
    def rotate():
        (logs / "app.log.1").rename(logs / "app.log.2")
        start_log(logs / "app.log.1", 1, 2, 2)
        start_log(logs / "app.log", 2, 3, 3)

    start_log(logs / "app.log.1", 0, 1, 1)
    start_log(logs / "app.log", 1, 2, 2)
    rotate_after_scan(monkeypatch, rotate)
    assert [line for line in copy() if line not in BANNER] == lines(0, 3)


def test_log_of_only_a_banner_is_not_continued_by_later_logs(logs: Path, copy) -> None:
    log = logs / "app.log"
    start_log(log, 0, 0, 1)
    copy()
    log.rename(logs / "app.log.1")
    start_log(log, 0, 1, 2)
    assert copy() == [*BANNER, *lines(0, 1)]
    (logs / "app.log.1").rename(logs / ".deleted")
    log.rename(logs / "app.log.1")
    start_log((logs / ".deleted").rename(log), 1, 2, 3)  # the inode is reused
    assert copy() == [*BANNER, *lines(1, 2)]


def test_content_identifies_a_log_under_an_unrelated_name(logs: Path, copy, caplog) -> None:
    append(logs / "app.log", text(0, 10))
    copy()
    append(logs / "app.log", text(10, 11))
    compress(logs / "app.log", logs / "monday.gz")
    assert copy() == lines(10, 11)
    assert not caplog.messages


@pytest.mark.parametrize("has_successor", [True, False])
@pytest.mark.parametrize(
    ("pattern", "rotated"),
    [("*/*.log", "b.log.1"), ("x/*.log", "b.1.log.gz"), ("x/b.log", "b.log.1"), ("**/b.log", "b.log-2")],
)
def test_new_log_is_rotated_while_the_source_is_stopped(logs: Path, copy, pattern, rotated, has_successor):
    (logs / "x").mkdir()
    append(logs / "x" / "b.log.9", b"from before the first run\n")
    mark_as_oldest(logs / "x" / "b.log.9")
    with pytest.raises(ConnectorError, match="matches no file"):
        copy(pattern)
    append(logs / "x" / "c.txt.1", b"another log\n")
    append(logs / "x" / rotated, gzip.compress(b"one\n") if rotated.endswith(".gz") else b"one\n")
    mark_as_growing(logs / "x" / rotated)
    if has_successor:
        append(logs / "x" / "b.log", b"two\n")
    assert sorted(copy(pattern)) == [b"one", b"two"][: 1 + has_successor]
    assert copy(pattern) == []


@pytest.mark.parametrize(
    ("name", "other", "is_read"),
    [
        ("../old/app.log.%d", "../old/web.log.1", True),
        ("../app.log-2026010%d", "../app.log.pos", True),
        ("../old/app.log.%d", "../shop/app.log", False),
        ("app.log.%d.old", "app_1.json", False),
    ],
)
def test_rotated_files_of_an_empty_log_are_read_or_reported(
    logs, copy, app_log, caplog, name, other, is_read
):
    for path in (logs / "app.log", logs / other, logs / (name % 3)):
        path.parent.mkdir(exist_ok=True)
        append(path, b"" if path.name == "app.log" else b"unrelated or from before the first run\n")
    mark_as_oldest(logs / (name % 3))
    mark_as_growing(logs / other)
    assert copy(app_log) == []
    older, newer = (1, 2) if "2026" in name else (2, 1)
    for number, path in enumerate([name % older, name % newer, "app.log"]):
        append(logs / path, text(number, number + 1))
        os.utime(logs / path, (4e9 + number,) * 2)
    assert copy(app_log) == lines(0 if is_read else 2, 3)
    assert copy(app_log) == []
    assert len(caplog.messages) == caplog.text.count("may be a rotated file of") == (0 if is_read else 2)


@pytest.mark.parametrize(
    "name",
    ["app-%d.log", "app_00%d.log", "app-01-05-2026-%d.log", "app.log.%d.old", "app.log-w%d", "../app.log.%d"],
)
def test_numbered_names_count_once_a_log_has_moved_to_one(logs, copy, app_log, name):
    for path, content in (("app.log", b"a\n"), (name % 0, b"from before the first run\n")):
        append(logs / path, content)
        mark_as_oldest(logs / path)
    assert copy(app_log) == [b"a"]
    (logs / "app.log").rename(logs / (name % 1))
    for path, content in ((name % 2, b"b\n"), ("app.log", b"c\n"), (name % 2 + ".sum", b"d\n")):
        append(logs / path, content)
        os.utime(logs / path, (4e9 + content[0],) * 2)
    assert copy(app_log) == [b"b", b"c"]
    assert copy(app_log) == []


@pytest.mark.parametrize("is_deleted", [True, False])
def test_last_line_of_a_rotated_file_is_read_or_reported(logs: Path, copy, monkeypatch, caplog, is_deleted):
    monkeypatch.setattr(file_source, "FINISHED_MS", 10**15)
    append(logs / "a.log", b"a\nb")
    mark_as_oldest(logs / "a.log")
    assert copy("*.log") == [b"a"]
    (logs / "a.log").rename(logs / "a.log.1")
    append(logs / "a.log", b"c\nd")
    assert copy("*.log") == [b"c"]  # the writer may not have noticed the rotation yet
    if is_deleted:
        (logs / "a.log.1").unlink()
    monkeypatch.setattr(file_source, "FINISHED_MS", 0)
    assert copy("*.log") == ([b"d"] if is_deleted else [b"b", b"d"])
    assert caplog.text.count("the incomplete line after byte 2 is lost") == is_deleted
    if not is_deleted:
        append(logs / "a.log.1", b"e\n")
        assert copy("*.log") == [b"be"] and "copied again in full" in caplog.text


def test_olddir_in_relative_paths_is_read_once(cluster, logs: Path, monkeypatch, caplog) -> None:
    monkeypatch.chdir(logs.parent)
    os.mkdir("old")
    for path, content in [("logs/app.log", b""), ("old/app.log.1", b"a\n"), ("logs/app.log", b"b\n")]:
        append(Path(path), content)
        mark_as_growing(Path(path))
        with connectors.Worker(cluster) as worker:
            worker.source("logs", connectors.files(["logs/*.log", "old/*"]), to="lines")
            worker.run(stop_at_end=True)
    assert values(cluster, "lines") == [b"a", b"b"] and "rotated" not in caplog.text


def test_array_with_nan_is_split(logs: Path, copy) -> None:
    append(logs / "a.json", b'[{"a": 1}, {"a": NaN}, {"a": -Infinity}]')
    assert copy(format="json") == [b'{"a": 1}', b'{"a": NaN}', b'{"a": -Infinity}']


@pytest.mark.parametrize(
    ("content", "fails"), [(b"[1, 2,]", True), (b"[\n1,\n", True), (b"[]", False), (b"\n ", False)]
)
def test_incomplete_document_fails_once_it_is_idle(logs: Path, copy, content: bytes, fails: bool) -> None:
    append(logs / "a.json", content)
    mark_as_growing(logs / "a.json")
    assert copy(format="json") == []
    mark_as_oldest(logs / "a.json")
    with pytest.raises(ConnectorError, match="invalid JSON") if fails else nullcontext():
        assert copy(format="json") == []


@pytest.mark.parametrize(
    ("limit", "changed", "more"), [(10**6, 50, 0), (10**6, 50, 1), (2000, 50, 0), (2000, 1, 1)]
)
def test_change_of_equal_length_makes_a_new_log(
    logs: Path, copy, caplog, monkeypatch, limit, changed, more
) -> None:
    monkeypatch.setattr(file_identity, "COMPARED_BYTES_MAX", limit)
    for start in (0, 50):
        append(logs / "a.log", text(start, start + 50))
        assert copy() == lines(start, start + 50)
    mark_as_oldest(logs / "a.log")
    assert copy() == []
    content = text(0, 100 + more).replace(b"%06d" % changed, b"edited")
    (logs / "a.log").write_bytes(content)
    mark_as_growing(logs / "a.log")
    assert copy() == content.splitlines()
    assert "was replaced" in caplog.text


@pytest.mark.parametrize("pattern", ["*", "*.log"])
def test_small_log_is_recognized_after_delayed_compression(logs: Path, copy, pattern: str) -> None:
    rotated = logs / "app.1.log"
    append(rotated, text(0, 1))
    assert copy(pattern) == lines(0, 1)
    for day in range(1, 4):
        append(logs / "app.log", text(day, day + 1))
        assert copy(pattern) == lines(day, day + 1)
        for number in range(day, 1, -1):
            (logs / f"app.{number}.log.gz").rename(logs / f"app.{number + 1}.log.gz")
        append(logs / "app.2.log.gz", gzip.compress(rotated.read_bytes()))
        shutil.copystat(rotated, logs / "app.2.log.gz")
        (logs / "app.log").rename(rotated)
        assert copy(pattern) == []
