"""Translate streamlog options to librdkafka options, and pass connection options through unchanged.

    connect("kafka://...", security_protocol="SASL_SSL")   a CONNECTION option for every client
    cluster.producer(socket_timeout_ms=9_000)              a CONNECTION option for this client
    cluster.producer(linger_ms=5)                          translated to librdkafka's equivalent
    create_topic(config={"segment.bytes": ...})            any Kafka topic option, even one streamlog ignores

1. An option that works on an embedded cluster has the same meaning here, whatever librdkafka calls it.
2. librdkafka validates its own options. A value that it rejects raises ConfigError.
3. Options of `streamlog.open` are accepted, so that the same program runs on an embedded cluster and on Kafka.
   Some become the defaults of new topics (`topic_defaults`), and the others are ignored.

Source: librdkafka 2.16, CONFIGURATION.md.
"""

from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final, Self

from streamlog.backends.kafka.refused_options import CONNECTION_PREFIXES, INSTEAD
from streamlog.config import ClusterConfig, ConsumerConfig, ProducerConfig
from streamlog.config.option_rules import INT32_MAX, Rule
from streamlog.errors import ConfigError, UnsupportedOperationError
from streamlog.errors.wording import closest

CONNECTION: Final = frozenset(
    """
    allow.auto.create.topics api.version.fallback.ms api.version.request api.version.request.timeout.ms
    batch.num.messages broker.address.family broker.address.ttl broker.version.fallback client.dns.lookup
    client.id connections.max.idle.ms coordinator.query.interval.ms debug enable.metrics.push
    enable.random.seed enable.sasl.oauthbearer.unsecure.jwt enable.sparse.connections
    enable.ssl.certificate.verification error_cb fetch.error.backoff.ms fetch.queue.backoff.ms group.protocol
    https.ca.location https.ca.pem internal.termination.signal log.connection.close log.thread.name log_level
    logger message.copy.max.bytes metadata.max.age.ms metadata.recovery.rebootstrap.trigger.ms
    metadata.recovery.strategy oauth_cb plugin.library.paths queue.buffering.backpressure.threshold
    queue.buffering.max.messages queued.max.messages.kbytes queued.min.messages queuing.strategy
    receive.message.max.bytes reconnect.backoff.jitter.ms reconnect.backoff.max.ms reconnect.backoff.ms
    sasl.kerberos.keytab sasl.kerberos.kinit.cmd sasl.kerberos.min.time.before.relogin sasl.kerberos.principal
    sasl.kerberos.service.name sasl.mechanism sasl.mechanisms sasl.oauthbearer.assertion.algorithm
    sasl.oauthbearer.assertion.claim.aud sasl.oauthbearer.assertion.claim.exp.seconds
    sasl.oauthbearer.assertion.claim.iss sasl.oauthbearer.assertion.claim.jti.include
    sasl.oauthbearer.assertion.claim.nbf.seconds sasl.oauthbearer.assertion.claim.sub
    sasl.oauthbearer.assertion.file sasl.oauthbearer.assertion.jwt.template.file
    sasl.oauthbearer.assertion.private.key.file sasl.oauthbearer.assertion.private.key.passphrase
    sasl.oauthbearer.assertion.private.key.pem sasl.oauthbearer.client.credentials.client.id
    sasl.oauthbearer.client.credentials.client.secret sasl.oauthbearer.client.id
    sasl.oauthbearer.client.secret sasl.oauthbearer.config sasl.oauthbearer.extensions
    sasl.oauthbearer.grant.type sasl.oauthbearer.metadata.authentication.type sasl.oauthbearer.method
    sasl.oauthbearer.scope sasl.oauthbearer.sub.claim.name sasl.oauthbearer.token.endpoint.url sasl.password
    sasl.username security.protocol socket.blocking.max.ms socket.connection.setup.timeout.ms
    socket.keepalive.enable socket.max.fails socket.nagle.disable socket.receive.buffer.bytes
    socket.send.buffer.bytes socket.timeout.ms ssl.ca.certificate.stores ssl.ca.location ssl.ca.pem
    ssl.certificate.location ssl.certificate.pem ssl.cipher.suites ssl.crl.location ssl.curves.list
    ssl.endpoint.identification.algorithm ssl.engine.id ssl.engine.location ssl.key.location ssl.key.password
    ssl.key.pem ssl.keystore.location ssl.keystore.password ssl.providers ssl.sigalgs.list
    statistics.interval.ms stats_cb throttle_cb topic.blacklist topic.metadata.propagation.max.ms
    topic.metadata.refresh.fast.cnt topic.metadata.refresh.fast.interval.ms topic.metadata.refresh.interval.ms
    topic.metadata.refresh.sparse
    """.split()  # noqa: SIM905
)
"""The librdkafka options that are passed through unchanged: all that concern neither records nor groups."""

