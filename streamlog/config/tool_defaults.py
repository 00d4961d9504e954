"""The replication of the test and benchmark tools. With Kafka's default of one replica, no leader could fail over."""

from collections.abc import Mapping
from typing import Any, Final

REPLICAS_MAX: Final = 3


def replicas_for(brokers: int) -> int:
    """Return the replication factor that the tools give to new topics by default."""
    return min(brokers, REPLICAS_MAX)


def with_replicas(options: Mapping[str, Any]) -> dict[str, Any]:
    """Add that default to the arguments of `streamlog.open`, unless they have their own.

    Invalid arguments are passed on unchanged, so that `open` reports them.
    """
    brokers, config = options.get("brokers"), options.get("config") or {}
    if not isinstance(brokers, int) or brokers < 2 or not isinstance(config, Mapping):
        return dict(options)
    if any(str(name).replace(".", "_") == "default_replication_factor" for name in (*options, *config)):
        return dict(options)
    return {**options, "default_replication_factor": replicas_for(brokers)}
