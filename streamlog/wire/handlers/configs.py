"""Handlers for DescribeConfigs, ListConfigResources, AlterConfigs and IncrementalAlterConfigs.

Descriptions, valid values and defaults come from the option tables that the rest of streamlog uses (see
`config`).
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from streamlog.broker.partitions.min_isr import check_min_isr
from streamlog.broker.requests.coordinator_api import share_events
from streamlog.cluster.dynamic_config import DYNAMIC_OPTIONS, alter_config
from streamlog.cluster.remote_clients.serving_clients import (
    check_name,
    check_share_options,
    check_topic_changes,
)
from streamlog.cluster.share_groups import group_names
from streamlog.config import ClusterConfig, Option, TopicConfig
from streamlog.config.cluster_config import KAFKA_RETENTION_MS, TOPIC_DEFAULTS
from streamlog.config.options import is_known_option
from streamlog.config.share_config import ShareGroupConfig
from streamlog.errors import ConfigError, InvalidRequestError, StreamlogError, UnsupportedVersionError
from streamlog.wire.handlers import error_messages
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.reported_options import (
    AUTO_CREATE,
    LISTENER_OPTIONS,
    TOPIC_OPTIONS,
    ReportedOption,
    listener_values,
)
from streamlog.wire.handlers.share_groups import call_share_group, share_group_view
from streamlog.wire.protocol.codec import Message
lazy from streamlog.cluster.cluster import BrokerCluster

TOPIC: Final = 2
BROKER: Final = 4
GROUP: Final = 32
RESOURCE_TYPES: Final = (TOPIC, BROKER, 8, 16, GROUP)
"""The valid resource types. Loggers (8) and client metrics (16) have no options here."""
DYNAMIC_TOPIC_CONFIG: Final = 1
DYNAMIC_BROKER_CONFIG: Final = 2
DYNAMIC_DEFAULT_BROKER_CONFIG: Final = 3
STATIC_BROKER_CONFIG: Final = 4
DEFAULT: Final = 5
DYNAMIC_GROUP_CONFIG: Final = 8
SET: Final = 0
DELETE: Final = 1
APPEND: Final = 2
SUBTRACT: Final = 3
KAFKA_TYPES: Final = {"bool": 1, "str": 2, "int": 5, "float": 6}
"""Kafka's codes for BOOLEAN, STRING, LONG and DOUBLE. Every other type is reported as LIST."""
LIST: Final = 7
KAFKA_DEFAULTS: Final = {"log.retention.ms": str(KAFKA_RETENTION_MS)}
"""The defaults that apply only to the topics that Kafka clients create."""
LISTS: Final = frozenset(
    option.dotted
    for options in (TopicConfig, ClusterConfig)
    for option in options.options()
    if option.type.startswith("tuple")
) | {reported.dotted for reported in TOPIC_OPTIONS if reported.type == "list"}

type Changes = dict[str, "str | None"]
"""The new value of each option. None resets an option."""
type ChangesOf = Callable[[Message, Mapping[str, str], Mapping[str, str]], Changes]
"""A function that computes the changes from a resource, its overrides and its effective options."""


def describe_configs(exchange: Exchange) -> Message:
    """Handle DescribeConfigs v1-4.

    Returns the options of a topic, share group or broker, each with the source of its value. A broker
    describes only itself and the cluster-wide defaults (the name ""), not other brokers.

    Versions: v1 adds synonyms and sources, v3 adds types and documentation (KIP-569), and v4 is flexible.
    """
    request = exchange.message
    results = []
    for resource in request["resources"]:
        kind, name = resource["resource_type"], resource["resource_name"]
        result: Message = {"resource_type": kind, "resource_name": name, "configs": []}
        try:
            entries = _entries(exchange, kind, name)
        except StreamlogError as error:
            message = error_messages.for_describe_configs(error)
            results.append({**result, "error_code": error.code, "error_message": message})
            continue
        keys = resource["configuration_keys"]
        for entry in entries:
            if keys and entry["name"] not in keys:
                continue
            if not request["include_documentation"]:
                entry = {**entry, "documentation": None}
            if not request["include_synonyms"]:
                entry = {**entry, "synonyms": []}
            result["configs"].append(entry)
        results.append(result)
    return {"results": results}