_BY_NAME: Final = {name.replace(".", "_"): name for name in CONNECTION}
_SEPARATORS: Final = {
    "plugin.library.paths": ";",
    "sasl.oauthbearer.scope": " ",
    "ssl.cipher.suites": ":",
    "ssl.curves.list": ":",
    "ssl.sigalgs.list": ":",
}
"""The separators of list-valued options. All other lists are separated by commas."""
_OPEN_ARGUMENTS: Final = ("brokers", "sync", "mode")
NO_GROUP: Final = "streamlog-without-group"
"""A placeholder for librdkafka's mandatory `group.id`.

librdkafka looks up the coordinator of this group but never needs it, so an authorization error is ignored.
"""
LEVEL_MAX: Final = 12
SOCKET_TIMEOUT_MS_MIN: Final = 10
SOCKET_TIMEOUT_MS_MAX: Final = 300_000
SESSION_TIMEOUT_MS_MIN: Final = 6_000  # a broker's group.min.session.timeout.ms
STOP_AT_END_WAIT_MS: Final = 10
"""With `stop_at_end`, the broker need not wait for more records at the end of each partition."""
_MAXIMA: Final = {
    "batch.size": INT32_MAX,
    "fetch.max.bytes": INT32_MAX - 512,
    "fetch.min.bytes": 100_000_000,
    "fetch.wait.max.ms": 300_000,
    "heartbeat.interval.ms": 1_200_000,  # a third of the longest session
    "linger.ms": 900_000,
    "max.in.flight": 1_000_000,
    "max.partition.fetch.bytes": 1_000_000_000,
    "max.poll.interval.ms": 86_400_000,
    "message.max.bytes": 1_000_000_000,
    "message.send.max.retries": INT32_MAX,
    "message.timeout.ms": INT32_MAX,
    "queue.buffering.max.kbytes": INT32_MAX,
    "request.timeout.ms": 900_000,
    "retry.backoff.max.ms": 300_000,
    "retry.backoff.ms": 300_000,
    "session.timeout.ms": 3_600_000,
    "transaction.timeout.ms": INT32_MAX,
}
"""The highest values of the translated options. librdkafka rejects a higher one, or keeps only its low 32 bits."""
_ASSIGNORS: Final = ("range", "roundrobin", "cooperative-sticky")


def connection_options(
    options: Mapping[str, object], config: Mapping[str, object] | None
) -> tuple[dict[str, object], dict[str, object]]:
    """Split the options of `connect` into librdkafka's, by its names, and the cluster's. May raise ConfigError."""
    if config is not None and not isinstance(config, Mapping):
        raise ClusterConfig.not_a_mapping_error(config)
    found: dict[str, object] = {}
    of_cluster: dict[str, object] = {}
    for key, value in {**(config or {}), **options}.items():
        name = _BY_NAME.get(str(key).replace(".", "_"))
        if name is not None:
            found[name] = _value(name, value)
        elif key == "runtime":
            if value is not None:
                raise UnsupportedOperationError(
                    "runtime= is not supported on a Kafka cluster, which runs in real time; "
                    "use streamlog.open(path, runtime=...) for simulation"
                )
        elif _is_cluster_option(key):
            of_cluster[key] = value
        elif key not in _OPEN_ARGUMENTS:
            raise _unknown(key, value)
    if has_consumer_protocol(found):
        raise ConfigError(
            "group.protocol='consumer' cannot apply to a whole connection, because streams and connectors use "
            "the classic protocol; pass it to consumer() or consumer_group()",
            option="group.protocol",
            value=found["group.protocol"],
            allowed="'classic'",
        )
    return found, of_cluster


def has_consumer_protocol(options: Mapping[str, object]) -> bool:
    """Return whether librdkafka options select the consumer group protocol (KIP-848)."""
    return str(options.get("group.protocol")).lower() == "consumer"


def _is_cluster_option(key: str) -> bool:
    try:
        return bool(ClusterConfig.dotted_names([key]))
    except ConfigError:
        return False


def _unknown(key: object, value: object) -> ConfigError:
    name = str(key).replace(".", "_").lower()
    suggestion = INSTEAD.get(name)
    hint = suggestion
    if suggestion is None:
        spellings = {known: dotted if "." in str(key) else known for known, dotted in _BY_NAME.items()}
        near = closest(name, spellings)
        suggestion = spellings[near] if near else None
        hint = f"did you mean {suggestion!r}?" if suggestion else "see docs/kafka.md for valid options"
    return ConfigError(
        f"unknown option {key!r} for a Kafka connection; {hint}",  # omits the value: it may be a password
        option=str(key),
        value=value,
        allowed="librdkafka's options of a connection",
        suggestion=suggestion,
    )


