"""The format that the names `.jsonl` and `.ndjson` imply."""

import gzip
from pathlib import Path

import pytest

from streamlog import connectors
from tests.connectors.conftest import values
from tests.connectors.importing import copy

ROWS = b'{"id": 1}\n\n{"id": 2}\r\n\n'
LOG = b'{"level": "ERROR", "message": "no reply"}\nTraceback\n'


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path, monkeypatch):
    (tmp_path / "in").mkdir()
    monkeypatch.chdir(tmp_path / "in")


@pytest.mark.parametrize("name", ["a.jsonl", "A.NDJSON", "a.jsonl.gz"])
@pytest.mark.parametrize("options", [{}, {"key": "id"}])
def test_empty_lines_are_no_rows(cluster, name, options):
    Path(name).write_bytes(gzip.compress(ROWS) if name.endswith(".gz") else ROWS)
    copy(cluster, connectors.files(".", **options))
    assert values(cluster, "t") == [b'{"id": 1}', b'{"id": 2}']


@pytest.mark.parametrize(
    ("content", "options"),
    [(LOG, {}), (ROWS, {"format": "text"}), (ROWS, {"first_line": "^", "complete": True})],
)
def test_lines_are_copied_from_a_log_or_on_request(cluster, content, options):
    Path("a.jsonl").write_bytes(content)
    copy(cluster, connectors.files("a.jsonl", **options))
    assert values(cluster, "t") == content.splitlines()


@pytest.mark.parametrize("name", ["source", "adopting"])
def test_files_that_were_begun_as_lines_remain_lines(cluster, name):
    Path("a.jsonl").write_bytes(b"1\n")
    copy(cluster, connectors.files("a.jsonl", format="text"))
    Path("b.jsonl").write_bytes(b"no JSON\n")
    source = connectors.files("*.jsonl")
    source.has_generated_name = True
    copy(cluster, source, name=name)
    assert values(cluster, "t") == [b"1", b"no JSON"]


def test_source_keeps_its_format_when_other_files_arrive(cluster):
    Path("a.jsonl").write_bytes(b"1\n")
    copy(cluster, connectors.files("."))
    Path("b.json").write_bytes(b"[2, 3]\n")
    copy(cluster, connectors.files("."))
    assert values(cluster, "t") == [b"1", b"2", b"3"]
