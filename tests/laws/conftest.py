"""The cluster of a cell, and the rule that a correct program logs no warning."""

import logging

import pytest

from tests.laws.scenes import Scene
from tests.support.backend_kinds import cluster_of_kind
from tests.support.extras import HAS_ARROW


class Warnings(logging.Handler):
    """The warnings and errors that streamlog logs during a test, with or without a name."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._messages: list[str] = []
        self.repeats: list[str] = []
        """The notices that `process` has repeated a poll, which any test with concurrent writers may get."""

    def emit(self, record: logging.LogRecord) -> None:
        message = record.getMessage()
        (self.repeats if "Further repeats of this run" in message else self._messages).append(message)

    def take(self) -> list[str]:
        """Return the messages since the last call. A message that is never taken fails the test."""
        messages, self._messages = self._messages, []
        return messages


@pytest.fixture(autouse=True)
def warned():
    handler, logger = Warnings(), logging.getLogger("streamlog")
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)


def pytest_runtest_setup(item):
    if "parquet" in item.name and not HAS_ARROW:
        pytest.skip("Parquet needs pyarrow")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    result = yield
    if messages := item.funcargs["warned"].take():
        pytest.fail("unexpected warning: " + "\n".join(messages), pytrace=False)
    return result


@pytest.fixture
def backend():
    """Return the backend of a test that is not a matrix. `cells` overrides this fixture."""
    return "owner"


@pytest.fixture
def cluster(backend, tmp_path, monkeypatch, request):
    """Yield an empty cluster that does not sync. The test's own files go in the working directory."""
    monkeypatch.chdir(tmp_path)
    with_registry = request.node.get_closest_marker("registry") is not None
    with cluster_of_kind(backend, tmp_path / "data", with_registry=with_registry) as cluster:
        yield cluster


@pytest.fixture
def scene(cluster, backend):
    return Scene(cluster, backend)
