"""Warn about options of `streamlog.open` that decide what is kept, when a Kafka cluster has other settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.config import ClusterConfig
from streamlog.errors import ConfigError, StreamlogError

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

CHECKED_OPTIONS: Final = (
    "num.partitions",
    "log.cleanup.policy",
    "log.retention.ms",
    "log.retention.bytes",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.min.compaction.lag.ms",
    "log.cleaner.max.compaction.lag.ms",
    "offsets.retention.minutes",
)


def warn_of_ignored_options(cluster: Cluster, url: str, options: Mapping[str, object]) -> None:
    """Compare the options of `connect` with the brokers' settings, if any of them decide what is kept."""
    given = _checked_options(options)
    if not given or pitfalls.is_ignored("options-ignored-on-kafka"):
        return
    try:
        effective = _checked_options(cluster.config)
    except StreamlogError:
        effective = {}  # the user may not be allowed to read the brokers' settings
    ignored = [
        f"{name.replace('.', '_')}={value} (the brokers have {effective.get(name, 'their own')})"
        for name, value in given.items()
        if value != effective.get(name)
    ]
    if ignored:
        message = f"Kafka uses its own settings, and ignores {', '.join(ignored)}"
        pitfalls.warn("options-ignored-on-kafka", url, message, count=0)


def _checked_options(options: Mapping[str, object]) -> dict[str, str]:
    """Return those of `CHECKED_OPTIONS` that are set. As in Kafka, the finest unit of the retention applies."""
    values: dict[str, str] = {}
    for name in sorted(options, key=str):  # hours, minutes, ms
        try:
            values |= ClusterConfig.overrides({name: options[name]})
        except ConfigError:
            continue  # an option of the connection, or one that only Kafka has
    return {name: values[name] for name in CHECKED_OPTIONS if name in values}
