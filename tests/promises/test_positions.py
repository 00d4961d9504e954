"""Sources and sinks upgrade the positions that an earlier release stored, and lose or repeat nothing."""

import gzip
import json
import os
import re
import subprocess
import sys
from itertools import count
from pathlib import Path
from uuid import UUID

import pytest

import streamlog
from streamlog.connectors.running.positions import move_position, paused_connectors, stored_positions
from streamlog.errors import ConnectorError
from tests.promises import connectors
from tests.promises.archives import archives, execute, extract, open_after
from tests.promises.connectors import line
from tests.promises.positions import (
    OUTPUTS,
    PER_ROUND,
    TARGET,
    Device,
    add_input,
    append,
    device_id,
    entry,
    link,
    run,
)

ARCHIVES = {archive.parent.name: archive for archive in archives("positions")}
OLDEST = "a4b9e957"
"""It has no digests of HTTP pages or of output files, and only the path, inode and marks of a log."""
SOURCES = ("ids", "pages", "single", "cursor", "lines", "linked", "traces", "rows")
KILLED_RUN = """
import os, sys
from streamlog.connectors.databases.sql_sink import SqlSink
from streamlog.connectors.files import output_file
from streamlog.connectors.running import positions
from streamlog.client.producing.producer import Producer
from tests.promises.archives import open_after
from tests.promises.connectors import run_connectors
from tests.promises.positions import run

steps = int(sys.argv[1])

def kill_after(owner, name, applies=lambda *arguments: True):
    function = getattr(owner, name)

    def counted(*arguments):
        global steps
        result = function(*arguments)
        steps -= applies(*arguments)
        return result if steps else os._exit(9)

    setattr(owner, name, counted)

if sys.argv[2] == "database":
    kill_after(SqlSink, "_apply")
    run_connectors(sync="off", log_retention_ms=-1)
    sys.exit()
# A source is killed within each transaction and after it, and a sink after each write to the disk.
kill_after(Producer, "send_many", lambda self, topic, *_: topic == positions.TOPIC and not self.flush())
kill_after(positions.Positions, "stored")
kill_after(output_file, "_write_durably")
kill_after(output_file.OutputFile, "_commit")
with open_after(1, sync="off") as cluster:
    if sys.argv[2] == "rename":
        positions.move_position(cluster, "lines", "renamed")
    else:
        run(cluster, 1, sys.argv[2:])
"""


@pytest.fixture
def restore(tmp_path, monkeypatch):
    """Return a function that extracts a release's archive into a new current directory."""
    numbers = count()

    def restore(release: str) -> None:
        extract(ARCHIVES[release], folder := tmp_path / str(next(numbers)))
        monkeypatch.chdir(folder)
        if sys.platform != "win32":
            link()

    return restore


def is_killed(steps: int, *names: str) -> bool:
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    status = subprocess.run(
        [sys.executable, "-c", KILLED_RUN, str(steps), *names], env=environment, check=False
    )
    assert status.returncode in (0, 9)
    return status.returncode == 9


def copied(cluster, name: str) -> list:
    """Return the sorted numbers or lines in a topic or an output file."""
    if name in OUTPUTS:
        content = Path(name).read_bytes()
        content = gzip.decompress(content) if content.startswith(b"\x1f\x8b") else content
        return sorted(map(int, re.findall(rb"\d+", content)))
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(name)])
        values = [record.value.decode() for record in consumer]
    return sorted(int(json.loads(value)["n"]) if value.startswith("{") else value for value in values)


def expected(name: str, rounds: int) -> list:
    numbers = range(PER_ROUND * (1 if name == "single" else rounds))
    return sorted(map({"lines": line, "linked": line, "traces": entry}.get(name, int), numbers))


