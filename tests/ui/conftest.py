"""Fixtures for the console's tests."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import streamlog
from tests.ui.consoles import Client, client_of, populate


@pytest.fixture
def cluster() -> Iterator[streamlog.Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


@pytest.fixture
def client(cluster: streamlog.Cluster) -> Iterator[Client]:
    """A console for `cluster` that may change it."""
    with client_of(cluster, allow_changes=True) as client:
        yield client


@pytest.fixture(scope="session")
def original_shop(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("shop")
    with streamlog.open(folder / "data", sync="off") as cluster:
        populate(cluster)
        cluster.backup(folder / "copy")
    return folder / "copy"


@pytest.fixture
def shop(original_shop: Path, tmp_path: Path) -> Path:
    """A directory that has something for every view."""
    return Path(shutil.copytree(original_shop, tmp_path / "shop"))
