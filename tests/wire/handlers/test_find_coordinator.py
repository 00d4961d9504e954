import pytest

import streamlog
from tests.wire.wire_client import WireClient


@pytest.mark.parametrize("kind", [0, 1])
def test_groups_and_transactional_ids_have_a_coordinator(client: WireClient, kind: int) -> None:
    port = client.socket.getpeername()[1]
    one = client.call("FindCoordinator", 3, key="billing", key_type=kind)
    assert (one["error_code"], one["node_id"], one["port"]) == (0, 0, port)
    several = client.call("FindCoordinator", 4, key_type=kind, coordinator_keys=["billing", "shipping"])
    assert [(found["key"], found["port"]) for found in several["coordinators"]] == [
        ("billing", port),
        ("shipping", port),
    ]


def test_other_key_types_are_rejected(client: WireClient) -> None:
    assert client.call("FindCoordinator", 3, key="x", key_type=9)["error_code"] == 42
    shared = client.call("FindCoordinator", 6, key_type=2, coordinator_keys=["g:topic:0"])
    assert shared["coordinators"][0]["error_code"] == 42


def test_a_coordinator_moves_with_its_partition() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster, cluster.listen() as listener:
        with WireClient(listener.bootstrap_servers) as client:
            before = client.call("FindCoordinator", 3, key="billing")["node_id"]
        cluster.brokers[before].stop()
        address = next(
            server for number, server in enumerate(listener.bootstrap_servers.split(",")) if number != before
        )
        with WireClient(address) as client:
            assert client.call("FindCoordinator", 3, key="billing")["node_id"] not in (before, -1)
