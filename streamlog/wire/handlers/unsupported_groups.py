"""Reject members of unsupported group types: server-assigned groups (KIP-848) and share groups (KIP-932).

They get the same error as from a Kafka broker that has these protocols disabled. Omitting the APIs from
ApiVersions should be equivalent, but librdkafka (2.16) then considers the coordinator dead and silently
searches for another one forever.
"""

from __future__ import annotations

from typing import Final

from streamlog.errors import UnsupportedVersionError
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.protocol.codec import Message

CONSUMER: Final = 68


def heartbeat(exchange: Exchange) -> Message:
    """Reject ConsumerGroupHeartbeat v0-1 and ShareGroupHeartbeat v1. The error is fatal for the consumer."""
    remedy = (
        "set group.protocol=classic, the default"
        if exchange.api_key == CONSUMER
        else "use a classic consumer group, in which each partition is read by one consumer"
    )
    return {
        "error_code": UnsupportedVersionError.code,
        "error_message": f"this listener supports only classic groups; {remedy}",
        "member_epoch": exchange.message["member_epoch"],
    }
