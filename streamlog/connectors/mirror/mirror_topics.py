"""Select the topics to mirror, and give their copies the same name, partition count and configuration.

Options are omitted if they would alter the copied records, are specific to the source's brokers or are
unknown to the target. An existing target topic keeps its configuration and receives only later changes.

MirrorMaker 2's DefaultConfigPropertyFilter (KIP-382) omits a similar set. Its `sync.topic.configs.enabled`
overwrites all other options whether or not they have changed, so its copies cannot have a longer retention
than their source.
"""

from collections.abc import Callable, Mapping, Sequence
from re import Pattern
from typing import Final
lazy from fnmatch import fnmatchcase

import msgspec

from streamlog.client.handles import TopicList, listed, name_of
from streamlog.client.services.derived_topics import EVENT_TIME, readable_broker_config
from streamlog.client.services.internals import images_of, is_remote, topic_options
from streamlog.client.services.topic_options import RETENTION_OPTIONS
from streamlog.config.cluster_config import own_options
from streamlog.connectors.mirror.mirror_positions import Place
from streamlog.connectors.mirror.mirror_retention import cluster_retention, inherited_changes
from streamlog.errors import ConfigError, InvalidPartitionsError, UnknownTopicOrPartitionError
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.topics.topic import Topic

type Wanted = TopicList | Pattern[str] | None
"""Names with optional wildcards (`*`, `?`, `[...]`), a compiled regular expression, or `None` for all."""

INTERNAL_PREFIX: Final = "__"
LOCAL_OPTIONS: Final = ("event.store", "index")
"""The topic options that Apache Kafka lacks."""
EXCLUDED_OPTIONS: Final = frozenset(
    {
        "message.timestamp.type",  # use CreateTime, which preserves timestamps
        "message.timestamp.before.max.ms",  # the target must accept old timestamps
        "message.timestamp.after.max.ms",
        "message.timestamp.difference.max.ms",
        "leader.replication.throttled.replicas",  # these refer to the source's broker IDs
        "follower.replication.throttled.replicas",
        "unclean.leader.election.enable",  # the target sets its own durability policy
    }
)
MIN_REPLICAS: Final = "min.insync.replicas"
UNKNOWN_REPLICAS: Final = -1


class MirroredTopic(msgspec.Struct, frozen=True):
    """A mirrored topic.

    Attributes:
        name: The topic's name in both clusters.
        topic_id: The ID of the source topic.
        copy_id: The ID of the target topic, or an empty string if it does not exist yet.
        partitions: The number of partitions in the source.
        replicas: The replication factor in the target. In a dry run, -1 means the target's default if the
            user may not read it.
        options: The configuration set on the source topic.
        is_new: Whether the topic was missing from the target.
        lacking: The number of partitions that had to be added to the target topic.
        offsets: The number of source offsets that remained to be copied when the mirror started.
        left_out: The options that were not applied to the target topic.
        inherited: The retention and compaction options that the source topic takes from its cluster.
    """

    name: str
    topic_id: str
    copy_id: str
    partitions: int
    replicas: int
    options: dict[str, str]
    is_new: bool
    lacking: int = 0
    offsets: int = 0
    left_out: tuple[str, ...] = ()
    inherited: dict[str, str] = {}

    @property
    def places(self) -> list[Place]:
        """The topic's partitions."""
        return [Place(self.name, self.topic_id, self.copy_id, number) for number in range(self.partitions)]


def select_names(
    kind: str, selection: Wanted, existing: Sequence[str], *, required: bool = True
) -> list[str]:
    """Return the names in `existing` that match `selection`.

    If `required` is true, raise `ConfigError` for a name or wildcard that matches nothing.
    """
    if selection is None:
        return list(existing)
    if isinstance(selection, Pattern):
        return [name for name in existing if selection.match(name)]
    found: dict[str, None] = {}
    for pattern in map(name_of, listed(selection)):
        matches = (
            [pattern] if pattern in existing else [name for name in existing if fnmatchcase(name, pattern)]
        )
        if required and not matches:
            available = ", ".join(existing[:8]) + (", ..." if len(existing) > 8 else "")
            raise ConfigError(
                f"{kind}={pattern!r}: no match in the source; available {kind}: {available or 'none'}",
                option=kind,
                value=pattern,
                allowed=list(existing),
            )
        found.update(dict.fromkeys(matches))
    return sorted(found)


def select_topics(source: Cluster, selection: Wanted) -> list[str]:
    """Return the names of the topics to mirror. Internal topics are always excluded."""
    return select_names(
        "topics", selection, [name for name in source.topics if not name.startswith(INTERNAL_PREFIX)]
    )


