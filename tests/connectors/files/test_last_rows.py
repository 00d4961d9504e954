"""A run that stops at the end waits for the last rows of new CSV files."""

import os
from contextlib import nullcontext

import pytest

from streamlog import connectors
from streamlog.connectors.files import file_source
from streamlog.errors import ConnectorError
from streamlog.runtime.clock import ManualClock
from tests.connectors.conftest import values
from tests.connectors.importing import copy
from tests.support import waiting

NOTICE = "--complete (complete=True) avoids the wait"


@pytest.fixture
def clock(monkeypatch):
    clock = ManualClock()
    monkeypatch.setattr(file_source, "SystemClock", lambda: clock)
    return clock


def write(path, text, time_ms):
    with path.open("a") as file:
        file.write(text)
    os.utime(path, ns=(time_ms * 1_000_000,) * 2)


@pytest.fixture
def worker(cluster, tmp_path, clock, caplog):
    """Yield a worker that has begun to wait for two files."""
    write(tmp_path / "a.csv", "id,n\n1,4\n2,7", clock.wall_ms() - 4_000)
    write(tmp_path / "b.csv", "id,n\n3,1", clock.wall_ms() - 3_000)
    with connectors.Worker(cluster) as worker:
        worker.source("in", connectors.files(tmp_path, format="csv"), to="t")
        worker.end()
        waiting.until(lambda: NOTICE in caplog.text)
        yield worker


def test_run_waits_once_for_all_files(cluster, worker, clock, caplog):
    [notice] = caplog.get_records("setup")
    assert "waiting 7 s" in notice.getMessage()
    clock.advance(7_000)
    worker.run()
    assert len(values(cluster, "t")) == 3
    assert not caplog.records


def test_growing_file_does_not_prolong_the_wait(cluster, worker, clock, tmp_path, caplog):
    write(tmp_path / "a.csv", "0", clock.wall_ms())
    clock.advance(8_000)
    worker.run()
    assert len(values(cluster, "t")) == 2
    assert "a.csv may still grow" in caplog.text


def test_stop_ends_the_wait(cluster, worker, caplog):
    worker.stop("in")
    assert worker.wait(0)
    assert len(values(cluster, "t")) == 1
    assert "left for the next run" in caplog.text


@pytest.mark.parametrize(
    ("text", "options", "ahead_ms", "count"),
    [
        ("id,n\n1,4\n2,7", {"format": "csv", "complete": True}, 0, 2),
        ("id,n\n1,4\n2,7", {"format": "csv"}, 3_600_000, 1),
        ("started\nstopp", {}, 0, 1),
    ],
    ids=["complete", "future", "log"],
)
def test_run_does_not_wait_in_vain(cluster, tmp_path, clock, caplog, text, options, ahead_ms, count):
    write(tmp_path / "a.log", text, clock.wall_ms() + ahead_ms)
    copy(cluster, connectors.files(tmp_path, **options))
    assert len(values(cluster, "t")) == count
    assert NOTICE not in caplog.text


@pytest.mark.parametrize(
    ("name", "text", "format", "count"),
    [("a.txt", "a\nb", None, 2), ("a.csv", "id,n\n1,4\n2", "csv", None), ("a.json", "[1,", "json", None)],
)
def test_end_of_a_new_file_is_copied_or_fails_the_run(
    cluster, tmp_path, clock, caplog, name, text, format, count
):
    write(tmp_path / name, text, clock.wall_ms())
    with connectors.Worker(cluster) as worker:
        worker.source("in", connectors.files(tmp_path, format=format), to="t")
        worker.end()
        waiting.until(lambda: NOTICE in caplog.text)
        clock.advance(11_000)
        with nullcontext() if count else pytest.raises(ConnectorError, match=name):
            worker.run()
    assert count in (None, len(values(cluster, "t")))
