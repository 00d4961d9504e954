"""ACL requests, sent directly and through confluent-kafka's admin client."""

import pytest

import streamlog
from tests.wire.handlers.authenticating import authenticate
from tests.wire.handlers.authorizing import ALTER, CLUSTER, READ, TOPIC, allow
from tests.wire.wire_client import WireClient, batch, produce

USERS = {"alice": "secret"}
ANY = {"resource_type_filter": 1, "resource_name_filter": None, "pattern_type_filter": 1, "principal_filter": None,
       "host_filter": None, "operation": 1, "permission_type": 1}  # fmt: skip


def acl(name: str, **fields: object) -> dict[str, object]:
    return {
        "resource_type": 2,
        "resource_name": name,
        "resource_pattern_type": 3,
        "principal": "User:bob",
        "host": "*",
        "operation": 3,
        "permission_type": 3,
        **fields,
    }


def test_acls_are_created_described_and_deleted(cluster: streamlog.Cluster) -> None:
    with (
        cluster.listen(users=USERS, super_users=["alice"]) as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        assert authenticate(client) == 0
        creations = [acl("a"), acl("a", operation=4), acl("b"), acl("c", operation=1)]
        results = client.call("CreateAcls", 3, creations=creations)["results"]
        assert [result["error_code"] for result in results] == [0, 0, 0, 42]
        resources = client.call("DescribeAcls", 2, **ANY)["resources"]
        assert [
            (one["resource_name"], [entry["operation"] for entry in one["acls"]]) for one in resources
        ] == [
            ("a", [3, 4]),
            ("b", [3]),
        ]
        filters = [{**ANY, "resource_name_filter": "a"}, {**ANY, "operation": 4}, {**ANY, "host_filter": "x"}]
        deleted = client.call("DeleteAcls", 2, filters=filters)["filter_results"]
        assert [len(one["matching_acls"]) for one in deleted] == [2, 1, 0]
        assert len(client.call("DescribeAcls", 1, **ANY)["resources"]) == 1


def test_acl_requests_fail_with_security_disabled_without_users(client: WireClient) -> None:
    assert client.call("DescribeAcls", 3, **ANY)["error_code"] == 54
    assert client.call("CreateAcls", 3, creations=[acl("a")])["results"][0]["error_code"] == 54
    assert client.call("DeleteAcls", 3, filters=[ANY])["filter_results"][0]["error_code"] == 54


@pytest.mark.parametrize(
    ("options", "is_allowed"),
    [
        ({}, True),
        ({"super_users": ["admin"]}, False),
        ({"super_users": ["admin"], "allow_everyone_if_no_acl_found": True}, True),
        ({"allow_everyone_if_no_acl_found": False}, False),
    ],
)
def test_super_users_close_the_resources_without_an_acl(cluster, options, is_allowed):
    with cluster.listen(users=USERS, **options) as listener, WireClient(listener.bootstrap_servers) as client:
        client.call("SaslHandshake", 1, mechanism="PLAIN")
        assert client.call("SaslAuthenticate", 1, auth_bytes=b"\0alice\0secret")["error_code"] == 0
        assert (produce(client, "orders", batch(b"a"))["error_code"] == 0) == is_allowed
        assert (client.call("CreateAcls", 3, creations=[acl("a")])["results"][0]["error_code"] == 0) == (
            is_allowed and bool(options)
        )


def test_confluent_kafka_manages_acls(cluster: streamlog.Cluster) -> None:
    kafka = pytest.importorskip("confluent_kafka")
    admin = pytest.importorskip("confluent_kafka.admin")
    with cluster.listen(
        users={**USERS, "bob": "other"}, super_users=["alice"], allow_everyone_if_no_acl_found=True
    ) as listener:

        def options(user: str, password: str) -> dict[str, object]:
            return {
                "bootstrap.servers": listener.bootstrap_servers,
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": user,
                "sasl.password": password,
            }

        def may_write(user: str, password: str) -> bool:
            errors = []
            producer = kafka.Producer(options(user, password))
            producer.produce("orders", b"x", on_delivery=lambda error, _: errors.append(error))
            assert producer.flush(10) == 0
            assert errors[0] is None or errors[0].code() == kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED
            return errors[0] is None

        assert may_write("bob", "other")
        administrator = admin.AdminClient(options("alice", "secret"))
        rule = admin.AclBinding(
            admin.ResourceType.TOPIC, "orders", admin.ResourcePatternType.LITERAL, "User:bob", "*",
            admin.AclOperation.WRITE, admin.AclPermissionType.DENY,
        )  # fmt: skip
        for future in administrator.create_acls([rule]).values():
            future.result(10)
        assert not may_write("bob", "other")
        assert may_write("alice", "secret")
        everything = admin.AclBindingFilter(
            admin.ResourceType.ANY, None, admin.ResourcePatternType.ANY, None, None,
            admin.AclOperation.ANY, admin.AclPermissionType.ANY,
        )  # fmt: skip
        assert administrator.describe_acls(everything).result(10) == [rule]
        (future,) = administrator.delete_acls([everything]).values()
        assert future.result(10) == [rule]
        assert may_write("bob", "other")


@pytest.mark.parametrize("has_other_acl", [False, True])
def test_without_super_users_only_a_first_acl_on_the_cluster_is_accepted(
    cluster, has_other_acl: bool
) -> None:
    def create(*creations: dict[str, object]) -> dict[str, object]:
        return client.call("CreateAcls", 3, creations=list(creations))["results"][0]

    if has_other_acl:
        allow(cluster, TOPIC, "salaries", READ, "User:bob")
    with cluster.listen(users=USERS) as listener, WireClient(listener.bootstrap_servers) as client:
        assert authenticate(client) == 0
        deletion = {"deletions": [{"name": "bob", "mechanism": 1}], "upsertions": []}
        for denial in (
            create(acl("orders")),
            *client.call("DeleteAcls", 3, filters=[ANY])["filter_results"],
            *client.call("AlterUserScramCredentials", 0, **deletion)["results"],
        ):
            assert denial["error_code"] == 31 and "super_users" in denial["error_message"]
        own = acl("kafka-cluster", resource_type=CLUSTER, principal="User:alice", operation=ALTER)
        assert (
            create(own)["error_code"] == create(acl("orders"))["error_code"] == (31 if has_other_acl else 0)
        )
