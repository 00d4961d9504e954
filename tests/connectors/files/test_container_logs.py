"""The fragments of container runtimes, and the order of rotated files."""

import gzip
import json
import os
from pathlib import Path

import pytest

from streamlog import connectors
from tests.connectors import importing
from tests.connectors.conftest import values

TIME = "2026-01-05T10:00:01.123456789Z"


def cri(text, stream="stdout", is_partial=False):
    return f"{TIME} {stream} {'P' if is_partial else 'F'} {text}"


def docker(text, stream="stdout", is_partial=False):
    entry = {"log": text if is_partial else f"{text}\n", "stream": stream, "time": TIME}
    return json.dumps(entry, separators=(",", ":"))


@pytest.fixture
def copy(cluster, tmp_path, monkeypatch):
    """Return a function that appends lines to a log, runs a source, and returns the new values."""
    monkeypatch.chdir(tmp_path)

    def copy(*lines, paths="0.log", **options):
        with open("0.log", "a") as file:
            file.writelines(f"{line}\n" for line in lines)
        before = len(values(cluster, "t")) if "t" in cluster.topics else 0
        importing.copy(cluster, connectors.files(paths, **options))
        return [value.decode() for value in values(cluster, "t")[before:]]

    return copy


@pytest.mark.parametrize("wrap", [cri, docker])
def test_fragments_are_joined_across_streams_and_runs(copy, wrap):
    assert copy(wrap("a"), wrap("b", is_partial=True), wrap("x", "stderr")) == [wrap("a")]
    assert copy(wrap(" c", is_partial=True), wrap("d"), wrap("")) == [
        wrap("b cd"),
        wrap("x", "stderr"),
        wrap(""),
    ]
    assert copy(wrap("e", is_partial=True), wrap("f", is_partial=True), complete=True) == [wrap("ef")]


@pytest.mark.parametrize("wrap", [cri, docker])
@pytest.mark.parametrize("options", [{}, {"complete": True}, {"complete": True, "first_line": "^[a-z]"}])
@pytest.mark.parametrize("suffix", ["", ".gz"])
def test_fragments_are_joined_across_rotations(copy, wrap, options, suffix):
    def rotate(name, *lines):
        with open("0.log", "a") as file:
            file.writelines(f"{line}\n" for line in lines)
        os.rename("0.log", name)
        if suffix:
            Path(name + suffix).write_bytes(gzip.compress(Path(name).read_bytes()))
            os.remove(name)

    assert copy(wrap("a" * 99), **options) == [wrap("a" * 99)]
    rotate("0.log.2", wrap("b"), wrap("c", is_partial=True), wrap("x", "stderr"))
    rotate("0.log.1", wrap("d", is_partial=True))
    assert copy(wrap("e"), wrap("f"), **options) == [wrap("b"), wrap("cde"), wrap("x", "stderr"), wrap("f")]
    assert copy(wrap("g"), **options) == [wrap("g")]


@pytest.mark.parametrize("wrap", [cri, docker])
def test_fragment_of_a_rotated_file_waits_for_the_end_of_its_line(copy, wrap):
    assert copy(wrap("a"), wrap("b", is_partial=True)) == [wrap("a")]
    os.rename("0.log", "0.log.1")
    assert copy() == copy(wrap("c", is_partial=True)) == []
    assert copy(wrap("d")) == [wrap("bcd")]


@pytest.mark.parametrize("wrap", [cri, docker])
@pytest.mark.parametrize("pattern", [r"^\d{4}-", r'^(\S+ stdout F |\{"log":")\d{4}-'])
def test_first_line_applies_to_the_text_of_the_program(copy, wrap, pattern):
    lines = wrap("2026-01-05 ", is_partial=True), wrap("failed"), wrap("Traceback"), wrap("2026-01-05 up")
    assert copy(*lines, first_line=pattern) == [f"{wrap('2026-01-05 failed')}\n{lines[2]}"]
    assert copy(first_line=pattern, complete=True) == [lines[3]]


@pytest.mark.parametrize("wrap", [cri, docker])
def test_pattern_applies_to_the_text_of_the_program(copy, wrap):
    assert copy(wrap('ann "paid"'), pattern=r"^(?P<user>\S+) (?P<rest>.*)") == [
        r'{"user":"ann","rest":"\"paid\""}'
    ]


@pytest.mark.parametrize(
    "names",
    [
        ["a.log.10.gz", "a.log.2.gz", "a.log.1", "a.log"],
        ["1.log.20260105-100100.gz", "1.log.20260105-100200", "1.log"],
        ["a-2026-01-05.2.log.gz", "a-2026-01-05.10.log", "a-2026-01-06.0.log", "a.log"],
        ["messages.2", "messages.1", "messages"],
    ],
)
def test_rotated_files_are_read_in_the_order_of_their_names(copy, names):
    Path("in").mkdir()
    for age, name in enumerate(names):
        line = f"{name}\n".encode()
        Path("in", name).write_bytes(gzip.compress(line) if name.endswith(".gz") else line)
        os.utime(Path("in", name), (1_700_000_000 - age,) * 2)
    assert copy(paths="in") == names


def test_numbered_parts_are_not_rotated_files(copy):
    for number in 1, 2:
        Path(f"part-{number}").write_text(f"{number}\n")
    assert copy(paths="part-*") == ["1", "2"]
