"""Give a copy the retention and compaction that its source topic inherits from the source cluster.

Unlike an option of the topic, an inherited value was not chosen for this topic. So it never replaces a value that
was set on the copy, and it never makes a copy keep less than the target was set up to keep.
"""

from collections.abc import Mapping
from math import inf
from typing import Final

from streamlog.client.services.internals import backend_of, is_remote
from streamlog.client.services.topic_options import RETENTION_OPTIONS, inherited_retention
from streamlog.config import TopicConfig
from streamlog.config.cluster_config import KAFKA_RETENTION_MS
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.topics.topic import Topic
lazy from streamlog.connectors.mirror.mirror_topics import MirroredTopic

RETENTION: Final = "retention.ms"


def cluster_retention(source: Cluster, overrides: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Return the values that topics inherit from a cluster, without describing each of them.

    `overrides` has the options that are set on each topic.
    """
    inherited: dict[str, str] = {}
    unknown = set(RETENTION_OPTIONS)
    for name, own in overrides.items():
        if not unknown <= own.keys():
            inherited |= inherited_retention(source.topic(name).config, own)
            unknown &= own.keys()
    inherited.pop(RETENTION, None)
    heir = next((name for name, own in overrides.items() if RETENTION not in own), None)
    if heir is not None and not _has_default_retention(source, config := source.topic(heir).config):
        inherited[RETENTION] = config[RETENTION]
    return inherited


def _has_default_retention(cluster: Cluster, config: Mapping[str, str]) -> bool:
    """Return whether the retention in the options that a topic inherits was not chosen by the cluster's user."""
    if is_remote(cluster):
        return config.get(RETENTION) in (None, str(KAFKA_RETENTION_MS))
    return not backend_of(cluster).config.has_retention


def synchronized_options(topic: MirroredTopic) -> dict[str, str]:
    """Return the options that the mirror stores to detect changes. Inherited ones have their cluster names."""
    return {
        **topic.options,
        **{RETENTION_OPTIONS[option]: value for option, value in topic.inherited.items()},
    }


def inherited_changes(
    target: Cluster, copy: Topic, topic: MirroredTopic, previous: Mapping[str, str]
) -> dict[str, str | None]:
    """Return the changes to a copy's options. `previous` is the last result of `synchronized_options`."""
    changed = {
        option: (previous.get(cluster_name), topic.inherited.get(option))
        for option, cluster_name in RETENTION_OPTIONS.items()
        if option not in topic.options and previous.get(cluster_name) != topic.inherited.get(option)
    }
    if not changed:
        return {}
    effective, overrides, defaults = copy.config, copy.config_overrides, TopicConfig().dotted()
    changes: dict[str, str | None] = {}
    for option, (old, new) in changed.items():
        if option in overrides:
            if overrides[option] == old:  # the mirror has set it
                changes[option] = new
        elif new is not None:
            present = effective.get(option, defaults[option])
            is_default = (
                _has_default_retention(target, effective)
                if option == RETENTION
                else present == defaults[option]
            )
            if _keeps_more(option, new, present) or (topic.is_new and is_default):
                changes[option] = new
    return changes


def _keeps_more(option: str, value: str, other: str) -> bool:
    """Return whether a topic keeps at least as many records with `value` as with `other`."""
    if option == "cleanup.policy":
        return set(value.split(",")) <= {"", *other.split(",")}
    first, second = (inf if float(text) < 0 else float(text) for text in (value, other))
    return first >= second
