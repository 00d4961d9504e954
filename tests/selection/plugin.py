"""The pytest options that run a part of the suite, and that record the durations on which they rely.

Files are chosen before collection, because importing all of them takes longer than many selections run.
"""

import re
import subprocess
from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest

from tests.selection import changes, durations, rotation

OMITTED = pytest.StashKey[set[str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--changed-since",
        metavar="COMMIT",
        help="run the test files that are nearest to the changes since COMMIT",
    )
    parser.addoption(
        "--shard", metavar="I/N", help="run the Ith of N parts of equal duration, counting from 1"
    )
    parser.addoption(
        "--rotation", type=int, metavar="N", help="run every cheap case, and the Nth choice of expensive ones"
    )
    parser.addoption(
        "--record-durations", action="store_true", help=f"write {durations.FILE} and {rotation.FILE}"
    )
    parser.addoption("--record-passed", metavar="FILE", help="write the IDs of the tests that pass to FILE")
    parser.addoption("--deselect-from", metavar="FILE", help="deselect the tests whose IDs are in FILE")


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):
        config.stash[OMITTED] = set(config.workerinput["omitted"])
        return
    if config.option.record_durations and set(config.invocation_params.args) != {
        "tests",
        "--record-durations",
    }:
        raise pytest.UsageError("durations must cover the whole suite; run `pytest tests --record-durations`")
    config.stash[OMITTED] = omitted_files(config.rootpath, config.option.changed_since, config.option.shard)
    config.pluginmanager.register(Recorder())


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    node.workerinput["omitted"] = sorted(node.config.stash[OMITTED])


def omitted_files(root: Path, base: str | None, shard: str | None) -> set[str]:
    if base is None and shard is None:
        return set()
    seconds = durations.load(root)
    selected = set(seconds) if base is None else files_near_changes(root, base, seconds)
    if shard is not None:
        numbers = re.fullmatch(r"(\d+)/(\d+)", shard)
        if numbers is None or not 1 <= int(numbers[1]) <= int(numbers[2]):
            raise pytest.UsageError(
                f"invalid --shard {shard!r}; expected I/N with I from 1 to N, such as 2/3"
            )
        selected.intersection_update(durations.split(seconds, int(numbers[2]))[int(numbers[1]) - 1])
    return seconds.keys() - selected


def files_near_changes(root: Path, base: str, seconds: dict[str, float]) -> set[str]:
    try:
        changed = changes.changed_files(root, base)
    except subprocess.CalledProcessError as error:
        raise pytest.UsageError(f"cannot list the changes since {base!r}: {error.stderr.strip()}") from None
    if not changed:
        pytest.exit(f"nothing has changed since {base}; to test the last commit, compare with HEAD~1", 0)
    return changes.Suite(root, seconds).select(changed)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    file = collection_path.as_posix().removeprefix(f"{config.rootpath.as_posix()}/")
    return True if file in config.stash[OMITTED] else None  # False would overrule `--ignore`


@pytest.hookimpl(trylast=True)  # runs after selection by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    omitted: set[str] = set()
    if config.option.rotation is not None:
        recorded = rotation.load(config.rootpath)
        # Storm tests are slow by design, and the recorded run does not include them.
        expensive = [
            item.nodeid for item in items if item.nodeid in recorded or item.get_closest_marker("storm")
        ]
        omitted.update(rotation.omitted_cases(expensive, config.option.rotation))
    if config.option.deselect_from:
        omitted.update(Path(config.option.deselect_from).read_text(encoding="utf-8").splitlines())
    if omitted:
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in omitted])
        items[:] = [item for item in items if item.nodeid not in omitted]


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if omitted := config.stash[OMITTED]:
        total = len(durations.suite_files(config.rootpath))
        terminalreporter.line(
            f"Selected {total - len(omitted)} of {total} test files. `make test` runs them all."
        )


class Recorder:
    """Collects the results of all workers."""

    def __init__(self) -> None:
        self._seconds: dict[str, float] = defaultdict(float)
        self._case_seconds: dict[str, float] = defaultdict(float)
        self._passed: list[str] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid.partition("::")[0]] += report.duration
        self._case_seconds[report.nodeid] += report.duration
        if report.when == "call" and report.passed:
            self._passed.append(report.nodeid)

    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        option = session.config.option
        if option.record_durations and exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            durations.save(session.config.rootpath, self._seconds)
            rotation.save(session.config.rootpath, self._case_seconds)
        if option.record_passed:
            Path(option.record_passed).write_text("\n".join(self._passed), encoding="utf-8")
