"""The combinations of sources and sinks that need PostgreSQL or MariaDB."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from streamlog import connectors, pitfalls
from tests.connectors import test_combinations
from tests.connectors.combinations import SOURCES, TABLE, Topic, filled
from tests.integration.connectors.postgres_database import Tables
from tests.integration.connectors.postgres_database import server as server
from tests.integration.connectors.sql_servers import postgresql as postgresql
from tests.integration.connectors.sql_servers import url as url

globals().update((name, test) for name, test in vars(test_combinations).items() if name.startswith("test_"))


@pytest.fixture(scope="module", params=[connectors.postgres, connectors.tables])
def topic(request, server, tmp_path_factory) -> Iterator[Topic]:
    tables = Tables(server)
    with closing(tables.connection):
        tables.run(*TABLE)
    source = SOURCES["table"]._replace(create=lambda *_: request.param(tables.url, "t"))
    with filled(source, tmp_path_factory.mktemp("source")) as topic:
        pitfalls.take()  # the server does not limit replication slots
        yield topic


@pytest.mark.filterwarnings("ignore:Dialect sqlite")
def test_sqlite_sink(topic: Topic, tmp_path) -> None:
    test_combinations.test_database_sink(topic, f"sqlite:///{tmp_path}/copy.db")


@pytest.mark.parametrize("name", SOURCES)
def test_other_sources_reach_servers(name: str, url: str, tmp_path) -> None:
    with filled(SOURCES[name], tmp_path) as topic:
        test_combinations.test_database_sink(topic, url)
