"""A listener that enforces ACLs, its users, and the codes of resources and operations."""

from collections.abc import Iterator
from typing import Any

import pytest

import streamlog
from streamlog.cluster.remote_clients.access_control import Acl, create_acls
from tests.wire.handlers.authenticating import authenticate
from tests.wire.wire_client import WireClient

READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE = 3, 4, 5, 6, 7, 8
TOPIC, GROUP, CLUSTER, TRANSACTION = 2, 3, 4, 5


def allow(
    cluster: streamlog.Cluster, kind: int, name: str, operation: int, principal: str = "User:alice"
) -> None:
    assert create_acls(cluster._backend, [Acl(kind, name, 3, principal, "*", operation, 3)]) == [None]


@pytest.fixture
def listener(cluster: streamlog.Cluster) -> Iterator[Any]:
    options = {"super_users": ["admin"], "allow_everyone_if_no_acl_found": False}
    with cluster.listen(users={"alice": "secret", "admin": "secret"}, **options) as listener:
        yield listener


@pytest.fixture
def alice(listener: Any) -> Iterator[WireClient]:
    with WireClient(listener.bootstrap_servers) as client:
        assert authenticate(client) == 0
        yield client


@pytest.fixture
def admin(listener: Any) -> Iterator[WireClient]:
    with WireClient(listener.bootstrap_servers) as client:
        assert authenticate(client, "admin") == 0
        yield client
