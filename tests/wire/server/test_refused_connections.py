import struct

import pytest

import streamlog
from streamlog.wire.server import refused_connections
from tests.support.waiting import until
from tests.wire.wire_client import WireClient


def ask_for(listener: object, api_key: int, version: int, client_id: bytes = b"reports") -> None:
    """Send an unsupported request and check that the connection is closed."""
    header = struct.pack(">hhih", api_key, version, 1, len(client_id)) + client_id + b"\0"
    with WireClient(listener.bootstrap_servers) as client:
        client.socket.sendall(struct.pack(">i", len(header)) + header)
        assert client.is_closed()


def test_repeated_rejections_are_logged_once_and_then_summarized(
    cluster: streamlog.Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.listen() as listener:
        ask_for(listener, 41, 3)
        (first,) = caplog.messages
        assert all(part in first for part in ("127.0.0.1", "'reports'", "DescribeDelegationToken version 3"))
        for _ in range(3):
            ask_for(listener, 41, 3)
        ask_for(listener, 3, 99, b"")
        ask_for(listener, 1234, 0)
        assert len(caplog.messages) == 1
    _, rest = caplog.messages
    assert "rejected 5 more connection" in rest
    assert "DescribeDelegationToken version 3 is not supported (3x)" in rest
    assert "Metadata version 99" in rest
    assert "API 1234 version 0" in rest


def test_summary_is_logged_when_the_interval_expires(
    cluster: streamlog.Cluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(refused_connections, "SUMMARY_INTERVAL_MS", 1)
    with cluster.listen() as listener:
        ask_for(listener, 41, 3)
        ask_for(listener, 41, 3)
        until(lambda: len(caplog.messages) == 2)


def test_log_message_length_is_bounded(cluster: streamlog.Cluster, caplog: pytest.LogCaptureFixture) -> None:
    with cluster.listen() as listener:
        for number in range(refused_connections.KINDS_MAX + 5):
            ask_for(listener, 41, 3, b"%03d" % number * 5_000)
    first, rest = caplog.messages
    assert len(first) < 300
    assert "others (4x)" in rest
