"""SCRAM credential requests, sent directly and through confluent-kafka's admin client."""

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.wire.handlers.authenticating import USERS, authenticate
from tests.wire.wire_client import WireClient


def upsertion(name: str, password: str = "secret", mechanism: int = 1) -> dict[str, Any]:
    kind = {2: "sha512"}.get(mechanism, "sha256")
    secret = hashlib.pbkdf2_hmac(kind, password.encode(), b"salt", 4096)
    return {
        "name": name,
        "mechanism": mechanism,
        "iterations": 4096,
        "salt": b"salt",
        "salted_password": secret,
    }


def alter(client: WireClient, **fields: Any) -> dict[str, int]:
    response = client.call("AlterUserScramCredentials", 0, **fields)
    return {one["user"]: one["error_code"] for one in response["results"]}


def describe(client: WireClient, *users: str) -> dict[str, Any]:
    """Return each user's mechanisms, or the error code for that user."""
    requested = [{"name": name} for name in users] or None
    response = client.call("DescribeUserScramCredentials", 0, users=requested)
    return {
        one["user"]: one["error_code"]
        or [(info["mechanism"], info["iterations"]) for info in one["credential_infos"]]
        for one in response["results"]
    }


@pytest.fixture
def alice(cluster: streamlog.Cluster) -> Iterator[WireClient]:
    with (
        cluster.listen(users=USERS, allow_everyone_if_no_acl_found=True) as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        assert authenticate(client) == 0
        yield client


def test_credentials_cannot_be_altered_without_authentication(client: WireClient) -> None:
    assert alter(client, upsertions=[upsertion("bob")], deletions=[{"name": "eve"}]) == {"eve": 54, "bob": 54}
    assert describe(client) == {}


def test_credentials_are_altered_and_described(alice: WireClient) -> None:
    assert describe(alice) == {}
    wrong = {**upsertion("eve"), "salted_password": b"short"}
    upserted = [upsertion("bob"), upsertion("bob", mechanism=2), wrong, upsertion("tim", mechanism=3)]
    assert alter(alice, upsertions=upserted) == {"bob": 0, "eve": 93, "tim": 33}
    assert describe(alice) == {"bob": [(1, 4096), (2, 4096)]}
    assert describe(alice, "bob", "eve") == {"bob": [(1, 4096), (2, 4096)], "eve": 91}
    gone = [{"name": "bob", "mechanism": 1}, {"name": "eve", "mechanism": 1}]
    assert alter(alice, deletions=gone) == {"bob": 0, "eve": 91}
    assert describe(alice) == {"bob": [(2, 4096)]}


def test_credentials_survive_a_restart(tmp_path: Path) -> None:
    with (
        streamlog.open(tmp_path / "d", sync="off") as cluster,
        cluster.listen(users=USERS, allow_everyone_if_no_acl_found=True) as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        assert authenticate(client) == 0
        assert alter(client, upsertions=[upsertion("bob", "new")]) == {"bob": 0}
    with (
        streamlog.open(tmp_path / "d", sync="off") as cluster,
        cluster.listen(users=USERS, allow_everyone_if_no_acl_found=True) as listener,
    ):
        for user, password, code in (("bob", "new", 0), ("alice", "secret", 0), ("bob", "secret", 58)):
            with WireClient(listener.bootstrap_servers) as client:
                assert authenticate(client, user, password) == code


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_confluent_kafka_manages_credentials(cluster: streamlog.Cluster, mechanism: str) -> None:
    kafka = pytest.importorskip("confluent_kafka")
    admin = pytest.importorskip("confluent_kafka.admin")
    with cluster.listen(users=USERS, allow_everyone_if_no_acl_found=True) as listener:

        def options(user: str, password: str) -> dict[str, object]:
            return {
                "bootstrap.servers": listener.bootstrap_servers,
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": mechanism,
                "sasl.username": user,
                "sasl.password": password,
            }

        administrator = admin.AdminClient(options("alice", "secret"))
        kind = admin.ScramMechanism[mechanism.replace("-", "_")]
        info = admin.ScramCredentialInfo(kind, 8192)
        made = administrator.alter_user_scram_credentials(
            [admin.UserScramCredentialUpsertion("bob", info, b"of bob")]
        )
        assert made["bob"].result(10) is None
        producer = kafka.Producer(options("bob", "of bob"))
        producer.produce("orders", b"x", partition=0)
        assert producer.flush(10) == 0
        described = administrator.describe_user_scram_credentials(["bob"])["bob"].result(10)
        assert [(one.mechanism, one.iterations) for one in described.scram_credential_infos] == [(kind, 8192)]
        gone = administrator.alter_user_scram_credentials([admin.UserScramCredentialDeletion("bob", kind)])
        assert gone["bob"].result(10) is None
        with pytest.raises(kafka.KafkaException):
            administrator.describe_user_scram_credentials(["bob"])["bob"].result(10)
    assert cluster.topic("orders")[0].high_watermark == 1
