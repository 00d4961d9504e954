"""SASL authentication, with raw requests and with confluent-kafka."""

import socket
import time

import pytest

import streamlog
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.wire.security.scram import HASHES
from tests.wire.handlers.authenticating import USERS, authenticate
from tests.wire.security.scram_exchange import proof
from tests.wire.wire_client import WireClient, batch, produce


def test_client_is_served_only_after_authentication(cluster: streamlog.Cluster) -> None:
    with cluster.listen(users=USERS) as listener:
        with WireClient(listener.bootstrap_servers) as client:
            assert client.call("ApiVersions", 3)["error_code"] == 0
            client.send("Metadata", 12, topics=None)
            assert client.is_closed()
        with WireClient(listener.bootstrap_servers) as client:
            assert client.call("SaslAuthenticate", 2, auth_bytes=b"\0alice\0secret")["error_code"] == 34
            offered = client.call("SaslHandshake", 1, mechanism="GSSAPI")
            assert (offered["error_code"], offered["mechanisms"]) == (33, ["PLAIN", *HASHES])
            assert authenticate(client) == 0
            assert produce(client, "orders", batch(b"x"))["error_code"] == 0
            assert authenticate(client) == 34
            assert client.call("SaslHandshake", 1, mechanism="PLAIN")["error_code"] == 34
            assert produce(client, "orders", batch(b"x" * 1_000_000))["error_code"] == 0


@pytest.mark.parametrize("mechanism", HASHES)
def test_scram_authentication_succeeds(cluster: streamlog.Cluster, mechanism: str) -> None:
    with cluster.listen(users=USERS) as listener, WireClient(listener.bootstrap_servers) as client:
        assert client.call("SaslHandshake", 1, mechanism=mechanism)["error_code"] == 0
        first = b"n,,n=alice,r=abc"
        challenge = client.call("SaslAuthenticate", 1, auth_bytes=first)["auth_bytes"]
        final = proof(first, bytes(challenge), "secret", mechanism)
        response = client.call("SaslAuthenticate", 1, auth_bytes=final)
        assert (response["error_code"], bytes(response["auth_bytes"][:2])) == (0, b"v=")
        assert client.call("Metadata", 12, topics=None)["topics"]


def test_wrong_password_delays_only_that_connection(
    cluster: streamlog.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("streamlog.wire.handlers.authentication.FAILED_AUTHENTICATION_DELAY_MS", 3_600_000)
    with cluster.listen(users=USERS) as listener, WireClient(listener.bootstrap_servers) as other:
        assert authenticate(other) == 0
        with WireClient(listener.bootstrap_servers) as client:
            client.call("SaslHandshake", 1, mechanism="PLAIN")
            client.send("SaslAuthenticate", 2, auth_bytes=b"\0alice\0guessed")
            other.call("Metadata", 12, topics=None)
            client.socket.settimeout(0.01)
            with pytest.raises(TimeoutError):
                client.receive()


def test_wrong_password_is_rejected_after_a_delay(
    cluster: streamlog.Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("streamlog.wire.handlers.authentication.FAILED_AUTHENTICATION_DELAY_MS", 300)
    with cluster.listen(users=USERS) as listener, WireClient(listener.bootstrap_servers) as client:
        client.call("SaslHandshake", 1, mechanism="PLAIN")
        begun = time.monotonic()
        response = client.call("SaslAuthenticate", 2, auth_bytes=b"\0alice\0guessed")
        assert time.monotonic() - begun >= 0.3
        assert (response["error_code"], response["error_message"]) == (58, "invalid user name or password")
        assert client.is_closed()
    assert "guessed" not in caplog.text
    assert "alice" not in caplog.text


def test_unauthenticated_connection_has_size_and_time_limits() -> None:
    clock = ManualClock()
    with (
        streamlog.open(":memory:", sync="off", runtime=ThreadedRuntime(clock)) as cluster,
        cluster.listen(users=USERS, authentication_timeout_ms=200) as listener,
    ):
        with WireClient(listener.bootstrap_servers) as client:
            client.socket.sendall((600_000).to_bytes(4, "big"))
            assert client.is_closed()
        with (
            WireClient(listener.bootstrap_servers) as client,
            WireClient(listener.bootstrap_servers) as other,
        ):
            assert authenticate(other) == 0
            client.call("ApiVersions", 3)
            clock.advance(201)
            assert client.is_closed()
            other.call("Metadata", 12, topics=None)


@pytest.mark.parametrize("password", ["secret", "wrong"])
@pytest.mark.parametrize("mechanism", ["PLAIN", *HASHES])
def test_raw_sasl_tokens_are_accepted_after_handshake_v0(
    cluster: streamlog.Cluster, mechanism: str, password: str
) -> None:
    """kafka-python 2.0 sends tokens without wrapping them in a request."""
    with cluster.listen(users=USERS) as listener, WireClient(listener.bootstrap_servers) as client:

        def send_token(token: bytes) -> bytes:
            client.socket.sendall(len(token).to_bytes(4, "big") + token)
            return client._read(int.from_bytes(client._read(4), "big"))

        assert client.call("SaslHandshake", 0, mechanism=mechanism)["error_code"] == 0
        first = b"n,,n=alice,r=abc"
        final = (
            f"\0alice\0{password}".encode()
            if mechanism == "PLAIN"
            else proof(first, send_token(first), password, mechanism)
        )
        if password == "wrong":
            with pytest.raises(ConnectionError):
                send_token(final)
            return
        assert send_token(final)[:2] == (b"" if mechanism == "PLAIN" else b"v=")
        assert client.call("Metadata", 12, topics=None)["topics"]


def test_listener_without_users_offers_no_sasl_mechanisms(client: WireClient) -> None:
    assert authenticate(client) == 34
    assert client.call("SaslHandshake", 1, mechanism="PLAIN")["mechanisms"] == []


@pytest.mark.parametrize("mechanism", ["PLAIN", *HASHES])
def test_confluent_kafka_authenticates(cluster: streamlog.Cluster, mechanism: str) -> None:
    kafka = pytest.importorskip("confluent_kafka")
    with cluster.listen(users=USERS) as listener:
        common = {
            "bootstrap.servers": listener.bootstrap_servers,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": mechanism,
            "sasl.username": "alice",
            "sasl.password": "secret",
        }
        producer = kafka.Producer(common)
        producer.produce("orders", b"x")
        assert producer.flush(10) == 0
        errors: list[int] = []
        wrong = kafka.Producer(
            {**common, "sasl.password": "wrong", "error_cb": lambda error: errors.append(error.code()),
             "log_level": 0}
        )  # fmt: skip
        until = time.monotonic() + 60
        while kafka.KafkaError._AUTHENTICATION not in errors:
            assert time.monotonic() < until
            wrong.poll(0.1)


def test_silent_connection_is_closed_after_authentication_timeout(cluster: streamlog.Cluster) -> None:
    with (
        cluster.listen(users=USERS, authentication_timeout_ms=50) as listener,
        socket.create_connection(("127.0.0.1", listener.port), 10) as sock,
    ):
        assert sock.recv(1) == b""
