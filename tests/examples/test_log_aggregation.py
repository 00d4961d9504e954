"""examples/log_aggregation.py counts each line exactly once, even after a crash."""

import subprocess
import sys
from collections import Counter
from pathlib import Path
from types import ModuleType

import pytest

from tests.support.sample_data import LOG_NAMES, sample_files

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "log_aggregation.py"


def levels(rows) -> Counter[str]:
    found: Counter[str] = Counter()
    for row in rows:
        found[row.level] += row.lines
    return found


def test_sample(example: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    assert example.main([]) == 0
    output = capsys.readouterr().out.splitlines()
    assert output[0] == "copied 1200 new lines"
    assert output[1].split() == ["file", "lines", "info", "warn", "error", "other"]
    assert output[2].split()[1:] == ["400", "360", "0", "40", "0"]
    assert output[-4:] == ["1200 lines in total", "auth: 40 errors", "db: 100 errors", "web: 20 errors"]


def test_only_new_lines_are_copied(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    log, data = tmp_path / "app.log", str(tmp_path / "data")
    log.write_text("INFO one\nWarning: two\nERROR not yet wh", newline="")
    assert levels(example.aggregate([log], data)) == {"info": 1, "warn": 1}
    log.rename(tmp_path / "app.log.1")
    with (tmp_path / "app.log.1").open("a", newline="") as file:
        file.write("ole\n")
    log.write_text("nothing\n", newline="")
    found = example.aggregate([tmp_path / "app.log", tmp_path / "app.log.1"], data)
    assert levels(found) == {"info": 1, "warn": 1, "error": 1, "other": 1}
    output = capsys.readouterr().out.splitlines()
    assert output == ["copied 2 new lines"] * 2
    assert sum(example.count_errors(data).values()) == 1


@pytest.mark.parametrize("lines", [1, 401, 1000])
def test_counts_are_correct_after_a_crash_during_copying(
    example: ModuleType, tmp_path: Path, lines: int
) -> None:
    files, data = example.write_sample_logs(tmp_path), str(tmp_path / "data")
    command = [sys.executable, EXAMPLE, *files, "--data", data, "--workers", "2", "--crash-after", str(lines)]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stdout) == (9, f"crashing after {lines} lines (--crash-after)\n"), (
        result.stderr
    )
    assert levels(example.aggregate(files, data)) == levels(example.aggregate(files, str(tmp_path / "quiet")))


def test_real_logs(example: ModuleType, tmp_path: Path) -> None:
    files = sample_files(*LOG_NAMES)
    rows = example.aggregate(files, str(tmp_path / "data"), complete=True)
    lines: Counter[str] = Counter()
    for row in rows:
        lines[row.file] += row.lines
    assert lines == {file.as_posix(): len(file.read_bytes().rstrip(b"\n").split(b"\n")) for file in files}
    errors = [row.lines for row in rows if (row.file, row.level) == (files[0].as_posix(), "error")]
    assert errors == [files[0].read_bytes().count(b"[error]")]


def test_missing_file_is_a_usage_error(
    example: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as raised:
        example.main([str(tmp_path / "nowhere")])
    assert (
        raised.value.code == 2
        and f"no such file or directory: {tmp_path / 'nowhere'}" in capsys.readouterr().err
    )
