"""Check the calls and results listed in `functions.txt`. The stream `t` holds five rows."""

import re
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

import streamlog

CASES = [
    tuple(line.rsplit(" => ", 1))
    for line in (Path(__file__).parent / "functions.txt").read_text(encoding="utf-8").splitlines()
    if line
]
ROWS = "(2, 20, 'a'), (1, 11, 'b'), (2, 22, 'a'), (NULL, 1, 'c'), (5, 49, 'b')"


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.sql(f"CREATE STREAM t (n INT, m INT, name STRING); INSERT INTO t VALUES {ROWS}")
        yield cluster


@pytest.mark.parametrize(("call", "result"), CASES, ids=lambda text: text[:60])
def test_function_result(cluster, call, result):
    [[found]] = cluster.sql(f"SELECT {call}")
    found = msgspec.to_builtins(found)
    expected = msgspec.json.decode(result)
    assert found == (pytest.approx(expected, abs=1e-6) if isinstance(expected, float) else expected)


def test_each_function_has_a_case(tmp_path):
    """List the functions in a new process, because other tests register their own."""
    command = [
        sys.executable,
        "-m",
        "streamlog",
        "sql",
        "SHOW FUNCTIONS",
        "--json",
        "--dir",
        str(tmp_path / "data"),
    ]
    with streamlog.open(tmp_path / "data"):
        pass
    output = subprocess.run(command, capture_output=True, check=True, cwd=Path(__file__).parents[3]).stdout
    calls = "\n".join(call for call, _ in CASES)
    names = [row["function"] for row in msgspec.json.decode(output)]
    assert len(names) > 200
    assert [name for name in names if not re.search(rf"\b{name}\(", calls)] == []