def list_config_resources(exchange: Exchange) -> Message:
    """Handle ListConfigResources v0-1 (KIP-1142).

    Lists topics, brokers and share groups. v0 only covers client metrics, so its result is always empty.
    """
    cluster, wanted = exchange.cluster, exchange.message["resource_types"] or RESOURCE_TYPES
    if exchange.version < 1:
        return {"config_resources": []}
    if not set(wanted) <= set(RESOURCE_TYPES):
        return {"error_code": UnsupportedVersionError.code, "config_resources": []}
    brokers = sorted(cluster.metadata.image.brokers)
    names = {TOPIC: sorted(cluster.topics.copy()), BROKER: [str(broker_id) for broker_id in brokers]}
    if GROUP in wanted:
        names[GROUP] = group_names(cluster)
    return {
        "config_resources": [
            {"resource_name": name, "resource_type": kind}
            for kind in dict.fromkeys(wanted)
            for name in names.get(kind, ())
        ]
    }


def _entries(exchange: Exchange, kind: int, name: str) -> list[Message]:
    if kind == TOPIC:
        check_name(name)
        return topic_entries(exchange.cluster, name)
    if kind == BROKER:
        broker_id = _broker_id(name)
        if broker_id not in (None, exchange.broker.id):
            raise InvalidRequestError(
                f"broker {exchange.broker.id} cannot describe the configuration of broker {name}; "
                f"send the request to broker {name}"
            )
        return _broker_entries(exchange, broker_id)
    if kind == GROUP:
        return _group_entries(share_group_view(exchange.cluster, name).settings.options)
    raise InvalidRequestError(
        f"unsupported resource type {kind}: expected 2 (topic), 4 (broker) or 32 (group)"
    )


def _group_entries(own: Mapping[str, str]) -> list[Message]:
    levels, entries = ((own, DYNAMIC_GROUP_CONFIG), (ShareGroupConfig().dotted(), DEFAULT)), []
    options: list[Option | ReportedOption] = [*ShareGroupConfig.options()]
    for option in options + [ReportedOption(dotted) for dotted in ShareGroupConfig.without_effect(own)]:
        dotted = option.dotted
        given = [_synonym(dotted, level[dotted], source) for level, source in levels if dotted in level]
        entries.append(_entry(option, given[0]["value"] if given else None, given))
    return entries


def _broker_id(name: str) -> int | None:
    if not name:
        return None
    if not name.isdecimal():
        raise InvalidRequestError(f"invalid broker id {name!r}: expected an integer >= 0")
    return int(name)


def topic_entries(cluster: BrokerCluster, name: str) -> list[Message]:
    """Describe all options of a topic. Each inherits from a broker option, which is listed as a synonym."""
    own = cluster.topic_overrides(name)
    values = cluster.topic_config(name).dotted()
    of_brokers = _broker_synonyms(cluster, None)
    names = {option.name: option.dotted for option in ClusterConfig.options()}
    entries = []
    for option in TopicConfig.options():
        dotted = option.dotted
        given = [_synonym(dotted, values.get(dotted), DYNAMIC_TOPIC_CONFIG)] if dotted in own else []
        inherited = of_brokers(names[TOPIC_DEFAULTS[option.name]]) if option.name in TOPIC_DEFAULTS else []
        # An option that Kafka lacks is listed only where it is set.
        if given or option.name in TOPIC_DEFAULTS:
            entries.append(_entry(option, values.get(dotted), [*given, *inherited]))
    known = {reported.dotted for reported in TOPIC_OPTIONS}
    others = [ReportedOption(dotted) for dotted in TopicConfig.without_effect(own) if dotted not in known]
    for reported in (*TOPIC_OPTIONS, *others):
        levels = ((own.get(reported.dotted), DYNAMIC_TOPIC_CONFIG), (reported.default, DEFAULT))
        given = [_synonym(reported.dotted, value, source) for value, source in levels if value is not None]
        entries.append(_entry(reported, given[0]["value"], given))
    return entries