def describe_topics(source: Cluster, target: Cluster, names: Sequence[str]) -> list[MirroredTopic]:
    """Describe topics in both clusters. Raise `InvalidPartitionsError` if a copy has more partitions."""
    existing = images_of(target, names)
    topics = []
    images = images_of(source, names)
    retention = cluster_retention(source, {name: image.config for name, image in images.items()})
    for name, topic in images.items():
        inherited = {option: value for option, value in retention.items() if option not in topic.config}
        count, replicas = len(topic.partitions), len(topic.partitions[0].replicas)
        copy = existing.get(name)
        if copy is None:
            topics.append(
                MirroredTopic(
                    name,
                    topic.topic_id,
                    "",
                    count,
                    replicas,
                    own_options(topic.config),
                    is_new=True,
                    inherited=inherited,
                )
            )
            continue
        target_count, replicas = len(copy.partitions), len(copy.partitions[0].replicas)
        if target_count > count:
            raise InvalidPartitionsError(
                f"topic {name!r} has {count} partitions in the source and {target_count} in the target; "
                "nothing was copied. Records keep their partition numbers, and partitions cannot be removed. "
                f"Expand the source topic with topic.add_partitions({target_count}), delete the target topic, "
                "or exclude the topic",
                topic=name,
                value=target_count,
            )
        topics.append(
            MirroredTopic(
                name,
                topic.topic_id,
                copy.topic_id,
                count,
                replicas,
                own_options(topic.config),
                is_new=False,
                lacking=count - target_count,
                inherited=inherited,
            )
        )
    return topics


def require_not_recreated(source: Cluster, topics: Sequence[MirroredTopic]) -> None:
    """Raise `UnknownTopicOrPartitionError` if a source topic has been deleted and recreated."""
    existing = images_of(source, [topic.name for topic in topics])
    for topic in topics:
        if topic.name in existing and existing[topic.name].topic_id != topic.topic_id:
            raise UnknownTopicOrPartitionError(
                f"topic {topic.name!r} was deleted and recreated in the source; try again",
                topic=topic.name,
            )


def applicable_options(
    target: Cluster, options: Mapping[str, str | None], replicas: int
) -> tuple[dict[str, str | None], list[str]]:
    """Return the options to apply to the target topic, and the names of those to omit.

    A value of `None` resets an option to its default.
    """
    applicable: dict[str, str | None] = {}
    left_out: list[str] = []
    for option, value in sorted(options.items()):
        try:
            known = bool(topic_options({option: value})) and not (
                option in LOCAL_OPTIONS and is_remote(target)
            )
        except ConfigError:
            known = False
        is_unsafe = option == MIN_REPLICAS and value is not None and not _suits(target, int(value), replicas)
        is_excluded = option in EXCLUDED_OPTIONS and (option, value) not in EVENT_TIME.items()
        if not known or is_excluded or is_unsafe:
            left_out.append(option)
        else:
            applicable[option] = value
    return applicable, left_out


def _suits(target: Cluster, min_replicas: int, replicas: int) -> bool:
    """Return whether a copy can meet a `min.insync.replicas` that is no weaker than the target's default."""
    default = int(readable_broker_config(target).get(MIN_REPLICAS, 1))
    return min(default, replicas) <= min_replicas <= replicas


def option_changes(topic: MirroredTopic, previous: Mapping[str, str] | None) -> dict[str, str | None]:
    """Return the options that have changed in the source.

    `previous` is the last result of `synchronized_options`, or `None` if the topic has not been mirrored yet.
    """
    before = topic.options if previous is None else previous
    return {
        option: topic.options.get(option)
        for option in {**before, **topic.options}
        if topic.options.get(option) != before.get(option) and option not in RETENTION_OPTIONS.values()
    }


def apply_option_changes(
    target: Cluster, topic: MirroredTopic, previous: Mapping[str, str] | None
) -> MirroredTopic:
    """Apply the result of `option_changes`, and changes of inherited options, to the target."""
    changes = option_changes(topic, previous)
    applicable, rejected = applicable_options(target, changes, topic.replicas)
    copy = target.topic(topic.name)
    rejected += _set_options(copy, applicable)
    rejected += _set_options(copy, inherited_changes(target, copy, topic, previous or {}))
    left_out = (set(topic.left_out) - set(changes)) | {
        name for name in rejected if name in topic.options | topic.inherited
    }
    return msgspec.structs.replace(topic, left_out=tuple(sorted(left_out)))


def _set_options(topic: Topic, options: Mapping[str, str | None]) -> list[str]:
    """Set topic options, and return the names of those that the target's brokers reject."""
    return rejected_options(topic.alter_config, options) if options else []


def rejected_options(
    request: Callable[[Mapping[str, str | None]], object], options: Mapping[str, str | None]
) -> list[str]:
    """Make a request with all options, or else with each of them, and return the names of those that fail."""
    try:
        request(options)
        return []
    except ConfigError:
        if len(options) <= 1:
            return list(options)
    return [name for option, value in options.items() for name in rejected_options(request, {option: value})]
