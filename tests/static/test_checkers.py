"""mypy and pyright accept the samples, the tutorial and the examples, and report each mistake."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docs.snippets import FILE, ROOT, sections

pytestmark = pytest.mark.long

Errors = dict[tuple[str, int], str]
"""The message for each file name and line."""

# `make lint` checks the package itself. Skipping its function bodies and the largest libraries saves most of the time.
MYPY = """
[mypy]
check_untyped_defs = True
[mypy-application,mistakes]
disallow_any_generics = True
disallow_untyped_calls = True
warn_return_any = True
[mypy-streamlog.*]
ignore_errors = True
[mypy-confluent_kafka.*,duckdb.*,google.*,numpy.*,pandas.*,polars.*,psycopg.*,pyarrow.*,pydantic.*,rich.*,sqlalchemy.*]
follow_imports = skip
follow_imports_for_stubs = True
ignore_missing_imports = True
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a directory with all the programs to check."""
    directory = tmp_path_factory.mktemp("project")
    shutil.copytree(Path(__file__).parent / "samples", directory, dirs_exist_ok=True)
    shutil.copytree(ROOT / "examples", directory / "examples")
    text = (ROOT / "docs/tutorial.md").read_text(encoding="utf-8")
    modules: dict[str, str] = defaultdict(str)
    for section in sections("tutorial.md", text):
        for block in section.blocks:
            if block.language == "python":
                named = FILE.match(block.text)
                assert named is not None, f"the block at line {block.line} has no file name"
                modules[named[1].removesuffix(".py")] += block.text
    assert modules
    for name, program in modules.items():  # renamed, because the examples have modules of the same names
        renamed = re.sub(
            rf"^from (?=({'|'.join(modules)}) import)", "from tutorial_", program, flags=re.MULTILINE
        )
        (directory / f"tutorial_{name}.py").write_text(renamed, encoding="utf-8")
    return directory


def run(project: Path, *arguments: str) -> str:
    environment = {**os.environ, "MYPYPATH": str(ROOT), "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}
    done = subprocess.run(
        [sys.executable, "-m", *arguments], cwd=project, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 1, done.stdout + done.stderr  # it has found errors, and has not crashed
    return done.stdout


def mypy(project: Path) -> Errors:
    (project / "mypy.ini").write_text(MYPY, encoding="utf-8")
    output = run(project, "mypy", "--cache-dir", os.devnull, ".")
    errors = re.findall(r"^(\S+):(\d+): error: (.*)", output, re.MULTILINE)
    return {(Path(file).as_posix(), int(line)): message for file, line, message in errors}


def pyright(project: Path) -> Errors:
    settings = {"extraPaths": [str(ROOT)], "typeCheckingMode": "standard"}
    (project / "pyrightconfig.json").write_text(json.dumps(settings), encoding="utf-8")
    output = json.loads(run(project, "pyright", "--outputjson", "--pythonpath", sys.executable))
    return {
        (Path(one["file"]).relative_to(project).as_posix(), one["range"]["start"]["line"] + 1): one["message"]
        for one in output["generalDiagnostics"]
        if one["severity"] == "error"
    }


@pytest.mark.parametrize("check", [mypy, pyright])
def test_only_the_mistakes_are_reported(project: Path, check: Callable[[Path], Errors]) -> None:
    pytest.importorskip(check.__name__)
    lines = (project / "mistakes.py").read_text(encoding="utf-8").splitlines()
    mistakes = {("mistakes.py", at): line for at, line in enumerate(lines, 1) if line.endswith("# wrong")}
    errors = check(project)
    problems = [f"{place}: false alarm: {text}" for place, text in errors.items() if place not in mistakes]
    problems += [f"{place}: not reported: {line}" for place, line in mistakes.items() if place not in errors]
    assert not problems, "\n".join(problems)