def _value(name: str, value: object) -> object:
    """Convert a value for librdkafka, which takes lists as strings. May raise ConfigError."""
    if name == "group.protocol" and str(value).lower() not in ("classic", "consumer"):
        raise ConfigError(
            f"invalid group.protocol={value!r}: expected 'classic' or 'consumer'",
            option=name,
            value=value,
            allowed="'classic' or 'consumer'",
        )
    if isinstance(value, (list, tuple)):
        return _SEPARATORS.get(name, ",").join(map(str, value))
    return value


class _RedactedOptions(dict[str, object]):
    """Options whose repr hides the values, because they may be passwords."""

    def __repr__(self) -> str:
        return f"<{', '.join(self)}>"


class _PassThrough(Rule, frozen=True):
    """The rule for options that are passed through to librdkafka."""

    @property
    def allowed(self) -> str:
        return "librdkafka's options of a connection"

    def parse(self, value: object) -> object:
        return value


def _parse(
    parse: Callable[[Mapping[str, object], Mapping[str, object] | None], dict[str, object]],
    options: Mapping[str, object],
    config: Mapping[str, object] | None,
) -> dict[str, object]:
    """Parse producer or consumer options, and collect connection options under the key "librdkafka"."""
    passed = _RedactedOptions()

    def remove_connection_options(given: Mapping[str, object]) -> dict[str, object]:
        rest = {}
        for key, value in given.items():
            plain = str(key).replace(".", "_")
            name = _BY_NAME.get(plain)
            if name is not None:
                passed[name] = _value(name, value)
            elif plain in INSTEAD or plain.startswith(CONNECTION_PREFIXES):
                raise _unknown(key, value)
            else:
                rest[key] = value
        return rest

    values = parse(
        remove_connection_options(options),
        remove_connection_options(config) if isinstance(config, Mapping) else config,
    )
    return {**values, "librdkafka": passed} if passed else values


class KafkaProducerConfig(ProducerConfig, frozen=True, kw_only=True):
    """The configuration of a producer for a Kafka cluster."""

    librdkafka: Annotated[
        Mapping[str, Any], _PassThrough(), "librdkafka options for this producer's connection."
    ] = {}

    @classmethod
    def _parse(cls, options: Mapping[str, object], config: Mapping[str, object] | None) -> dict[str, object]:
        return _parse(super()._parse, options, config)

    def _checked(self, given: frozenset[str]) -> Self:
        if self.compression_level is not None and not -1 <= self.compression_level <= LEVEL_MAX:
            raise self.conflict(
                "compression_level", f"-1 to {LEVEL_MAX}", "librdkafka supports no other levels"
            )
        return super()._checked(given)


class KafkaConsumerConfig(ConsumerConfig, frozen=True, kw_only=True):
    """The configuration of a consumer for a Kafka cluster."""

    librdkafka: Annotated[
        Mapping[str, Any], _PassThrough(), "librdkafka options for this consumer's connection."
    ] = {}

    @classmethod
    def _parse(cls, options: Mapping[str, object], config: Mapping[str, object] | None) -> dict[str, object]:
        return _parse(super()._parse, options, config)

    @classmethod
    def _build(cls, values: Mapping[str, Any], defaults: Self | None = None) -> Self:
        if defaults is not None and "librdkafka" in values:  # a member keeps its group's other options
            values = {
                **values,
                "librdkafka": _RedactedOptions({**defaults.librdkafka, **values["librdkafka"]}),
            }
        return super()._build(values, defaults)

    def _checked(self, given: frozenset[str]) -> Self:
        if not any(name in _ASSIGNORS for name in self.partition_assignment_strategy):
            raise self.conflict(
                "partition_assignment_strategy",
                ", ".join(_ASSIGNORS),
                "librdkafka supports no other assignors",
            )
        if has_consumer_protocol(self.librdkafka):
            for option in ("session_timeout_ms", "heartbeat_interval_ms"):
                default = getattr(ConsumerConfig(), option)
                if getattr(self, option) != default:
                    raise self.conflict(
                        option, str(default), "with group_protocol='consumer', the broker sets it"
                    )
        return super()._checked(given)


def socket_timeout_ms(request_timeout_ms: int) -> int:
    """Return how long librdkafka waits for a response before it drops the connection and reconnects."""
    return min(max(SOCKET_TIMEOUT_MS_MIN, request_timeout_ms), SOCKET_TIMEOUT_MS_MAX)


def _limited(options: dict[str, Any]) -> dict[str, object]:
    """Lower the values that exceed librdkafka's maxima, since an embedded cluster accepts them."""
    return {name: min(value, _MAXIMA[name]) if name in _MAXIMA else value for name, value in options.items()}


