"""Security requirements for opening a listener."""

import pytest

import streamlog
from streamlog.errors import ConfigError, ListenerError
from streamlog.wire.security.security import Security, SecurityOptions, is_loopback_host
from tests.wire.tls_files import TlsFiles
from tests.wire.wire_client import WireClient

USERS = {"alice": "secret"}


@pytest.mark.parametrize(
    ("host", "is_own"),
    [
        ("127.0.0.1", True),
        ("127.9.9.9", True),
        ("::1", True),
        ("localhost", True),
        ("", False),
        ("0.0.0.0", False),
        ("::", False),
        ("10.0.0.1", False),
        ("example.org", False),
    ],
)
def test_non_loopback_host_requires_authentication_or_insecure(
    cluster: streamlog.Cluster, host: str, is_own: bool
) -> None:
    assert is_loopback_host(host) is is_own
    if is_own:
        assert not Security(cluster._backend, host, SecurityOptions()).requires_handshake
        return
    with pytest.raises(ListenerError, match="--insecure"):
        Security(cluster._backend, host, SecurityOptions())
    assert not Security(cluster._backend, host, SecurityOptions(insecure=True)).requires_handshake
    assert Security(cluster._backend, host, SecurityOptions(users=USERS)).requires_handshake


def test_plain_is_offered_only_over_tls_or_loopback_unless_insecure(
    cluster: streamlog.Cluster, tls_files: TlsFiles
) -> None:
    def mechanisms(host: str, **options: object) -> list[str]:
        security = Security(cluster._backend, host, SecurityOptions(users=USERS, **options))
        authentication = security.authentication()
        assert authentication is not None
        return list(authentication.mechanisms)

    files = {"certificate": str(tls_files.certificate), "key": str(tls_files.key)}
    scram = ["SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert mechanisms("0.0.0.0") == scram
    assert mechanisms("127.0.0.1") == mechanisms("0.0.0.0", **files) == ["PLAIN", *scram]
    assert mechanisms("0.0.0.0", insecure=True) == ["PLAIN", *scram]
    with pytest.raises(ListenerError):  # TLS alone does not authenticate clients
        Security(cluster._backend, "0.0.0.0", SecurityOptions(**files))
    files["client_ca"] = str(tls_files.authority)
    assert Security(cluster._backend, "0.0.0.0", SecurityOptions(**files)).authorizer is not None


def test_listen_on_all_interfaces_fails_without_authentication(cluster: streamlog.Cluster) -> None:
    with pytest.raises(ListenerError, match="users="):
        cluster.listen("0.0.0.0")
    with cluster.listen("0.0.0.0", users=USERS) as listener:
        assert listener.security.requires_handshake


@pytest.mark.parametrize(
    ("advertised", "expected"), [("", "127.0.0.1"), ("kafka.example.org", "kafka.example.org")]
)
def test_advertised_host_is_reachable_by_clients(
    cluster: streamlog.Cluster, advertised: str, expected: str
) -> None:
    with (
        cluster.listen("0.0.0.0", insecure=True, advertised_host=advertised) as listener,
        WireClient(f"127.0.0.1:{listener.port}") as client,
    ):
        assert client.call("Metadata", 12, topics=[])["brokers"][0]["host"] == expected
        assert client.call("FindCoordinator", 3, key="g")["host"] == expected


def test_secrets_do_not_appear_in_reprs_or_errors(cluster: streamlog.Cluster) -> None:
    with cluster.listen(users=USERS) as listener:
        assert "secret" not in f"{listener!r} {listener.options!r} {listener.security!r}"
    with pytest.raises(ConfigError) as caught:
        cluster.listen(users={"alice": "secret", "bob": 7})
    assert "secret" not in f"{caught.value!r} {caught.value.facts}"
