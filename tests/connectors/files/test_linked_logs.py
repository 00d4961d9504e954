"""Logs behind symbolic links. The rotations themselves are in `test_file_source` and `test_random_rotation`."""

import gzip
import os
from contextlib import nullcontext
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.connectors import importing
from tests.connectors.conftest import values

LINK = Path("node/containers/web.log")
LOG = Path("pods/web/app/0.log")


@pytest.fixture(autouse=True)
def node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    LINK.parent.mkdir(parents=True)
    LOG.parent.mkdir(parents=True)
    point_to(LOG)


@pytest.fixture
def copy(cluster):
    """Return a function that runs a source, and returns the number of each new line with its `file` header."""

    def copy(paths="node/containers/*.log", skipped=0):
        before = len(values(cluster, "t")) if "t" in cluster.topics else 0
        source = connectors.files(paths)
        with pytest.raises(ConnectorError, match="incomplete") if skipped else nullcontext():
            importing.copy(cluster, source)
        assert source.skipped == skipped
        records = list(cluster.topic("t").read())[before:]
        return sorted((int(record.value), Path(dict(record.headers)["file"].decode())) for record in records)

    return copy


def point_to(target):
    LINK.unlink(missing_ok=True)
    LINK.symlink_to(os.path.relpath(target, LINK.parent))


def write(path, number):
    with open(path, "ab") as file:
        file.write(b"%0300d\n" % number)


def compress(path):
    compressed = Path(f"{path}.gz")
    compressed.write_bytes(gzip.compress(path.read_bytes()))
    path.unlink()
    return compressed


@pytest.mark.parametrize("is_recreated", [True, False])
def test_records_name_the_link_or_the_rotated_file(copy, caplog, is_recreated):
    write(LOG, 1)
    assert copy() == [(1, LINK)]
    write(LOG, 2)
    rotated = compress(LOG.rename(f"{LOG}.20260105-090000"))
    if not is_recreated:
        assert copy() == [(2, rotated)]
    write(LOG, 3)
    assert copy() == [(2, rotated), (3, LINK)][not is_recreated :]
    assert not caplog.messages


def test_a_chain_of_links_leads_to_a_container_runtime(copy, caplog):
    real = Path("docker/containers/4f2a/4f2a-json.log")
    real.parent.mkdir(parents=True)
    LOG.symlink_to(real.absolute())
    write(real, 1)
    assert copy() == [(1, LINK)]
    write(real, 2)
    rotated = real.rename(f"{real}.1")
    write(real, 3)
    assert copy() == [(2, rotated), (3, LINK)]
    assert not caplog.messages


@pytest.mark.parametrize("change", [lambda path: path, compress], ids=["kept", "compressed"])
@pytest.mark.parametrize("folder", [LINK.parent, LOG.parent])
def test_the_link_is_pointed_to_a_new_file(copy, caplog, folder, change):
    days = [folder / f"{name}.txt" for name in ("monday", "tuesday", "wednesday")]
    point_to(days[0])
    write(days[0], 0)
    assert copy() == [(0, LINK)]
    for number in (1, 2):
        write(days[number - 1], 10 + number)
        earlier = change(days[number - 1])
        write(days[number], number)
        point_to(days[number])
        assert copy() == [(number, LINK), (10 + number, earlier)]
    earlier.unlink()
    assert copy() == []
    assert not caplog.messages


@pytest.mark.parametrize("is_broken_at_first", [False, True])
def test_files_from_before_the_first_run_stay_unread_when_the_link_moves(copy, caplog, is_broken_at_first):
    days = {day: LINK.parent / f"web-2026-01-0{day}.log" for day in range(1, 7)}
    for day in (1, 2):
        write(days[day], day)
        os.utime(days[day], (1_700_000_000, 1_700_000_000))
    point_to(days[3])
    if is_broken_at_first:
        assert copy(LINK, skipped=1) == []
        caplog.clear()
    write(days[3], 3)
    assert copy(LINK) == [(3, LINK)]
    write(days[4], 4)
    point_to(days[4])
    assert copy(LINK) == [(4, LINK)]
    for day in (5, 6):
        write(days[day], day)
    point_to(days[6])
    assert copy(LINK) == [(5, days[5]), (6, LINK)]
    assert not caplog.messages


def test_the_last_lines_are_read_after_the_link_is_removed(copy, caplog):
    write(LOG, 1)
    copy("node/containers")
    write(LOG, 2)
    LINK.unlink()
    assert copy("node/containers") == [(2, LOG)]
    point_to(LOG)
    write(LOG, 3)
    assert copy("node/containers") == [(3, LINK)]
    assert not caplog.messages


def test_the_target_is_not_followed_once_the_paths_exclude_the_link(copy, caplog):
    write(LOG, 1)
    copy()
    write(LOG, 2)
    write("other.log", 3)
    assert copy("other.log") == [(3, Path("other.log"))]
    assert copy(["other.log", LINK]) == [(2, LINK)]
    assert not caplog.messages


def test_a_log_with_several_paths_is_read_once(copy, caplog):
    Path("node/containers/z.log").symlink_to(LOG.absolute())
    paths = ["node/containers/*.log", "pods/"]
    write(LOG, 1)
    assert copy(paths) == [(1, LINK)]
    write(LOG, 2)
    rotated = LOG.rename(f"{LOG}.1")
    write(LOG, 3)
    assert copy(paths) == [(2, rotated), (3, LINK)]
    assert not caplog.messages


@pytest.mark.parametrize("has_rotated_file", [False, True])
@pytest.mark.parametrize("deleted", [[LOG], [LINK], [LOG, LINK]])
@pytest.mark.parametrize("paths", ["node/containers/*.log", LINK])
def test_deletion_after_the_last_line_is_no_error(copy, has_rotated_file, deleted, paths, caplog):
    write(LOG, 1)
    copy(paths)
    if has_rotated_file:
        LOG.rename(f"{LOG}.1")
        write(LOG, 2)
        copy(paths)
    for path in deleted:
        path.unlink()
    assert copy(paths) == copy(paths) == []
    assert "skipped" not in caplog.text


def test_target_that_is_deleted_before_its_last_line_is_an_error(copy, caplog):
    LOG.write_text("1\n2")
    copy()
    LOG.unlink()
    assert copy(skipped=1) == []
    assert "web.log: it is a broken symbolic link" in caplog.text


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="there is no /proc")
def test_a_deleted_file_is_read_through_its_descriptor(copy):
    write(LOG, 1)
    with LOG.open() as file:
        LOG.unlink()
        path = Path(f"/proc/self/fd/{file.fileno()}")
        assert copy(path) == [(1, path)]
