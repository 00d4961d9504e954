from pathlib import Path

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.cluster.remote_clients.access_control import (
    Acl,
    AclFilter,
    Operation,
    ResourceType,
    authorizer_of,
    create_acls,
    delete_acls,
)

ACL = Acl(2, "orders", 3, "User:alice", "*", 3, 3)
QUESTION = ("User:alice", "127.0.0.1", Operation.READ, ResourceType.TOPIC, "orders")


@pytest.mark.parametrize("brokers", [1, 3])
def test_acls_persist_after_reopening(tmp_path: Path, brokers: int) -> None:
    with streamlog.open(tmp_path / "d", brokers=brokers, sync="off") as cluster:
        judge = authorizer_of(brokers_of(cluster), (), False)
        assert not judge.allows(*QUESTION)
        assert create_acls(brokers_of(cluster), [ACL, ACL]) == [None, None]
        assert judge.allows(*QUESTION)
    with streamlog.open(tmp_path / "d", sync="off") as cluster:
        assert authorizer_of(brokers_of(cluster), (), False).allows(*QUESTION)
        assert delete_acls(brokers_of(cluster), [AclFilter(), AclFilter()]) == [[ACL], [ACL]]
        assert delete_acls(brokers_of(cluster), [AclFilter()]) == [[]]
    with streamlog.open(tmp_path / "d", sync="off") as cluster:
        assert not authorizer_of(brokers_of(cluster), (), False).allows(*QUESTION)
