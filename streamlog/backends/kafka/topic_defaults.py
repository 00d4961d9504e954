"""The cluster options of `connect("kafka://...")`, which are the defaults of the topics that it creates."""

from collections.abc import Mapping
from typing import Final

from streamlog.config.cluster_config import REMEMBERED_OPTIONS, TOPIC_DEFAULTS, ClusterConfig
from streamlog.runtime import DEBUG, WARNING, Logger

PARTITIONS: Final = "num.partitions"
_TOPIC_OPTIONS: Final = {
    source.replace("_", "."): name.replace("_", ".")
    for name, source in TOPIC_DEFAULTS.items()
    if source.startswith("log_")
}


def topic_defaults(options: Mapping[str, object]) -> dict[str, str]:
    """Return the topic options and PARTITIONS that cluster options specify, and log the others. Raises ConfigError."""
    given = ClusterConfig.overrides(options)
    for name in sorted(given.keys() - {PARTITIONS, *_TOPIC_OPTIONS}):
        # It decides what is deleted.
        level = WARNING if name.replace(".", "_") in REMEMBERED_OPTIONS else DEBUG
        Logger().log(level, "ignoring the option %s, because Kafka's brokers have their own setting", name)
    names = {PARTITIONS: PARTITIONS, **_TOPIC_OPTIONS}
    return {names[name]: value for name, value in given.items() if name in names}
