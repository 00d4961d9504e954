"""Test every client with every feature. docs/internals/listener.md lists the exceptions."""

import shutil
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import InconsistentGroupProtocolError
from tests.integration.clients.client import Client, NotInClientError
from tests.integration.clients.features import SCENARIOS
from tests.integration.clients.matrix import CANNOT, CLIENTS, FEATURES, NEEDS
from tests.integration.clients.scenarios import SHORT_SESSIONS, World

pytestmark = pytest.mark.integration


def cells() -> Iterator[object]:
    for client, library in CLIENTS.items():
        for feature, row in FEATURES.items():
            marks = []
            if not (library.is_quick and row.is_quick):
                marks.append(pytest.mark.long)
            for needed in (library.needs, row.needs, NEEDS.get((client, feature))):
                if needed and find_spec(needed) is None and shutil.which(needed) is None:
                    marks.append(pytest.mark.skip(f"{needed} is not installed"))
            yield pytest.param(client, feature, marks=marks, id=f"{client}-{feature}")


@pytest.fixture
def world(feature: str, tmp_path: Path) -> Iterator[World]:
    row = FEATURES[feature]
    with (
        streamlog.open(
            tmp_path if row.is_on_disk else ":memory:", sync="off", brokers=row.brokers, **SHORT_SESSIONS
        ) as cluster,
        cluster.listen() as listener,
    ):
        yield World(cluster, listener)


@pytest.fixture
def client(name: str, world: World) -> Iterator[Client]:
    driver = import_module(f"tests.integration.clients.{CLIENTS[name].module}")
    client = driver.client(world.listener.bootstrap_servers)
    yield client
    client.close()


@pytest.mark.parametrize(("name", "feature"), list(cells()))
def test_client_feature_matches_the_compatibility_table(
    name: str, feature: str, world: World, client: Client
) -> None:
    scenario = SCENARIOS[feature]
    if (name, feature) in CANNOT:
        with pytest.raises((NotInClientError, InconsistentGroupProtocolError)):
            scenario(world, client)
    else:
        scenario(world, client)
