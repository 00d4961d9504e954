from collections.abc import Iterator

import pytest

import streamlog
from tests.wire.tls_files import TlsFiles, make_tls_files
from tests.wire.wire_client import WireClient


@pytest.fixture
def cluster() -> Iterator[streamlog.Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        yield cluster


@pytest.fixture
def client(cluster: streamlog.Cluster) -> Iterator[WireClient]:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        yield client


@pytest.fixture(scope="session")
def tls_files(tmp_path_factory: pytest.TempPathFactory) -> TlsFiles:
    return make_tls_files(tmp_path_factory.mktemp("tls"))
