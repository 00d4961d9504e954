"""The implementation of `Cluster.declare_topic`."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec import structs

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.declarations.declared_reading import bound_formats
from streamlog.client.declarations.default_retention import RETENTION, default_retention_ms, keep_records
from streamlog.client.declarations.descriptions import Declaration
from streamlog.client.declarations.existing_topics import check_declaration
from streamlog.client.declarations.option_edits import OptionEdits
from streamlog.client.declarations.stated_retention import LIMITS, check_omitted_limits, note_stated_limits
from streamlog.client.declared_formats import declared_serde, encoding_of
from streamlog.client.handles import Formats, declared_tables
from streamlog.client.serde import SchemaSerde
from streamlog.client.services.flow_values import last_known_values
from streamlog.core.cluster.topic_changes import INDEX, validate_topic_name
from streamlog.errors import ConfigError, ReadOnlyError, TopicAlreadyExistsError
from streamlog.errors.wording import invalid_argument
from streamlog.values.descriptions import EVENTS, TABLE, Description
lazy from streamlog.client.declarations.declaration_checks import check_records
lazy from streamlog.client.declarations.indexing import apply_index, check_indexable
lazy from streamlog.client.declarations.key_order import stored_key_order, with_key_order
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.derived_topics import readable_config

POLICY: Final = "cleanup.policy"
EXPIRING: Final = "compact,delete"


@last_known_values()  # an unchanged declaration writes nothing, so it needs no leader for the descriptions
def declare_topic(
    cluster: ClusterClients,
    name: str,
    *,
    key: object,
    value: object,
    table: bool,
    replace: bool,
    partitions: int | None,
    replication_factor: int | None,
    overrides: Mapping[str, str],
) -> Formats:
    """Create or check a topic, store its description and return its formats."""
    for option, flag in (("table", table), ("replace", replace)):
        if not isinstance(flag, bool):
            raise invalid_argument(option, flag, "True or False")
    formats = Formats(declared_serde(key, "key"), declared_serde(value, "value"), table)
    wants_index = {"true": True, "false": False}.get(overrides.get(INDEX, ""))
    if wants_index:
        check_indexable(name, formats.key)
    keys = encoding_of(formats.key)
    description = Description(keys, encoding_of(formats.value), TABLE if table else EVENTS, True)
    existed = validate_topic_name(name) in backend_of(cluster).topics
    if not existed:
        with suppress(TopicAlreadyExistsError):
            cluster.create_topic(name, partitions, replication_factor, _with_defaults(overrides, table))
    # The index changes no result, so a declaration can always change it.
    overrides = {option: value for option, value in overrides.items() if option != INDEX}
    if table and existed and _ignores_limits(cluster, name, overrides):
        overrides[POLICY] = EXPIRING
    if existed:
        check_omitted_limits(cluster, name, overrides)
    # The defaults are not compared, because the program has not asked for them.
    edits = OptionEdits(cluster, name, overrides)
    if edits.outdated:
        check_declaration(cluster, name, partitions, replication_factor, edits.unsettled, edits.outdated)
    cluster.create_topic(name, partitions, replication_factor, edits.unsettled, exist_ok=True)
    if table and existed and (order := stored_key_order(cluster, name, formats.key)):
        description = structs.replace(description, key=structs.replace(keys, field_order=order))
        formats = formats._replace(key=with_key_order(formats.key, order))
    declaration = Declaration(cluster, name, description, replaces=replace)
    formats = bound_formats(cluster, name, formats, declaration.merged.value)
    if existed and (declaration.is_first or declaration.earlier):
        check_records(cluster, name, formats, declaration)
    # In a directory, `keep_records` removes the week that the topic of a Kafka client gets.
    has_default = is_remote(cluster) or backend_of(cluster).config.has_retention
    if table and existed and declaration.is_first and has_default and RETENTION not in overrides:
        _check_rows_stay(cluster, name)
    declaration.store()
    edits.apply(is_table=table)
    note_stated_limits(cluster, name, overrides)
    for codec, is_key in (formats.key, True), (formats.value, False):
        if isinstance(codec, SchemaSerde) and codec.model is not None and codec.auto_register:
            with suppress(ReadOnlyError):  # the schema is the description of such a topic
                codec.bind(cluster, name, key=is_key).prepare()
    if existed and RETENTION not in overrides:
        formats = formats._replace(check_write=keep_records(cluster, name))
    if wants_index is not None:
        apply_index(cluster, name, wants_index)
    if table:
        declared_tables.add(name)
    return formats


def _is_limited(overrides: Mapping[str, str]) -> bool:
    return any(overrides.get(option, "-1") != "-1" for option in LIMITS)


def _ignores_limits(cluster: ClusterClients, topic: str, overrides: Mapping[str, str]) -> bool:
    """Return whether an existing table keeps the rows that would expire in a new one with these options."""
    if POLICY in overrides or not _is_limited(overrides):
        return False
    return "delete" not in readable_config(cluster, topic).get(POLICY, EXPIRING)


def _check_rows_stay(cluster: ClusterClients, topic: str) -> None:
    """Raise ConfigError if a topic that is becoming a table deletes rows although no one has asked for that."""
    if (retention_ms := default_retention_ms(cluster, topic)) is not None:
        raise ConfigError(
            f"topic {topic!r} cannot be a table, because it deletes the rows that are not updated within the "
            f"brokers' default of {retention_ms} ms; keep them with cluster.topic({topic!r}).alter_config("
            f"cleanup_policy='compact'), or pass retention_ms={retention_ms} to declare_topic",
            option="retention_ms",
            topic=topic,
            is_mistake=True,
        )


def _with_defaults(overrides: Mapping[str, str], is_table: bool) -> dict[str, str]:
    """Return the options of a new topic."""
    defaults = {RETENTION: "-1"}
    if is_table:  # compaction alone would ignore a retention that the program has given
        defaults[POLICY] = EXPIRING if _is_limited(overrides) else "compact"
    return {**defaults, **overrides}