@pytest.mark.parametrize("release", ARCHIVES)
def test_connectors_resume(restore, release):
    restore(release)
    # Without `id`, the oldest release repeated the pages after the first one, as its successors do once.
    names = [name for name in (*SOURCES, *OUTPUTS) if (release, name) != (OLDEST, "pages")]
    if sys.platform == "win32":  # Symbolic links need a privilege there.
        names.remove("linked")
    for round_number in (1, 2):  # The second start reads what the first has stored.
        add_input(round_number)
        if round_number == 1:
            TARGET.rename(f"{TARGET}.1")
            TARGET.touch()
        with open_after(round_number, sync="off") as cluster:
            run(cluster, round_number, names)
            assert {name: copied(cluster, name) for name in names} == {
                name: expected(name, round_number + 1) for name in names
            }
            stored = stored_positions(cluster)
            assert {stored[name, name]["streamlog.version"] for name in names if name in SOURCES} == {1}
        assert {json.loads(Path(f"{name}.position").read_bytes())["version"] for name in OUTPUTS} == {1}


def test_untyped_csv_file_stays_untyped(restore):
    restore(OLDEST)
    add_input(1)
    with open_after(1, sync="off") as cluster:
        run(cluster, 1, ["rows"])
        assert {type(n) for (n,) in cluster.sql("SELECT n FROM rows")} == {str}


@pytest.mark.parametrize("release", ARCHIVES)
def test_listing_changes_nothing(restore, release):
    restore(release)
    files = {
        path: path.read_bytes()
        for path in Path().rglob("*")
        if path.is_file() and "lock" not in path.name.lower()
    }
    with streamlog.open("data", mode="r") as cluster:
        listed = {info.name: info for info in cluster.connectors.status()}
    assert listed.keys() >= {*SOURCES, *OUTPUTS}
    assert listed["lines"].offsets["1"]["path"] == "app.log"
    assert listed["cursor"].offsets["cursor"] == {"after": PER_ROUND - 1}
    assert {path: path.read_bytes() for path in files} == files


@pytest.mark.parametrize(
    "name", ["single", pytest.param("linked", marks=pytest.mark.posix("symbolic links")), "out.tsv.gz"]
)
def test_kill_at_each_commit_of_an_upgrade(restore, name):
    for steps in count(1):
        restore(OLDEST)
        add_input(1)
        if name in OUTPUTS:
            with open_after(1, sync="off") as cluster:
                run(cluster, 1, ["ids"])
            append(name, '{"n": 5}\n{"n"')  # The old release was interrupted too.
        if not is_killed(steps, name):
            break
        with open_after(1, sync="off") as cluster:
            run(cluster, 1, [name])
            assert copied(cluster, name) == expected(name, 2), steps
    assert steps > 2


def test_kill_at_each_commit_of_a_database_sink_that_checks_its_earlier_keys(tmp_path, monkeypatch):
    for steps in count(1):
        extract(ARCHIVES[OLDEST].with_name("connectors.zip"), tmp_path / str(steps))
        monkeypatch.chdir(tmp_path / str(steps))
        execute("report.db", "DELETE FROM orders WHERE id = 1")  # A sink that starts over would restore it.
        connectors.add_input(range(4, 6))
        if not is_killed(steps, "database"):
            break
        assert connectors.run_connectors(sync="off", log_retention_ms=-1)["report.db"] == [2, 3, 4, 5]
    assert steps > 2


def test_kill_while_a_position_is_moved_to_a_new_name(restore):
    restore(OLDEST)
    assert is_killed(1, "rename")
    with open_after(1, sync="off") as cluster:
        before = stored_positions(cluster)
        assert ("renamed", "lines") not in before
        move_position(cluster, "lines", "renamed")
        stored = stored_positions(cluster)
        assert stored["renamed", "lines"] == before["lines", "lines"] and ("lines", "lines") not in stored
        assert not paused_connectors(cluster)


@pytest.mark.parametrize("release", [name for name in ARCHIVES if name not in (OLDEST, "816661c3")])
def test_import_keeps_its_keys_and_has_its_rows_checked(restore, release):
    restore(release)
    add_input(1)
    with open_after(1, sync="off") as cluster:
        cluster.declare_topic("devices", key=UUID, value=Device, table=True, partitions=2)
        run(cluster, 1, ["devices"])
        append("devices.jsonl", json.dumps({"id": device_id(0), "n": None}) + "\n")
        with pytest.raises(ConnectorError, match="field 'n'"):
            run(cluster, 1, ["devices"])
        assert copied(cluster, "devices") == expected("devices", 2)
        assert len({record.key for record in cluster.topic("devices").read()}) == PER_ROUND