def producer_options(config: KafkaProducerConfig) -> dict[str, object]:
    """Return the librdkafka options for a producer."""
    request_timeout_ms = config.request_timeout_ms
    delivery_timeout_ms = config.delivery_timeout_ms
    optional: dict[str, object] = {}
    if config.transactional_id is not None:
        optional = {
            "transactional.id": config.transactional_id,
            "transaction.timeout.ms": config.transaction_timeout_ms,
        }
        delivery_timeout_ms = min(delivery_timeout_ms, config.transaction_timeout_ms)
        request_timeout_ms = min(request_timeout_ms, config.transaction_timeout_ms)
    if config.compression_level is not None:
        optional["compression.level"] = config.compression_level
    options = {
        "acks": config.acks,
        "linger.ms": config.linger_ms if config.linger_ms < delivery_timeout_ms else delivery_timeout_ms // 2,
        "batch.size": max(1, config.batch_size),
        "compression.type": config.compression,
        "enable.idempotence": config.enable_idempotence,
        "max.in.flight": config.max_in_flight_requests_per_connection,
        # librdkafka counts the record overhead toward this limit.
        "message.max.bytes": max(1_000, config.max_request_size + 1_000),
        "message.timeout.ms": max(1, delivery_timeout_ms),
        "message.send.max.retries": config.retries,
        "queue.buffering.max.kbytes": max(1, config.buffer_memory // 1024),
        "queue.buffering.max.messages": 0,  # only the size in bytes is limited
        "request.timeout.ms": max(1, request_timeout_ms),
        "retry.backoff.ms": max(1, config.retry_backoff_ms),
        "retry.backoff.max.ms": max(1, config.retry_backoff_ms, config.retry_backoff_max_ms),
        "socket.timeout.ms": socket_timeout_ms(request_timeout_ms),
        **optional,
    }
    return _limited(options)


def consumer_options(config: KafkaConsumerConfig) -> dict[str, object]:
    """Return the librdkafka options for a consumer.

    librdkafka only fetches and maintains the membership. streamlog manages positions, offset resets and
    commits, as it does on an embedded cluster.
    """
    poll_ms = max(config.max_poll_interval_ms, SESSION_TIMEOUT_MS_MIN)
    fetch_max_bytes = max(1_000, config.fetch_max_bytes)
    wait_ms = config.fetch_max_wait_ms
    optional = {"client.rack": config.client_rack, "group.instance.id": config.group_instance_id}
    options = {
        "auto.offset.reset": "error",
        "check.crcs": config.check_crcs,
        "enable.auto.commit": False,
        "enable.auto.offset.store": False,
        "enable.partition.eof": True,
        "fetch.max.bytes": fetch_max_bytes,
        "fetch.min.bytes": max(1, config.fetch_min_bytes),
        "fetch.queue.backoff.ms": 10,
        "fetch.wait.max.ms": min(wait_ms, STOP_AT_END_WAIT_MS) if config.stop_at_end else wait_ms,
        "group.id": config.group_id or NO_GROUP,
        "isolation.level": config.isolation_level,
        "max.partition.fetch.bytes": max(1, config.max_partition_fetch_bytes),
        "max.poll.interval.ms": poll_ms,
        "message.max.bytes": min(1_000_000, fetch_max_bytes),
        "retry.backoff.ms": max(1, config.retry_backoff_ms),
        "retry.backoff.max.ms": max(1, config.retry_backoff_ms, config.retry_backoff_max_ms),
        "socket.timeout.ms": socket_timeout_ms(config.request_timeout_ms),
        **_group_options(config, poll_ms),
        **{name: value for name, value in optional.items() if value is not None},
    }
    return _limited(options)


def _group_options(config: KafkaConsumerConfig, poll_ms: int) -> dict[str, object]:
    """Return the options that depend on the group protocol."""
    strategies = [name for name in config.partition_assignment_strategy if name in _ASSIGNORS]
    if has_consumer_protocol(config.librdkafka):
        return {"group.remote.assignor": "range" if strategies[0] == "range" else "uniform"}
    if any(name != "cooperative-sticky" for name in strategies):
        # Kafka's default lists eager and cooperative assignors, and groups then use the eager one. librdkafka
        # rejects a mix of the two.
        strategies = [name for name in strategies if name != "cooperative-sticky"]
    session_ms = min(config.session_timeout_ms, poll_ms)
    return {
        "heartbeat.interval.ms": max(1, min(config.heartbeat_interval_ms, session_ms // 3)),
        "partition.assignment.strategy": ",".join(strategies),
        "session.timeout.ms": session_ms,
    }


def is_cooperative(config: KafkaConsumerConfig) -> bool:
    """Return whether members keep their partitions during a rebalance."""
    strategies = set(config.partition_assignment_strategy) & set(_ASSIGNORS)
    return has_consumer_protocol(config.librdkafka) or strategies == {"cooperative-sticky"}
