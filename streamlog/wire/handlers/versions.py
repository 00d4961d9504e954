"""The ApiVersions handler, which reports the supported APIs and versions."""

from typing import Final

from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.requests import PRODUCE, SERVED
from streamlog.wire.protocol.codec import Message

UNSUPPORTED_VERSION: Final = 35
LEVEL_ZERO_SINCE: Final = 4
"""Java clients that send ApiVersions below v4 cannot parse a feature with minimum level 0 (KAFKA-17492)."""


def api_versions(exchange: Exchange) -> Message:
    """Handle ApiVersions v0-4.

    Returns the supported versions of every API. A request in an unknown version gets a v0 response with error
    35 and the same list, and the client then retries (KIP-511).

    As in Kafka 4, Produce is advertised from v0 although the oldest versions are not supported. Otherwise,
    older librdkafka versions disable all compression except zstd (KAFKA-18659).
    """
    is_too_new = "requested_version" in exchange.message
    supported = [{"name": "transaction.version", "min_version": 0, "max_version": 2}]
    finalized = [{"name": "transaction.version", "max_version_level": 2, "min_version_level": 2}]
    return {
        "error_code": UNSUPPORTED_VERSION if is_too_new else 0,
        "api_keys": [
            {
                "api_key": key,
                "min_version": 0 if key == PRODUCE else served.versions_min,
                "max_version": served.versions_max,
            }
            for key, served in sorted(SERVED.items())
        ],
        "supported_features": supported if exchange.version >= LEVEL_ZERO_SINCE else [],
        "finalized_features_epoch": 0,
        "finalized_features": finalized,
    }
