"""The file source with `first_line`, which joins lines after its first match in a file."""

import gzip
import os
from pathlib import Path

import pytest

from streamlog import connectors, pitfalls
from streamlog.connectors.files import file_reader
from streamlog.connectors.files.multiline_records import MATCHED_FIELD
from streamlog.connectors.running.positions import Positions
from streamlog.errors import ConfigError
from tests.connectors import importing
from tests.connectors.conftest import values

FIRST_LINE = r"^\d{4}-"
TRACE = b"2026-01-05 failed\nTraceback:\n  File x"
FILES = {
    "other_layout": [b"[2026-01-05] one", b"", b"[2026-01-05] two", b"  three"],
    "banner": [b"starting", b"  version 1", TRACE, b"2026-01-05 fine"],
    "matching": [TRACE, b"2026-01-05 fine", TRACE],
}
"""The records of each file."""
IDLE, GROWING = 1e9, 4e9
"""Modification times. A file from the future never looks idle, however slowly the test runs."""


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("logs").mkdir()


def append(content, modified, name="app.log"):
    with open(f"logs/{name}", "ab") as file:
        file.write(content)
    os.utime(f"logs/{name}", (modified, modified))


def copy(cluster, topic="t", first_line=FIRST_LINE):
    """Run a source to its end, and return all values of its topic."""
    importing.copy(cluster, connectors.files("logs", first_line=first_line), to=topic, name=topic)
    return values(cluster, topic)


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.name == pitfalls.LOGGER]


@pytest.mark.parametrize("chunk_bytes", [7, 1 << 20])
def test_each_file_has_the_records_that_it_has_alone(cluster, monkeypatch, caplog, chunk_bytes):
    monkeypatch.setattr(file_reader, "CHUNK_BYTES", chunk_bytes)
    for name, records in FILES.items():
        append(b"\n".join([*records, b""]), IDLE, name)
    assert copy(cluster) == [record for name in sorted(FILES) for record in FILES[name]]
    assert not warnings(caplog)


@pytest.mark.parametrize("records", FILES.values(), ids=FILES)
def test_a_run_after_each_line_of_a_live_log_changes_nothing(cluster, caplog, records):
    for line in b"\n".join(records).split(b"\n"):
        append(line + b"\n", GROWING)
        copy(cluster)
    append(b"", IDLE)
    assert copy(cluster) == records
    assert not warnings(caplog)


def test_only_a_record_that_can_grow_is_left_for_the_next_run(cluster, caplog):
    caplog.set_level("INFO", "streamlog.connectors")
    append(b"starting\n", GROWING)
    assert copy(cluster) == [b"starting"]
    assert "may still grow" not in caplog.text
    append(TRACE + b"\n", GROWING)
    assert copy(cluster) == [b"starting"]
    assert "the last record of logs/app.log may still grow" in caplog.text


def test_an_idle_last_line_needs_no_newline(cluster, caplog):
    append(b"2026-01-05 fine\n" + TRACE, IDLE)
    assert copy(cluster) == [b"2026-01-05 fine", TRACE]
    assert not warnings(caplog)


@pytest.mark.parametrize("is_compressed", [False, True])
@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize(
    ("start", "expected"),
    [(b"2026-01-05 failed", [b"Traceback:\n  File x"]), (b"starting", [b"Traceback:", b"  File x"])],
)
def test_a_match_before_the_position_counts(cluster, start, expected, is_stored, is_compressed):
    """A position does not record the match if it was stored without the pattern, or by an earlier release."""
    append(start + b"\n", IDLE)
    copy(cluster, first_line=FIRST_LINE if is_stored else None)
    assert (MATCHED_FIELD in Positions(cluster, "t", "t").read()["1"]) == is_stored
    append(b"Traceback:\n  File x\n", IDLE + 1)
    if is_compressed:
        append(gzip.compress(Path("logs/app.log").read_bytes()), IDLE + 1, "app.log.1.gz")
        os.remove("logs/app.log")
    assert copy(cluster) == [start, *expected]


def test_invalid_pattern_is_rejected():
    with pytest.raises(ConfigError, match="not a valid regular expression"):
        connectors.files("x", first_line="(")
