from __future__ import annotations

from tests.wire.wire_client import WireClient


def test_share_groups_return_an_explanatory_error(client: WireClient) -> None:
    response = client.call("ShareGroupHeartbeat", 1, group_id="billing", member_id="m")
    assert response["error_code"] == 35
    assert "share groups" in response["error_message"]
