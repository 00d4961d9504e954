"""Fixtures for testing `streamlog.testing`: a cluster, and a way to run pytest on sample user tests."""

import sys
from collections.abc import Callable, Iterator
from types import ModuleType

import pytest

import streamlog
from streamlog import Cluster

Run = Callable[..., pytest.RunResult]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        yield cluster


class KeepModules:
    """A plugin that preserves streamlog's modules, which pytester unloads. A process must have one copy."""

    def __init__(self) -> None:
        self.modules: dict[str, ModuleType] = {}

    def pytest_unconfigure(self) -> None:
        self.modules = {name: module for name, module in sys.modules.items() if name.startswith("streamlog")}


@pytest.fixture
def pytester(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """Hypothesis exempts itself from assertion rewriting, so a second run in this process would warn about it."""
    monkeypatch.setenv(
        "PYTEST_ADDOPTS", "-W 'ignore:Module already imported so cannot be rewritten; hypothesis'"
    )
    return pytester


@pytest.fixture
def kept() -> Iterator[KeepModules]:
    kept = KeepModules()
    yield kept
    sys.modules.update(kept.modules)


@pytest.fixture
def run(kept: KeepModules, pytester: pytest.Pytester) -> Run:
    """Run a test file in this process."""

    def run(source: str, *options: str) -> pytest.RunResult:
        pytester.makepyfile(source)
        arguments = ["-p", "pytest_streamlog", "-p", "no:cacheprovider", "-p", "no:benchmark", *options]
        return pytester.runpytest_inprocess(*arguments, plugins=[kept])

    return run
