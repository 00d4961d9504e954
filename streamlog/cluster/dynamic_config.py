"""Stored cluster options: Kafka's dynamic broker configs (KIP-226), and the remembered options of `open`.

    alter_config --validate--> metadata log (ConfigChanged) --> image.broker_configs --> `effective`

For each option, a broker uses the first of these values that is set: its own dynamic value, the cluster-wide
dynamic value, the value that the cluster was opened with, and the default. Dynamic options are stored in the
metadata log, so they still apply after reopening. So is the latest value that was passed to `open` for each of the
`REMEMBERED_OPTIONS`, which takes the third place for an opening that passes none.

Sources: KIP-226, Kafka DynamicBrokerConfig, DynamicConfigManager.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from streamlog.broker.controller.metadata import AppendMetadata
from streamlog.broker.requests.api import AlterBrokerConfig
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS, wait_until_processed
from streamlog.config.cluster_config import TOPIC_DEFAULTS, ClusterConfig, TopicConfig
from streamlog.core.cluster.cluster_image import CLUSTER_DEFAULT, OPEN_OPTIONS, ConfigChanged
from streamlog.errors import ConfigError, DiskFullError, StoreFullError, StreamlogError
from streamlog.runtime import WARNING, Logger
lazy from streamlog.broker.partitions.maintenance import ApplyConfig
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.cluster.cluster_image import TopicImage

CONTROLLER_OPTIONS: Final = frozenset(
    {
        "min_insync_replicas",
        "unclean_leader_election_enable",
        "auto_leader_rebalance_enable",
        "leader_imbalance_check_interval_seconds",
        "leader_imbalance_per_broker_percentage",
    }
)
"""Options that are the same on all brokers, because a partition's rules must not depend on its leader."""

DYNAMIC_OPTIONS: Final = frozenset(
    {
        *TOPIC_DEFAULTS.values(),
        *CONTROLLER_OPTIONS,
        "broker_rack",
        "log_cleaner_backoff_ms",
        "log_cleaner_dedupe_buffer_size",
        "num_replica_fetchers",
        "producer_id_expiration_ms",
        "replica_lag_time_max_ms",
        "replica_lag_max_messages",
        "replica_fetch_wait_max_ms",
        "replica_fetch_min_bytes",
        "replica_fetch_max_bytes",
        "replica_fetch_response_max_bytes",
        "replica_fetch_backoff_ms",
        "replica_high_watermark_checkpoint_interval_ms",
    }
)


def checked_changes(
    changes: Mapping[str, Any],
    broker_id: int | None,
    given: ClusterConfig,
    stored: Mapping[str, Mapping[str, str]],
    topics: Iterable[TopicImage] = (),
) -> dict[str, str | None]:
    """Validate changes and return them in stored form: string values under Kafka's dotted names.

    A value of None resets an option.

    Args:
        topics: The topics that inherit defaults from these options.

    Raises:
        ConfigError: An option is unknown, has an invalid value, conflicts with another, or can only be
            changed by reopening the cluster.
    """
    if not isinstance(changes, Mapping):
        raise ClusterConfig.not_a_mapping_error(changes)
    stored_values = ClusterConfig.stored_changes(changes)
    names = {option.dotted: option.name for option in ClusterConfig.options()}
    for dotted in stored_values:
        if dotted not in names:
            continue  # it has no effect in streamlog
        if names[dotted] not in DYNAMIC_OPTIONS:
            raise ConfigError(
                f"{dotted} cannot be changed while the cluster is open; reopen it with streamlog.open(..., "
                f"config={{{dotted!r}: ...}})",
                option=names[dotted],
                value=stored_values[dotted],
                allowed=", ".join(sorted(d for d, name in names.items() if name in DYNAMIC_OPTIONS)),
            )
        if broker_id is not None and names[dotted] in CONTROLLER_OPTIONS:
            raise ConfigError(
                f"{dotted} is a cluster-wide option and cannot be set per broker; omit broker={broker_id}",
                option=names[dotted],
                value=stored_values[dotted],
                allowed="broker=None",
            )
    key = resource(broker_id)
    after = {
        name: value for name, value in {**stored.get(key, {}), **stored_values}.items() if value is not None
    }
    brokers = [name for name in stored if name.isdecimal()] if broker_id is None else []
    for changed_key in (key, *brokers):
        error = _contradiction(given, stored, {**stored, key: after}, changed_key, topics)
        if error is not None and changed_key != key:
            raise ConfigError(
                f"the change conflicts with the options of broker {changed_key}: {error}",
                option=error.option,
                value=error.value,
                allowed=error.allowed,
            )
        if error is not None:
            raise error
    return stored_values


def _contradiction(
    given: ClusterConfig,
    before: Mapping[str, Mapping[str, str]],
    after: Mapping[str, Mapping[str, str]],
    key: str,
    topics: Iterable[TopicImage],
) -> ConfigError | None:
    """Return the conflict that a change would introduce for one broker or for all, or None.

    Conflicts that already existed do not block the change, because `effective` resolves them.
    """
    old, new = overrides_of(before, key), overrides_of(after, key)
    error = given.contradiction(new)
    if error is not None and given.contradiction(old) is None:
        return error
    old_defaults, new_defaults = (TopicConfig.inherited(given.with_stored(each)) for each in (old, new))
    for topic in topics:
        error = new_defaults.contradiction(topic.config)
        if error is not None and old_defaults.contradiction(topic.config) is None:
            return error
    return None