def _broker_entries(exchange: Exchange, broker_id: int | None) -> list[Message]:
    """Describe a broker's options and listener addresses. For `broker_id=None`, describe the defaults."""
    cluster, of_listener = exchange.cluster, listener_values(exchange)
    stored = cluster.metadata.image.broker_configs
    values = KAFKA_DEFAULTS | cluster.config_of(broker_id).dotted()
    of_brokers = _broker_synonyms(cluster, broker_id)
    entries = []
    for option in ClusterConfig.options():
        value, synonyms = values.get(option.dotted), of_brokers(option.dotted)
        if option.dotted == AUTO_CREATE:  # the listener's setting applies to clients, not the cluster's
            value = of_listener[AUTO_CREATE]
            synonyms = [_synonym(AUTO_CREATE, value, DEFAULT if value == "true" else STATIC_BROKER_CONFIG)]
        entries.append(_entry(option, value, synonyms, read_only=option.name not in DYNAMIC_OPTIONS))
    for reported in () if broker_id is None else LISTENER_OPTIONS:
        value = of_listener[reported.dotted]
        entries.append(
            _entry(reported, value, [_synonym(reported.dotted, value, STATIC_BROKER_CONFIG)], read_only=True)
        )
    given = {**stored.get("", {}), **stored.get(str(broker_id), {})}
    for dotted in sorted(given.keys() - {entry["name"] for entry in entries}):
        entries.append(_entry(ReportedOption(dotted), given[dotted], of_brokers(dotted)))
    return entries


def _synonym(dotted: str, value: str | None, source: int) -> Message:
    return {"name": dotted, "value": value, "source": source}


def _entry(
    option: Option | ReportedOption, value: str | None, synonyms: list[Message], read_only: bool = False
) -> Message:
    """Build a config entry. `synonyms` lists each value and its source, the effective one first."""
    return {
        "name": option.dotted,
        "value": value,
        "read_only": read_only,
        "config_source": synonyms[0]["source"] if synonyms else DEFAULT,
        "is_sensitive": False,
        "synonyms": synonyms,
        "config_type": KAFKA_TYPES.get(option.type.partition(" ")[0], LIST),
        "documentation": option.doc,
    }


def _broker_synonyms(cluster: BrokerCluster, broker_id: int | None) -> Callable[[str], list[Message]]:
    """Return a function that lists a broker option's values and sources, the effective one first."""
    stored = cluster.metadata.image.broker_configs
    defaults, given = ClusterConfig().dotted(), cluster.given_config.dotted()
    static = {name: value for name, value in given.items() if value != defaults.get(name)}
    levels = (
        (DYNAMIC_BROKER_CONFIG, {} if broker_id is None else stored.get(str(broker_id), {})),
        (DYNAMIC_DEFAULT_BROKER_CONFIG, stored.get("", {})),
        (STATIC_BROKER_CONFIG, {**static, **cluster.remembered_options}),
        (DEFAULT, defaults | KAFKA_DEFAULTS),
    )
    return lambda dotted: [
        {"name": dotted, "value": level[dotted], "source": source}
        for source, level in levels
        if dotted in level
    ]


def alter_configs(exchange: Exchange) -> Message:
    """Handle AlterConfigs v0-2.

    As this legacy API specifies, options that the request omits are reset to their defaults.

    Versions: v2 is flexible.
    """

    def changes(resource: Message, overrides: Mapping[str, str], _: Mapping[str, str]) -> Changes:
        named = {entry["name"]: entry["value"] for entry in resource["configs"]}
        return {**dict.fromkeys(overrides), **named}

    return _altered(exchange, changes)


