"""Passwords of the registry's server."""

from base64 import b64encode

import pytest

from tests.schemas.samples import http


def status(server, credentials):
    return http(server.url, "GET", "/subjects", Authorization=f"Basic {b64encode(credentials).decode()}")[0]


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
def test_password_encodings(cluster, encoding):
    server = cluster.schemas.listen(port=0, users={"a": "päss"})
    assert [status(server, text.encode(encoding)) for text in ("a:päss", "a:pöss")] == [200, 401]


def test_stored_credential_replaces_the_given_password(cluster):
    admin = pytest.importorskip("confluent_kafka.admin")
    server, listener = (
        cluster.schemas.listen(port=0, users={"a": "old"}),
        cluster.listen(port=0, users={"a": "old"}, super_users=["a"]),
    )
    login = {"sasl.mechanism": "PLAIN", "sasl.username": "a", "sasl.password": "old"}
    client = admin.AdminClient(
        {"bootstrap.servers": listener.bootstrap_servers, "security.protocol": "SASL_PLAINTEXT", **login}
    )
    kind = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4096)
    client.alter_user_scram_credentials([admin.UserScramCredentialUpsertion("a", kind, b"new")])["a"].result(
        60
    )
    assert (status(server, b"a:old"), status(server, b"a:new")) == (401, 200)