def effective(
    given: ClusterConfig,
    stored: Mapping[str, Mapping[str, str]],
    broker_id: int | None = None,
    unstored: Mapping[str, str] | None = None,
) -> ClusterConfig:
    """Return a broker's effective configuration, or the cluster-wide one if `broker_id` is None.

    A stored option can conflict with one that the cluster was opened with, or with another stored option if
    two changes raced. Conflicts are resolved rather than rejected, so that a directory can always be opened
    and its options corrected.

    Args:
        unstored: Values that one opening uses in place of the remembered ones.
    """
    overrides = overrides_of(stored, resource(broker_id), unstored)
    return given.with_stored(overrides) if overrides else given


def overrides_of(
    stored: Mapping[str, Mapping[str, str]], key: str, unstored: Mapping[str, str] | None = None
) -> dict[str, str]:
    """Return the remembered and dynamic options that apply to the resource `key`."""
    return {
        **stored.get(OPEN_OPTIONS, {}),
        **(unstored or {}),
        **stored.get(CLUSTER_DEFAULT, {}),
        **stored.get(key, {}),
    }


def resource(broker_id: int | None) -> str:
    """Return the metadata log's resource name for a broker, or for all brokers."""
    return CLUSTER_DEFAULT if broker_id is None else str(broker_id)


def alter_config(
    cluster: BrokerCluster, changes: Mapping[str, Any], broker_id: int | None, validate_only: bool = False
) -> None:
    """Set or reset dynamic options.

    Raises ConfigError or BrokerIdNotRegisteredError, in which case nothing is changed.
    """
    stored, topics = dict(cluster.metadata.image.broker_configs), list(cluster.topics.values())
    checked = checked_changes(changes, broker_id, cluster.given_config, stored, topics)
    if validate_only:
        return
    cluster.ask_controller(AlterBrokerConfig(resource(broker_id), checked))
    apply_stored_config(cluster, wait=True)
    cluster.housekeeping.wake()  # it may be sleeping for longer than the new intervals
    cluster.move_high_watermarks()


def remember_options(cluster: BrokerCluster, options: Mapping[str, str]) -> None:
    """Store and apply the remembered options that an opening has passed. Call it from one thread at a time."""
    image = cluster.metadata.image
    before = image.broker_configs.get(OPEN_OPTIONS, {})
    passed = cluster.unstored_options = {**cluster.unstored_options, **options}
    try:
        if not passed.items() <= before.items():
            record = ConfigChanged(OPEN_OPTIONS, {**before, **passed})
            cluster.metadata.call(AppendMetadata([record], image.controller_epoch), INTERNAL_WAIT_MS)
        cluster.unstored_options = {}
    except (DiskFullError, StoreFullError) as error:  # it must open, so that records can be deleted
        names = ", ".join(passed)
        Logger().log(
            WARNING, "cannot store %s, so later programs and commands must pass it: %s", names, error
        )
    for name, value in options.items():
        if (altered := image.broker_configs.get(CLUSTER_DEFAULT, {}).get(name, value)) != value:
            message = (
                "option %r: the value %s that was passed to open is ignored, because alter_config has set %s. "
                "Pass that value, or remove it with cluster.alter_config({%r: None})"
            )
            Logger().log(WARNING, message, name, value, altered, name)
    if cluster.config != cluster.config_of(None):
        apply_stored_config(cluster)


def check_second_opening(
    location: str,
    remembered: Mapping[str, str],
    given: ClusterConfig,
    stored: Mapping[str, Mapping[str, str]],
) -> None:
    """Raise ConfigError if a process that has the directory open passes another value for a remembered option."""
    values = {**given.remembered(remembered), **stored.get(OPEN_OPTIONS, {})}
    for name, value in remembered.items():
        if value != values[name]:
            raise ConfigError(
                f"{location} is already open in this process with a different value for {name}: "
                f"{values[name]}, not {value}; open it with the same options, or close it first",
                option=name.replace(".", "_"),
                value=value,
                allowed=values[name],
            )


def apply_stored_config(cluster: BrokerCluster, wait: bool = False) -> None:
    """Apply the stored options to the cluster and its brokers. Called outside turns. Idempotent.

    Args:
        wait: Block until the brokers have applied them. A paused broker applies them when it resumes.
    """
    stored = None
    # Repeat if the options changed in the meantime, since the brokers may have been sent the older ones.
    while stored != (stored := dict(cluster.metadata.image.broker_configs)):
        cluster.config = cluster.config_of(None)
        cluster.metadata.configure(cluster.config)
        for broker in cluster.brokers:
            try:
                pending = broker.post(ApplyConfig(cluster.config_of(broker.id)))
                if wait:
                    wait_until_processed(broker, [pending])
            except StreamlogError:
                continue  # it has just stopped, and will read them when it restarts
