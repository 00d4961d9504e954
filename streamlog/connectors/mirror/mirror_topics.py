"""Select the topics to mirror, and give their copies the same name, partition count and configuration.

Options are omitted if they would alter the copied records, are specific to the source's brokers or are
unknown to the target. An existing target topic keeps its configuration and receives only later changes.

MirrorMaker 2's DefaultConfigPropertyFilter (KIP-382) omits a similar set. Its `sync.topic.configs.enabled`
overwrites all other options whether or not they have changed, so its copies cannot have a longer retention
than their source.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from re import Pattern
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from streamlog.client.cluster.internals import images_of, topic_options
from streamlog.connectors.mirror.mirror_positions import Place
from streamlog.errors import ConfigError, InvalidPartitionsError, UnknownTopicOrPartitionError

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.cluster.topic import Topic

Wanted: TypeAlias = str | Iterable[str] | Pattern[str] | None
"""Names with optional wildcards (`*`, `?`, `[...]`), a compiled regular expression, or `None` for all."""

INTERNAL: Final = "__"
OTHERWISE: Final = frozenset(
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


class MirroredTopic(msgspec.Struct, frozen=True):
    """A mirrored topic.

    Attributes:
        name: The topic's name in both clusters.
        topic_id: The ID of the source topic.
        copy_id: The ID of the target topic, or an empty string if it does not exist yet.
        partitions: The number of partitions in the source.
        replicas: The replication factor in the target. A new topic gets that of the source, limited to the
            number of brokers.
        options: The configuration set on the source topic.
        is_new: Whether the topic was missing from the target.
        lacking: The number of partitions that had to be added to the target topic.
        offsets: The number of source offsets that remained to be copied when the mirror started.
        left_out: The options that were not applied to the target topic.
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

    @property
    def places(self) -> list[Place]:
        """The topic's partitions."""
        return [Place(self.name, self.topic_id, self.copy_id, number) for number in range(self.partitions)]


def chosen(kind: str, wanted: Wanted, there: Sequence[str], *, required: bool = True) -> list[str]:
    """Return the names in `there` that match `wanted`.

    If `required` is true, raise `ConfigError` for a name or wildcard that matches nothing.
    """
    from fnmatch import fnmatchcase

    if wanted is None:
        return list(there)
    if isinstance(wanted, Pattern):
        return [name for name in there if wanted.match(name)]
    found: dict[str, None] = {}
    for one in [wanted] if isinstance(wanted, str) else wanted:
        fitting = [one] if one in there else [name for name in there if fnmatchcase(name, one)]
        if required and not fitting:
            some = ", ".join(there[:8]) + (", ..." if len(there) > 8 else "")
            raise ConfigError(
                f"{kind}={one!r}: the source has none of that name; it has {some or 'none at all'}",
                option=kind,
                value=one,
                allowed=list(there),
            )
        found.update(dict.fromkeys(fitting))
    return sorted(found)


def topics_of(source: Cluster, wanted: Wanted) -> list[str]:
    """Return the names of the topics to mirror. Internal topics are always excluded."""
    return chosen("topics", wanted, [name for name in source.topics if not name.startswith(INTERNAL)])


def looked_up(source: Cluster, target: Cluster, names: Sequence[str]) -> list[MirroredTopic]:
    """Describe topics in both clusters. Raise `InvalidPartitionsError` if a copy has more partitions."""
    there = images_of(target, names)
    brokers = len(target.brokers) if len(there) < len(names) else 0
    topics = []
    for name, topic in images_of(source, names).items():
        count, replicas = len(topic.partitions), len(topic.partitions[0].replicas)
        copy = there.get(name)
        if copy is None:
            topics.append(
                MirroredTopic(
                    name, topic.topic_id, "", count, min(replicas, brokers), topic.config, is_new=True
                )
            )
            continue
        have, replicas = len(copy.partitions), len(copy.partitions[0].replicas)
        if have > count:
            raise InvalidPartitionsError(
                f"topic {name!r} has {count} partitions in the source and {have} in the target; nothing was copied. "
                "Records keep their partitions, and a topic cannot lose any: grow the source's with "
                f"topic.add_partitions({have}), delete the target's topic, or leave this one out",
                topic=name,
                value=have,
            )
        topics.append(
            MirroredTopic(
                name,
                topic.topic_id,
                copy.topic_id,
                count,
                replicas,
                topic.config,
                is_new=False,
                lacking=count - have,
            )
        )
    return topics


def require_same(source: Cluster, topics: Sequence[MirroredTopic]) -> None:
    """Raise `UnknownTopicOrPartitionError` if a source topic has been deleted and recreated."""
    there = images_of(source, [topic.name for topic in topics])
    for topic in topics:
        if topic.name in there and there[topic.name].topic_id != topic.topic_id:
            raise UnknownTopicOrPartitionError(
                f"topic {topic.name!r} has just been deleted in the source and made anew; try again",
                topic=topic.name,
            )


def fitting_options(
    target: Cluster, options: Mapping[str, str | None], replicas: int
) -> tuple[dict[str, str | None], list[str]]:
    """Return the options to apply to the target topic, and the names of those to omit.

    A value of `None` resets an option to its default.
    """
    fitting: dict[str, str | None] = {}
    left_out: list[str] = []
    for option, value in sorted(options.items()):
        try:
            known = bool(topic_options({option: value}))
        except ConfigError:
            known = False
        too_many = option == MIN_REPLICAS and value is not None and int(value) > replicas
        if not known or option in OTHERWISE or too_many:
            left_out.append(option)
        else:
            fitting[option] = value
    return fitting, left_out


def make_topic(target: Cluster, topic: MirroredTopic) -> MirroredTopic:
    """Create the target topic. Return `topic` with its `copy_id` and omitted options filled in."""
    options, left_out = fitting_options(target, topic.options, topic.replicas)
    try:
        made = target.create_topic(topic.name, topic.partitions, topic.replicas, options)
    except ConfigError:  # the brokers may be older or stricter; find out which options they reject
        made = target.create_topic(topic.name, topic.partitions, topic.replicas)
        left_out += _set_options(made, options)
    return msgspec.structs.replace(topic, copy_id=made.topic_id, left_out=tuple(sorted(left_out)))


def take_over_changes(target: Cluster, topic: MirroredTopic, before: Mapping[str, str]) -> MirroredTopic:
    """Apply to the target the options that differ between `before` and the source's current ones."""
    changes = {
        option: topic.options.get(option)
        for option in {**before, **topic.options}
        if topic.options.get(option) != before.get(option)
    }
    fitting, refused = fitting_options(target, changes, topic.replicas)
    refused += _set_options(target.topic(topic.name), fitting)
    left_out = (set(topic.left_out) - set(changes)) | {name for name in refused if name in topic.options}
    return msgspec.structs.replace(topic, left_out=tuple(sorted(left_out)))


def _set_options(topic: Topic, options: Mapping[str, str | None]) -> list[str]:
    """Set topic options, and return the names of those that the target's brokers reject."""
    try:
        topic.alter_config(options)
        return []
    except ConfigError:
        if len(options) <= 1:
            return list(options)
    return [name for option, value in options.items() for name in _set_options(topic, {option: value})]
