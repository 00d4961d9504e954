"""Fixtures that run a test on PostgreSQL and on MariaDB."""

from collections.abc import Iterator

import pytest

from tests.connectors.databases.helpers import run
from tests.connectors.postgres import served

only_postgresql = pytest.mark.parametrize("url", ["postgresql"], indirect=True)
only_mariadb = pytest.mark.parametrize("url", ["mariadb"], indirect=True)


@pytest.fixture(scope="module")
def postgresql() -> Iterator[str]:
    yield from served()


@pytest.fixture(params=["postgresql", "mariadb"])
def url(request: pytest.FixtureRequest) -> str:
    url = request.getfixturevalue(request.param)
    if request.param == "postgresql":
        run(url, "DROP SCHEMA IF EXISTS public, sales CASCADE", "CREATE SCHEMA public")
    else:
        run(url, "DROP DATABASE IF EXISTS sales", "DROP DATABASE shop", "CREATE DATABASE shop")
    return url
