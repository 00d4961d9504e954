from __future__ import annotations

import pytest

from tests.wire.wire_client import WireClient


@pytest.mark.parametrize(
    ("name", "version"),
    [("ConsumerGroupHeartbeat", 0), ("ConsumerGroupHeartbeat", 1), ("ShareGroupHeartbeat", 1)],
)
def test_unsupported_group_protocols_return_an_explanatory_error(
    client: WireClient, name: str, version: int
) -> None:
    response = client.call(name, version, group_id="billing", member_id="m")
    assert response["error_code"] == 35
    assert "classic" in response["error_message"]
