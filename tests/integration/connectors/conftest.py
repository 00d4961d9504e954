"""Test connectors against real systems, which the tests start on free ports of 127.0.0.1.

`.ci/systems` installs them. If one is missing, its tests are skipped. The reason must contain the system's name
as that script spells it, because CI permits only skips for systems that could not be installed.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.integration)
            item.add_marker(pytest.mark.systems)


@pytest.fixture(scope="session")
def opensearch() -> Iterator[str]:
    """The URL of an OpenSearch server."""
    from tests.integration.connectors.opensearch import served

    with served() as url:
        yield url


@pytest.fixture(scope="session")
def mariadb() -> Iterator[str]:
    """The URL of a database on a MariaDB server."""
    from tests.integration.connectors.mariadb import served

    with served() as url:
        yield url
