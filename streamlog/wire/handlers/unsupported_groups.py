"""Reject members of share groups (KIP-932), which are not supported.

They get the same error as from a Kafka broker that has this protocol disabled. Omitting the API from
ApiVersions should be equivalent, but librdkafka (2.16) then considers the coordinator dead and silently
searches for another one forever.
"""

from __future__ import annotations

from streamlog.errors import UnsupportedVersionError
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.protocol.codec import Message


def heartbeat(exchange: Exchange) -> Message:
    """Reject ShareGroupHeartbeat v1. The error is fatal for the consumer."""
    return {
        "error_code": UnsupportedVersionError.code,
        "error_message": "this listener does not support share groups; use a consumer group",
        "member_epoch": exchange.message["member_epoch"],
    }
