"""The guard against expired offsets on `kafka://`. Another client deletes the group, as its expiry would."""

import asyncio
from contextlib import contextmanager

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

import streamlog
import streamlog.aio
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import ConnectorError, NoOffsetForPartitionError
from tests.client.groups import runners

GROUP = "connect-g"
WAYS = ["process", "aio process", "sink", "streams"]


@pytest.fixture
def served():
    with streamlog.open(":memory:", sync="off", group_initial_rebalance_delay_ms=0) as cluster:
        orders = cluster.declare_topic("orders", key=str, value=int, partitions=2)
        cluster.create_topic("out", retention_ms=-1)
        for partition in 0, 1:
            orders.write(partition, key="alice", partition=partition)
        yield cluster


def run(way, url, seen, **options):
    async def process():
        async with streamlog.aio.connect(url, **options) as cluster:
            group = cluster.consumer_group(GROUP, ["orders"])
            await cluster.process(group, seen.append, "out", stop_at_end=True)

    if way == "aio process":
        asyncio.run(process())
    else:
        with streamlog.connect(url, **options) as cluster:
            runners.run(way, cluster, seen.append)


@pytest.mark.parametrize("way", WAYS)
def test_run_does_not_start_again_until_the_group_is_deleted_on_purpose(served, way):
    seen = []
    with served.listen() as listener:
        url = f"kafka://{listener.bootstrap_servers}"
        run(way, url, seen)
        admin = AdminClient({"bootstrap.servers": listener.bootstrap_servers})
        admin.delete_consumer_groups([GROUP])[GROUP].result()
        del admin
        with pytest.raises(
            (NoOffsetForPartitionError, ConnectorError), match=r"offset 1 or later.*group\.delete\(\)"
        ):
            run(way, url, seen)
        assert len(seen) == 2
        with streamlog.connect(url) as cluster:
            cluster.consumer_group(GROUP).delete()
        run(way, url, seen)
    assert len(seen) == 4


def login(user):
    return {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": user,
        "sasl.password": "secret",
    }


@contextmanager
def restricted_listener(served, operation):
    """Yield a URL at which the user "app" may run the group, and has at most one right on the guard's topic."""
    rights = [
        (ResourceType.TOPIC, "orders", AclOperation.ALL),
        (ResourceType.TOPIC, "out", AclOperation.ALL),
        (ResourceType.GROUP, "*", AclOperation.ALL),
        (ResourceType.TRANSACTIONAL_ID, "*", AclOperation.ALL),
    ]
    if operation is not None:
        rights.append((ResourceType.TOPIC, FLOW_TOPIC, AclOperation[operation]))
    acls = [
        AclBinding(kind, name, ResourcePatternType.LITERAL, "User:app", "*", right, AclPermissionType.ALLOW)
        for kind, name, right in rights
    ]
    users = {"admin": "secret", "app": "secret"}
    with served.listen(users=users, super_users=["admin"], allow_everyone_if_no_acl_found=False) as listener:
        admin = AdminClient({"bootstrap.servers": listener.bootstrap_servers, **login("admin")})
        for created in admin.create_acls(acls).values():
            created.result()
        del admin
        yield f"kafka://{listener.bootstrap_servers}"


@pytest.mark.parametrize("operation", [None, "DESCRIBE", "READ"])
@pytest.mark.parametrize("way", WAYS)
def test_user_who_may_not_write_the_copy_keeps_running_with_one_warning(served, way, operation, caplog):
    seen = []
    with restricted_listener(served, operation) as url:
        run(way, url, seen, config=login("app"))
        assert sum("may not notice if its offsets expire" in text for text in runners.warnings(caplog)) == 1
        with streamlog.connect(url, config=login("app")) as cluster:
            cluster.consumer_group(GROUP).delete()
    assert len(seen) == 2