def incremental_alter_configs(exchange: Exchange) -> Message:
    """Handle IncrementalAlterConfigs v0-1 (KIP-339).

    Supports SET and DELETE, and APPEND and SUBTRACT for lists. Options that the request omits are unchanged.

    Versions: v1 is flexible.
    """

    def changes(resource: Message, _: Mapping[str, str], present: Mapping[str, str]) -> Changes:
        changed: Changes = {}
        for entry in resource["configs"]:
            name, operation, value = entry["name"], entry["config_operation"], entry["value"]
            if name in changed:
                raise InvalidRequestError("Error due to duplicate config keys")
            if value is None and operation != DELETE:
                raise InvalidRequestError(f"Null value not supported for : {name}")
            if operation == SET:
                changed[name] = value
            elif operation == DELETE:
                changed[name] = None
            elif operation in (APPEND, SUBTRACT):
                if name not in LISTS:
                    verb = "APPEND" if operation == APPEND else "SUBTRACT"
                    raise ConfigError(f"Can't {verb} to key {name} because its type is not LIST.")
                changed[name] = _list_changed(present.get(name) or "", value, operation)
            else:
                raise InvalidRequestError(f"invalid operation {operation} for {name!r}: expected 0 to 3")
        return changed

    return _altered(exchange, changes)


def _list_changed(present: str, value: str, operation: int) -> str:
    items = [item for item in present.split(",") if item]
    named = [item.strip() for item in value.split(",") if item.strip()]
    if operation == APPEND:
        return ",".join([*items, *[item for item in named if item not in items]])
    return ",".join([item for item in items if item not in named])


def _altered(exchange: Exchange, changes_of: ChangesOf) -> Message:
    responses = []
    resources = exchange.message["resources"]
    times = Counter((resource["resource_type"], resource["resource_name"]) for resource in resources)
    for resource in resources:
        kind, name = resource["resource_type"], resource["resource_name"]
        response = {"resource_type": kind, "resource_name": name, "error_message": None}
        try:
            if times[kind, name] > 1:
                raise InvalidRequestError("Each resource must appear at most once.")
            _alter(exchange.cluster, resource, changes_of, exchange.message["validate_only"])
        except StreamlogError as error:
            message = error_messages.for_alter_topic_configs(error, name) if kind == TOPIC else str(error)
            response |= {"error_code": error.code, "error_message": message}
        responses.append(response)
    return {"responses": responses}


def _without_unknown_resets(
    options: type[TopicConfig | ClusterConfig | ShareGroupConfig], changes: Changes
) -> Changes:
    """Drop resets of unknown options. Kafka accepts them, and cleanup scripts rely on that."""

    return {
        name: value for name, value in changes.items() if value is not None or is_known_option(options, name)
    }


def _alter(
    cluster: BrokerCluster,
    resource: Message,
    changes_of: ChangesOf,
    validate_only: bool,
) -> None:
    kind, name = resource["resource_type"], resource["resource_name"]
    if kind == TOPIC:
        own = cluster.topic_overrides(name)
        changes = changes_of(resource, own, {**own, **cluster.topic_config(name).dotted()})
        changes = _without_unknown_resets(TopicConfig, changes)
        stored_changes = TopicConfig.stored_changes(changes)
        if not validate_only:
            cluster.alter_topic(name, stored_changes)
            if "min.insync.replicas" in stored_changes:
                check_min_isr(cluster, name, {})
            return
        check_topic_changes(cluster, name, stored_changes)
    elif kind == BROKER:
        broker_id = _broker_id(name)
        changes = changes_of(
            resource,
            cluster.metadata.image.broker_configs.get(name, {}),
            cluster.config_of(broker_id).dotted(),
        )
        changes = _without_unknown_resets(ClusterConfig, changes)
        fixed = changes.keys() & {reported.dotted for reported in LISTENER_OPTIONS}
        if fixed:
            raise InvalidRequestError(f"cannot change {', '.join(sorted(fixed))} while the listener is open")
        alter_config(cluster, changes, broker_id, validate_only)
    elif kind == GROUP:
        settings = share_group_view(cluster, name).settings
        changes = _without_unknown_resets(ShareGroupConfig, changes_of(resource, settings.options, {}))
        event = share_events.ConfigureShareGroup(changes)
        if validate_only:
            check_share_options(name, settings, event)
        else:
            call_share_group(cluster, name, event)
    else:
        raise InvalidRequestError(
            f"unsupported resource type {kind}: expected 2 (topic), 4 (broker) or 32 (group)"
        )
