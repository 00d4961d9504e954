"""A writer gives a directory of an earlier format the current one. Readers and their backups leave it as it is."""

import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import DiskFullError
from streamlog.maintenance.repair import repair
from streamlog.maintenance.restore import restore
from streamlog.storage import format_file
from streamlog.storage.format_file import read_format
from tests.promises.archives import extract, open_after

ARCHIVES = {
    1: ("d963191/one-broker.zip", "data"),
    2: ("2b51ac24/three-brokers.zip", "data"),
    3: ("2b51ac24/events.zip", "."),
    4: ("2b51ac24/indexed-topics.zip", "."),
    5: ("06c2f7b3/indexed-topics.zip", "."),
}
KILLED = """
import os, signal, sys
from streamlog.maintenance.restore import restore
from streamlog.storage import format_file, replacement
from tests.promises.archives import open_after

steps = int(sys.argv[1])

def step():
    global steps
    steps -= 1
    if steps < 0:
        os.kill(os.getpid(), signal.SIGKILL)

def between_steps(function):
    def call(*arguments):
        step()
        result = function(*arguments)
        step()
        return result
    return call

os.chdir(sys.argv[2])
format_file._format_text = between_steps(format_file._format_text)
format_file.sync_file = between_steps(format_file.sync_file)
replacement.finish = between_steps(replacement.finish)
exec(sys.argv[3])
"""


@pytest.fixture(params=ARCHIVES)
def number(request, tmp_path, monkeypatch):
    """Extract a directory of each format as `data`."""
    monkeypatch.chdir(tmp_path)
    archive, folder = ARCHIVES[request.param]
    extract(Path(__file__).parent / archive, tmp_path / folder)
    assert read_format("data").number == request.param
    return request.param


def records(path="data"):
    with streamlog.open(path, mode="r") as reader:
        assert not reader.verify().problems
        with reader.consumer(stop_at_end=True) as consumer:
            topics = [reader.topic(name) for name in reader.topics if not name.startswith("_")]
            consumer.assign([(topic.name, part.number) for topic in topics for part in topic.partitions])
            consumer.seek_to_beginning()
            return sorted((found.topic, found.partition, found.offset, found.value) for found in consumer)


def files():
    return {
        path: path.read_bytes()
        for path in Path("data").rglob("*")
        if path.is_file() and path.name != "lock.mdb"
    }


def is_killed(steps, code):
    command = [sys.executable, "-c", KILLED, str(steps), str(Path.cwd()), code]
    status = subprocess.run(command, cwd=Path(__file__).parents[2], check=False).returncode
    assert status in (0, -signal.SIGKILL)
    return bool(status)


def test_reader_changes_nothing_and_its_backup_keeps_the_format(number):
    before = files()
    with streamlog.open("data", mode="r") as reader:
        reader.backup("copy")
    assert records() == records("copy") != []
    assert (files(), read_format("copy").number) == (before, number)


@pytest.mark.parametrize("shared", [False, True])
def test_writer_upgrades_while_a_reader_is_open(number, shared):
    expected = records()
    with streamlog.open("data", mode="r") as reader:
        topics = reader.topics
        with open_after(1, shared=shared, log_cleaner_enable=False) as cluster:
            cluster.backup("copy")
        assert set(reader.topics) >= set(topics)
    assert read_format("data") == format_file.StoreFormat(6, streamlog.__version__)
    assert (read_format("copy").number, records()) == (6, expected)


def test_restore_returns_to_the_format_of_the_backup(number):
    with streamlog.open("data", mode="r") as reader:
        reader.backup("copy")
    with open_after(1) as cluster:
        cluster.create_topic("later").write(b"a")
    for path in "data", "new":
        restore("copy", path, force=True)
        assert (read_format(path).number, records(path)) == (number, records("copy"))


def test_vacuum_upgrades_and_repair_does_not(number):
    repair("data")
    assert read_format("data").number == number
    streamlog.vacuum("data")
    assert read_format("data").number == 6


@pytest.mark.parametrize("number", [1, 4], indirect=True)  # they need no recovery
def test_nothing_is_written_if_the_upgrade_fails(number, monkeypatch):
    def fail(*_):
        raise OSError(28, "No space left on device")

    stores = {path: data for path, data in files().items() if path.name == "data.mdb"}
    monkeypatch.setattr(format_file, "_format_text", fail)
    with pytest.raises(DiskFullError):
        open_after(1)
    assert stores.items() <= files().items()


@pytest.mark.posix("SIGKILL")
@pytest.mark.parametrize("number", [1, 5], indirect=True)
def test_kill_at_each_step_of_the_upgrade(number):
    expected, original, found = records(), files(), []
    while is_killed(len(found), "open_after(1, log_cleaner_enable=False).close()"):
        found.append(read_format("data").number)
        assert records() == expected
        open_after(1, log_cleaner_enable=False).close()
        assert (read_format("data").number, records()) == (6, expected)
        _put_back(original)
    assert found == sorted(found) and set(found) == {number, 6}


@pytest.mark.posix("SIGKILL")
@pytest.mark.parametrize("number", [2], indirect=True)
def test_killed_restore_never_leaves_new_data_under_an_earlier_format(number):
    with streamlog.open("data", mode="r") as reader:
        reader.backup("copy")
    with open_after(1) as cluster:
        cluster.create_topic("later").write(b"a")
    original, old, new, found = files(), records("copy"), records(), []
    while is_killed(len(found), "restore('copy', 'data', force=True)"):
        left = read_format("data").number
        open_after(1, log_cleaner_enable=False).close()
        found.append((left, [old, new].index(records())))
        _put_back(original)
    assert set(found) == {(6, 1), (6, 0), (2, 0)}


def _put_back(original):
    shutil.rmtree("data")
    for path, data in original.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
