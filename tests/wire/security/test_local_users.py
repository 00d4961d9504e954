"""Without authentication, the listener and the schema registry serve only the users who may open the directory."""

import os
import socket
import subprocess
import sys
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

import streamlog
from streamlog.client.cluster import listening
from streamlog.client.cluster.addresses import Addresses
from streamlog.cluster.remote_clients import local_users
from streamlog.errors import ListenerError
from streamlog.runtime.platform import loopback_peers
from streamlog.runtime.platform.loopback_peers import can_name_peers, peer_user_id
from tests.wire.wire_client import WireClient

pytestmark = pytest.mark.skipif(not can_name_peers(), reason="the system cannot name a loopback peer")
STRANGER = 54_321
CLIENT = """
import os, socket, sys
os.setuid(int(sys.argv[1]))
with socket.socket() as client:
    client.connect(("127.0.0.1", int(sys.argv[2])))
    sys.stdin.read()
"""


def listener_serves(cluster, **options):
    with cluster.listen(**options) as listener, WireClient(listener.bootstrap_servers) as client:
        try:
            return client.call("ApiVersions", 0)["error_code"] == 0
        except OSError, EOFError:
            return False


def registry_serves(cluster, **options):
    pytest.importorskip("waitress")
    with cluster.schemas.listen(port=0, **options) as server:
        try:
            build_opener(ProxyHandler({})).open(f"{server.url}/subjects").close()
        except HTTPError as error:
            error.close()
            return error.code != 403
    return True


@pytest.fixture(params=[listener_serves, registry_serves])
def serves(request):
    return request.param


@pytest.fixture
def stranger(monkeypatch):
    monkeypatch.setattr(local_users, "peer_user_id", lambda *_: STRANGER)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "127.0.0.2"])
def test_own_user_is_served(serves, host, tmp_path, caplog):
    with streamlog.open(tmp_path, sync="off") as cluster:
        assert serves(cluster, host=host) and not caplog.messages


@pytest.mark.parametrize("in_memory", [False, True])
def test_other_user_is_refused_and_the_advice_admits_them(serves, in_memory, stranger, tmp_path, caplog):
    with streamlog.open(":memory:" if in_memory else tmp_path, sync="off") as cluster:
        assert not serves(cluster)
        [message] = caplog.messages
        assert f"user {STRANGER}" in message and "insecure=True" in message
        assert serves(cluster, insecure=True) and serves(cluster, users={"alice": "secret"})


def test_member_of_the_directorys_group_is_served(serves, stranger, tmp_path, monkeypatch):
    from streamlog.runtime.platform import unix

    with streamlog.open(tmp_path, sync="off", unix_group=str(os.getgid())) as cluster:
        assert not serves(cluster)
        monkeypatch.setattr(unix, "groups_of", lambda user_id: [os.getgid()])
        assert serves(cluster)


def test_server_does_not_start_where_peers_have_no_name(serves, monkeypatch):
    for module in (local_users, listening):
        monkeypatch.setattr(module, "can_name_peers", lambda: False)
    with streamlog.open(":memory:") as cluster:
        with pytest.raises(ListenerError, match="insecure=True"):
            serves(cluster)
        assert serves(cluster, insecure=True) and serves(cluster, users={"alice": "secret"})
        assert serves(Addresses(cluster).cluster)  # as the test tools have it


def test_user_outside_the_namespace_is_unknown(serves, monkeypatch):
    monkeypatch.setattr(loopback_peers, "_unmapped_user_id", os.geteuid)
    with streamlog.open(":memory:") as cluster:
        assert not serves(cluster)


@pytest.mark.parametrize("has_netlink", [True, False])
@pytest.mark.parametrize("client_host", ["127.0.0.1", "::ffff:127.0.0.1", "::1"])
def test_peer_has_a_user_only_while_its_socket_is_open(client_host, has_netlink, monkeypatch):
    if not has_netlink:
        monkeypatch.setattr(loopback_peers, "_from_netlink", lambda *_: None)
    family = socket.AF_INET6 if client_host == "::1" else socket.AF_INET
    try:
        server = socket.create_server((client_host.removeprefix("::ffff:"), 0), family=family)
        client = socket.create_connection((client_host, server.getsockname()[1]))
    except OSError:
        pytest.skip("needs IPv6")
    with server, client, server.accept()[0] as accepted:
        ends = accepted.getsockname(), accepted.getpeername()
        assert peer_user_id(*ends) == os.geteuid()
        client.close()
        assert peer_user_id(*ends) is None


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="needs root, to change the client's user"
)
def test_peer_of_another_user_is_named():
    with socket.create_server(("127.0.0.1", 0)) as server:
        command = [sys.executable, "-c", CLIENT, str(STRANGER), str(server.getsockname()[1])]
        with subprocess.Popen(command, stdin=subprocess.PIPE), server.accept()[0] as accepted:
            assert peer_user_id(accepted.getsockname(), accepted.getpeername()) == STRANGER
