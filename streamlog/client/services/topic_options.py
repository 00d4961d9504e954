"""Validate topic options and convert them to their stored form: string values keyed by Kafka's names."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, Literal, overload

from streamlog.config import TopicConfig
from streamlog.config.cluster_config import REMEMBERED_OPTIONS, TOPIC_DEFAULTS
from streamlog.core.cluster.topic_changes import EVENT_STORE, INDEX
from streamlog.errors import ConfigError, InvalidReplicationFactorError
lazy from streamlog.client.backend import Backend

RETENTION_OPTIONS: Final = {
    name.replace("_", "."): default.replace("_", ".")
    for name, default in TOPIC_DEFAULTS.items()
    if default in REMEMBERED_OPTIONS
}
"""The topic options that decide retention and compaction, each with the cluster option that is its default."""


@overload
def topic_overrides(
    config: Mapping[str, Any] | None, *, resets: Literal[False] = False
) -> dict[str, str]: ...
@overload
def topic_overrides(config: Mapping[str, Any] | None, *, resets: Literal[True]) -> dict[str, str | None]: ...
def topic_overrides(
    config: Mapping[str, Any] | None, *, resets: bool = False
) -> dict[str, str] | dict[str, str | None]:
    """Return topic options in their stored form. Raise ConfigError for an unknown option or invalid value.

    If `resets` is true, a value of None is allowed and resets the option to its default.
    """
    if not isinstance(config, Mapping):
        if config is None:
            return {}
        raise TopicConfig.not_a_mapping_error(config)
    return TopicConfig.stored_changes(config) if resets else TopicConfig.stored(config)


def different_options(
    backend: Backend, topic: str, overrides: Mapping[str, str]
) -> list[tuple[str, object, object]]:
    """Return (option, requested, effective) for each override that the topic does not match.

    An override also matches the value that the topic was created with. Options without effect are ignored.
    """
    image, defaults = backend.topic(topic), backend.config
    requested = {**image.config, **overrides}
    if EVENT_STORE not in overrides:
        requested.pop(EVENT_STORE, None)  # it would hide a requested retention limit
    effective, original, wanted = (
        TopicConfig.with_overrides(config, defaults)
        for config in (image.config, (image.original or image).config, requested)
    )
    ineffective = TopicConfig.without_effect(overrides)
    fields = [(option, option.replace(".", "_")) for option in overrides if option not in ineffective]
    return [
        (option, getattr(wanted, field), getattr(effective, field))
        for option, field in fields
        if getattr(wanted, field) not in (getattr(effective, field), getattr(original, field))
        and not (option == INDEX and bool(wanted.index) in (bool(effective.index), bool(original.index)))
    ]


def inherited_retention(effective: Mapping[str, str], overrides: Collection[str]) -> dict[str, str]:
    """Return the `RETENTION_OPTIONS` that a topic takes from its cluster, except those at Kafka's defaults."""
    inherited = {
        name: effective[name] for name in RETENTION_OPTIONS if name in effective and name not in overrides
    }
    defaults = TopicConfig().dotted()
    return {name: value for name, value in inherited.items() if value != defaults[name]}


def checked_factor(topic: str, factor: object) -> int:
    """Return `factor`, or raise InvalidReplicationFactorError if it is not an integer."""
    if isinstance(factor, bool) or not isinstance(factor, int):
        raise InvalidReplicationFactorError(
            f"invalid replication_factor={factor!r} for topic {topic!r}: expected an integer >= 1",
            topic=topic,
            value=factor,
        )
    return factor


def checked_assignment(assignment: Any) -> dict[int, list[int] | None]:
    """Validate and normalize the argument of `reassign`. Raise ConfigError if it is malformed."""
    if isinstance(assignment, Mapping) and all(
        ids is None or (isinstance(ids, Iterable) and not isinstance(ids, (str, bytes)))
        for ids in assignment.values()
    ):
        return {number: None if ids is None else list(ids) for number, ids in assignment.items()}
    raise ConfigError(
        f"invalid assignment={assignment!r} for reassign(): expected a mapping of partition numbers to "
        f"broker ids, such as {{0: [3, 1]}}, in which None cancels a reassignment",
        option="assignment",
        value=assignment,
        allowed="partition -> broker ids, such as {0: [3, 1]}; None cancels",
    )


def not_default(count: int) -> int:
    """Replace a user's -1 with -2, which the controller rejects. It would take -1 to mean the default."""
    return -2 if count == -1 else count
