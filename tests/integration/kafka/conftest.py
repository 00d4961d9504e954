"""Fixtures for a real Kafka broker, a connection to it, and a unique name for each test."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import streamlog

pytest.register_assert_rewrite("tests.spec.share_rules")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.integration)
            item.add_marker(pytest.mark.kafka)


@pytest.fixture(scope="session")
def kafka(kafka_jars: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """The broker's addresses without and with authentication. Skips the test if Kafka is unavailable."""
    with running(tmp_path_factory, "kafka") as addresses:
        yield addresses


@pytest.fixture(scope="session")
def another_url(kafka_jars: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The URL of a second cluster, started by the first test that needs it."""
    with running(tmp_path_factory, "another-kafka") as addresses:
        yield f"kafka://{addresses[0]}"


@pytest.fixture(scope="session")
def kafka_jars() -> None:
    """Skip the test unless it can start Kafka."""
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`: pip install -e '.[kafka]'")
    from benchmarks.harness import UnavailableError
    from benchmarks.kafka_brokers import is_fetched, kafka_libraries

    if not is_fetched() and "CI" not in os.environ:
        pytest.skip(
            "Kafka's jars are not here yet, 45 MB: fetch them with `python -m benchmarks.kafka_brokers`"
        )
    try:
        kafka_libraries()
    except UnavailableError as error:
        pytest.skip(str(error))


@contextmanager
def running(tmp_path_factory: pytest.TempPathFactory, name: str) -> Iterator[list[str]]:
    from tests.integration.kafka.broker import shared_broker

    base = tmp_path_factory.getbasetemp()
    run = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    with shared_broker(run / name) as addresses:
        yield addresses


@pytest.fixture(scope="session")
def url(kafka: list[str]) -> str:
    return f"kafka://{kafka[0]}"


@pytest.fixture(scope="session")
def guarded_url(kafka: list[str]) -> str:
    """The URL of the listener that requires `broker.PASSWORDS`."""
    return f"kafka://{kafka[1]}"


@pytest.fixture(scope="session")
def connections() -> Iterator[list[streamlog.Cluster]]:
    opened: list[streamlog.Cluster] = []
    yield opened
    for cluster in opened:
        cluster.close()


@pytest.fixture
def connected(url: str, connections: list[streamlog.Cluster]) -> streamlog.Cluster:
    """A connection shared between tests. It is reopened if a documentation test has closed it."""
    if not connections or connections[-1]._closed:
        connections.append(streamlog.connect(url))
    return connections[-1]


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A unique name for topics, groups and transactional IDs."""
    worker = os.environ.get("PYTEST_XDIST_WORKER", "")
    return re.sub(r"[^a-zA-Z0-9]+", "-", f"{request.node.name}-{worker}{os.getpid()}")[-200:].strip("-")
