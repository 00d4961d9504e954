"""The connection to a Kafka cluster, which the client classes use instead of `BrokerCluster`.

    Cluster, Topic, Partition, ConsumerGroup, OffsetLookup
        --> Connection --Admin (librdkafka clients)--> brokers
              |-- reader: partition offsets, and reads without a consumer
              +-- coordinator: groups and their offsets

Nothing is cached, so each lookup is a request that takes a few milliseconds. Code that inspects many
partitions should run inside `together()`, which queries each topic and group only once.

Invariants:
 1. No call hangs. A request fails within `request_timeout_ms`, and the error includes the last broker error.
 2. Exceptions from librdkafka are translated to streamlog errors (see `failures`).
 3. A call that changes a topic returns after the change has reached the brokers (see `propagation`).

Sources: KIP-4, KIP-396, KIP-460 and Kafka's `Admin`; confluent-kafka's AdminClient.
Not implemented: reassignments (librdkafka has no such request), ACLs, quotas.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import TimeoutError as LateError
from contextlib import contextmanager
from functools import wraps
from typing import Any, Concatenate, Final, NoReturn
lazy from concurrent.futures import Future

import msgspec
from confluent_kafka import KafkaError, KafkaException, TopicCollection
from confluent_kafka import TopicPartition as KafkaTopicPartition
from confluent_kafka import admin as administration

from streamlog.backends.kafka.admin import Admin, only
from streamlog.backends.kafka.failures import kafka_error_of, translated
from streamlog.backends.kafka.groups import Coordinator
from streamlog.backends.kafka.options import socket_timeout_ms
from streamlog.backends.kafka.own_commits import OwnCommits
from streamlog.backends.kafka.partitions import KafkaPartitionLog, PartitionReader
from streamlog.backends.kafka.propagation import wait_for_options, wait_for_partitions, wait_until
from streamlog.backends.kafka.topic import image_of, overrides_in, without_index
from streamlog.backends.kafka.topic_defaults import PARTITIONS
from streamlog.config import ClusterConfig, TopicConfig
from streamlog.core.cluster.cluster_image import PartitionImage, TopicImage
from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import (
    AuthenticationError,
    BrokerNotAvailableError,
    ClosedError,
    ConfigError,
    InvalidPartitionsError,
    NetworkError,
    StoreForkedError,
    StreamlogError,
    StreamlogTimeoutError,
    TopicAuthorizationError,
    UnknownTopicOrPartitionError,
)
from streamlog.metrics import MetricsRegistry
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.runtime import (
    DEBUG,
    ERROR,
    WARNING,
    Logger,
    Runtime,
    ThreadedRuntime,
    may_be_interrupt,
    resolver,
)

_admin: Any = vars(administration)  # its type stubs are incomplete
SCHEME: Final = "kafka://"
LOGGER: Final = "streamlog.kafka"
"""The logger that librdkafka writes to. The options `log_level` and `debug` control the verbosity."""
CLOSE_MS: Final = 5_000
HIGH_WATERMARK: Final = -1
SETTLE_MS_MAX: Final = 10_000
"""The longest wait for the brokers to report a change. They never will if another client has undone it."""
GROUP_SOURCE: Final = 8
OVERRIDE_SOURCES: Final = (1, 2, GROUP_SOURCE)
"""The ConfigSource values of options that were set on the topic, broker or group itself."""
CONNECT_MS_MIN: Final = 250
RECOVERY: Final = {"metadata.recovery.strategy": "none"}
"""Options for transactional producers only.

librdkafka's default strategy, "rebootstrap", drops all brokers when none is reachable, but keeps sending
group requests to the dropped ones. After a cluster restart, a transaction that commits offsets would hang
forever. All other clients need "rebootstrap": a broker that was unresponsive briefly reports an empty broker
list, and with "none" the client never recovers from that.
"""
RECONNECT_MS_MAX: Final = 1_000
"""Kafka's default for `reconnect.backoff.max.ms`.

librdkafka's default is ten times as long, which stalls consumers for that long after a broker restart.
"""
_UNREACHABLE: Final = (KafkaError._TIMED_OUT, KafkaError._TRANSPORT, KafkaError._ALL_BROKERS_DOWN)


def _changes_topics[**P](
    method: Callable[Concatenate[Connection, P], None],
) -> Callable[Concatenate[Connection, P], None]:
    """Increment `Connection.version` when the call ends, so that producers refresh their metadata."""

    @wraps(method)
    def change(connection: Connection, /, *arguments: P.args, **options: P.kwargs) -> None:
        try:
            method(connection, *arguments, **options)
        finally:
            connection.version += 1

    return change


class Lookups:
    """Lookup results that are cached for the duration of one `together` block."""

    def __init__(self) -> None:
        self.topics: dict[str, TopicImage] = {}
        self.views: dict[TopicPartition, ReplicaState | StreamlogError] = {}
        self.committed: dict[str, dict[TopicPartition, OffsetAndMetadata]] = {}


class Address(msgspec.Struct, frozen=True):
    """The address of the cluster. It replaces the directory object of an embedded cluster."""

    location: str
    in_memory: bool = False


class Connection:
    """A connection to one Kafka cluster."""

    kind: Final = "kafka"
    is_owner = False
    is_replicated = False  # librdkafka waits for failovers, so the client classes do not have to

    def __init__(
        self,
        servers: str,
        options: Mapping[str, object],
        request_timeout_ms: int,
        topic_defaults: Mapping[str, str],
        cluster_id: str = "",
    ) -> None:
        """Create the connection without contacting a broker."""
        self.cluster_id = cluster_id
        self.servers = servers
        self._topic_defaults = topic_defaults
        self.directory = Address(SCHEME + servers)
        self.request_ms = request_timeout_ms
        self.request_seconds = request_timeout_ms / 1000
        self.runtime: Runtime = ThreadedRuntime()
        self.metrics = MetricsRegistry(self.runtime.clock)
        retention_ms = topic_defaults.get("retention.ms")
        self.config = ClusterConfig(log_retention_ms=None if retention_ms is None else int(retention_ms))
        self.closed = False
        self.last_error: KafkaError | None = None
        self._options = dict(options)
        self._process = os.getpid()
        self.own_name = f"{self.runtime.random.getrandbits(48):012x}"
        """A random ID that distinguishes this connection's names from those of other processes."""
        self._lookups: dict[int, Lookups] = {}
        self.version = 0
        """The number of topic changes made through this connection. It invalidates cached metadata."""
        self.admin = Admin(self)
        self.changes = Admin(self)
        """Used only for `Admin.change`, so that a concurrent lookup cannot point it at a dead controller."""
        self.coordinator = Coordinator(self)
        self.reader = PartitionReader(self)
        self.own_commits = OwnCommits(self.runtime.clock)

    def __repr__(self) -> str:
        return f"Connection({self.servers!r})"

    def for_child(self) -> Connection:
        """Return a connection with the same options that shares no client, thread or lock with this one."""
        return Connection(self.servers, self._options, self.request_ms, self._topic_defaults, self.cluster_id)

    def connect(self, timeout_ms: int) -> None:
        """Wait for the first response from a broker, which has the cluster's ID.

        Raises:
            BrokerNotAvailableError: No broker responded in time.
            AuthenticationError: Authentication failed.
            ConfigError: librdkafka rejected an option.
        """
        context = f"could not connect to the Kafka cluster at {self.servers}"

        def check_authentication(client: Any) -> None:
            client.poll(0)  # sets `last_error`
            del client  # the error's traceback must not keep it alive
            error = self.translated(KafkaError(KafkaError._TIMED_OUT), context)
            if isinstance(error, AuthenticationError):
                raise error

        try:
            futures = self.admin.ask_all(
                lambda client: {None: client.describe_cluster()},
                context,
                timeout_ms=max(timeout_ms, CONNECT_MS_MIN),
                watch=check_authentication,
            )
            self.cluster_id = str(self.result(only(futures), context).cluster_id)
        except (StreamlogTimeoutError, NetworkError) as error:
            reason = "" if self.last_error is None else f" ({self.last_error.str()})"
            raise BrokerNotAvailableError(
                f"no broker at {self.servers} responded within {timeout_ms} ms{reason}; check the host and port, "
                "and that security.protocol matches the broker's listener",
                servers=self.servers,
                timeout_ms=timeout_ms,
            ) from error

    def create_client[T](
        self,
        kind: Callable[[dict[str, Any]], T],
        options: Mapping[str, object],
        overrides: Mapping[str, object] | None = None,
        on_error: Callable[[KafkaError], None] | None = None,
    ) -> T:
        """Create a librdkafka client. Raise ConfigError if librdkafka rejects an option.

        Args:
            options: The base options for this kind of client. The connection's options override them.
            overrides: Options that the user set for this client. They override all others.
            on_error: Called for errors that belong to no request, such as an unreachable broker or a fatal
                error.
        """
        if resolver.is_locked_by_fork():  # the client could neither connect nor be destroyed
            raise StoreForkedError(
                f"this process cannot connect to {self.servers}, because it was forked while another thread "
                "held a lock of getaddrinfo; restart it, and to prevent this, connect only after the fork"
            )
        configured = {**options, **self._options, **(overrides or {})}
        recovery = RECOVERY if "transactional.id" in configured else {}
        merged: dict[str, Any] = {
            "allow.auto.create.topics": False,  # otherwise producers would recreate deleted topics
            "log_level": 0,
            "logger": _ClientLogger(LOGGER),
            "socket.timeout.ms": socket_timeout_ms(self.request_ms),
            **recovery,
            **configured,
        }
        if "reconnect.backoff.ms" not in configured:  # it must not exceed the maximum
            merged.setdefault("reconnect.backoff.max.ms", RECONNECT_MS_MAX)
        listeners = [listener for listener in (on_error, merged.get("error_cb")) if listener is not None]

        def record_error(error: KafkaError) -> None:
            # librdkafka follows the error of the last broker with this summary, which names no cause.
            if self.last_error is None or error.code() != KafkaError._ALL_BROKERS_DOWN:
                self.last_error = error
            for listener in listeners:
                listener(error)

        if "oauth_cb" in merged:
            merged["oauth_cb"] = _logged(merged["oauth_cb"])
        try:
            return kind({**merged, "bootstrap.servers": self.servers, "error_cb": record_error})
        except (KafkaException, TypeError, ValueError) as error:
            if isinstance(error, KafkaException) and kafka_error_of(error).code() != KafkaError._INVALID_ARG:
                raise self.translated(error, "the librdkafka client could not be created") from error
            reason = kafka_error_of(error).str() if isinstance(error, KafkaException) else str(error)
            name = next((name for name in merged if f'"{name}"' in reason or f"`{name}`" in reason), None)
            raise ConfigError(
                f"librdkafka rejected an option: {reason}",
                option=name,
                value=None if name is None or "password" in name else merged[name],
                allowed="see librdkafka's CONFIGURATION.md",
            ) from error

    def user_option(self, name: str, overrides: Mapping[str, object]) -> object:
        """Return the user's value for a librdkafka option, from `overrides` or else from the connection."""
        return overrides.get(name, self._options.get(name))

    def close_client(self, client: Any) -> None:
        """Close a librdkafka client. If a broker is unresponsive, finish closing in the background."""
        try:
            task = self.runtime.spawn("streamlog-close", lambda: _close(client))
        except RuntimeError:  # no thread can be started while the interpreter shuts down
            _close(client)
            return
        if not task.join(CLOSE_MS):
            Logger(LOGGER).log(
                WARNING,
                "%s: a broker is not responding; the client will finish closing in the background",
                self,
            )

    # -- requests --------------------------------------------------------------------------------------------

    def translated(self, error: KafkaException | KafkaError, context: str, **facts: Any) -> StreamlogError:
        """Translate an error. librdkafka reports connection failures as timeouts, so add their cause."""
        cause = kafka_error_of(error)
        if cause.code() in _UNREACHABLE and self.last_error is not None:
            if self.last_error.code() in (KafkaError._AUTHENTICATION, KafkaError._SSL):
                cause = self.last_error
            elif self.last_error.str() not in context:
                context = f"{context} ({self.last_error.str()})"
        return translated(cause, context, **facts)

    def result(self, future: Future[Any], context: str, **facts: Any) -> Any:
        """Return the result of a request that was sent, or raise its error as a `StreamlogError`."""
        try:
            return future.result(self.request_seconds + 1)
        except KafkaException as error:
            raise self.translated(error, context, **facts) from error
        except LateError as error:
            raise self.translated(KafkaError(KafkaError._TIMED_OUT), context, **facts) from error

    def check_usable(self) -> None:
        """Raise ClosedError if the connection is closed, or StoreForkedError in a forked child."""
        if self.is_foreign:
            raise StoreForkedError(
                f"this client of {self.servers} belongs to a parent process; create a new one after the fork"
            )
        if self.closed:
            self.raise_closed()

    @property
    def is_foreign(self) -> bool:
        return os.getpid() != self._process

    def raise_closed(self) -> NoReturn:
        raise ClosedError(
            f"the connection to {self.servers} is closed; open it again with streamlog.connect(...)"
        )

    def close(self) -> None:
        self.closed = True
        self.reader.close()
        for client in (self.admin, self.changes, self.coordinator):
            self.close_client(client)

    def describe_cluster(self) -> Any:
        """Return the brokers and the controller, as confluent-kafka's `DescribeClusterResult`."""
        return self.admin.ask(
            lambda client: client.describe_cluster(request_timeout=self.request_seconds),
            "the brokers could not be listed",
        )

    # -- topics ----------------------------------------------------------------------------------------------

    def check_may_write(self, what: str) -> None:
        """Do nothing, because the brokers authorize writes themselves."""

    @contextmanager
    def together(self) -> Iterator[Lookups]:
        """Cache lookups within the block, so that each topic and group is queried only once."""
        caller = self.runtime.caller()
        if caller in self._lookups:
            yield self._lookups[caller]
            return
        found = self._lookups[caller] = Lookups()
        try:
            yield found
        finally:
            del self._lookups[caller]

    def lookups(self) -> Lookups:
        """Return this thread's lookup cache inside `together`, or an empty one outside it."""
        return self._lookups.get(self.runtime.caller()) or Lookups()

    @property
    def topics(self) -> dict[str, TopicImage]:
        """All topics, including internal ones."""
        found = self.admin.ask(
            lambda client: self.admin.in_thread(lambda: client.list_topics(timeout=self.request_seconds)),
            "the topics could not be listed",
        )
        return {
            name: TopicImage(
                name,
                "",
                {},
                tuple(
                    PartitionImage(
                        0, tuple(partition.replicas), tuple(partition.isrs), partition.leader, -1, -1
                    )
                    for _, partition in sorted(topic.partitions.items())
                ),
            )
            for name, topic in found.topics.items()
        }

    def describe_topics(
        self, names: Iterable[str], context: str, *, with_operations: bool = False, **facts: Any
    ) -> Mapping[str, Future[Any]]:
        """Return a completed future per topic. Unlike other metadata requests, this creates no topics."""
        wanted = TopicCollection([str(name) for name in names])
        return self.admin.ask_all(
            lambda client: client.describe_topics(
                wanted, request_timeout=self.request_seconds, include_authorized_operations=with_operations
            ),
            context,
            **facts,
        )

    def describe_topic(self, name: str) -> TopicImage:
        """Request a topic's metadata, bypassing the cache. May raise UnknownTopicOrPartitionError."""
        context = f"topic {name!r} could not be looked up"
        try:
            found = self.result(only(self.describe_topics([name], context, topic=name)), context, topic=name)
        except UnknownTopicOrPartitionError as error:
            raise UnknownTopicOrPartitionError(f"topic {name!r} does not exist", topic=name) from error
        return image_of(found, {})

    def topic(self, name: str) -> TopicImage:
        """Return a topic's metadata. Raise UnknownTopicOrPartitionError if it does not exist."""
        lookups = self.lookups().topics
        if name not in lookups:
            lookups[name] = self.describe_topic(name)
        return lookups[name]

    topic_for_client = topic

    def create_topic(
        self, name: str, partitions: int, replication_factor: int, config: Mapping[str, str]
    ) -> None:
        """Create a topic and wait until it is usable. A count of -1 selects the default."""
        self.check_usable()
        if not isinstance(partitions, int) or isinstance(partitions, bool) or partitions < -1:
            raise InvalidPartitionsError(
                f"invalid partitions={partitions!r} for topic {name!r}: expected an integer >= 1",
                topic=name,
                value=partitions,
            )
        # As in a directory, the topic keeps its records unless the user has set a retention.
        options = {"retention.ms": "-1", **self._topic_defaults, **without_index(config)}
        default_partitions = int(options.pop(PARTITIONS, -1))
        new_topic = _admin["NewTopic"](
            name,
            default_partitions if partitions == -1 else partitions,
            max(replication_factor, -1),
            config=options,
        )
        self.changes.change(
            name,
            lambda client: client.create_topics([new_topic], request_timeout=self.request_seconds)[name],
            f"topic {name!r} could not be created",
            topic=name,
        )
        if not self.wait_for_topic(name, self.request_ms):
            raise self._timed_out(f"topic {name!r} was created, but did not reach every broker")
        if not wait_until(self, lambda: self._is_served(name), self.request_ms):
            raise self._timed_out(f"topic {name!r} was created, but not every partition had a leader")

    def validate_topic(
        self, name: str, partitions: int, replication_factor: int, config: Mapping[str, str | None]
    ) -> None:
        """Raise the error that `create_topic` would get from the brokers, without creating the topic."""
        wanted = [_admin["NewTopic"](name, partitions, replication_factor, config=without_index(config))]
        self.admin.ask(
            lambda client: client.create_topics(
                wanted, validate_only=True, request_timeout=self.request_seconds
            )[name],
            f"topic {name!r} cannot be created",
            topic=name,
        )

    def wait_for_topic(self, name: str, timeout_ms: int, exists: bool = True) -> bool:
        """Wait until every broker knows a topic, or no longer knows it. Return False on timeout."""
        try:
            return wait_for_options(self, name, lambda options: (options is not None) == exists, timeout_ms)
        except TopicAuthorizationError:  # creating or deleting a topic does not imply DescribeConfigs
            return wait_for_partitions(self, name, lambda count: (count > 0) == exists, timeout_ms)

    def _is_served(self, name: str) -> bool:
        """Return whether the leaders respond for all partitions of a topic.

        A broker reports new partitions shortly before it opens their logs.
        """
        with self.together():
            try:
                partitions = self.topic(name).partitions
            except UnknownTopicOrPartitionError:
                return False
            if min((partition.leader for partition in partitions), default=0) < 0:
                return False
            views = self.reader.views(TopicPartition(name, number) for number in range(len(partitions)))
        return not any(isinstance(view, StreamlogError) and view.retriable for view in views.values())

    def _timed_out(self, what: str) -> StreamlogTimeoutError:
        return StreamlogTimeoutError(f"{what} within {self.request_seconds:g} s")

    @_changes_topics
    def delete_topic(self, name: str) -> None:
        """Delete a topic and wait until its name is free."""
        self.check_usable()
        if not isinstance(name, str) or not name:
            raise UnknownTopicOrPartitionError(f"topic {name!r} does not exist", topic=name)
        self.changes.change(
            name,
            lambda client: client.delete_topics([name], request_timeout=self.request_seconds)[name],
            f"topic {name!r} could not be deleted",
            topic=name,
        )
        if not self.wait_for_topic(name, self.request_ms, exists=False):
            raise self._timed_out(f"topic {name!r} was deleted, but not every broker had removed it")

    @_changes_topics
    def create_partitions(self, name: str, total: int) -> None:
        """Add partitions to a topic and wait until they are usable."""
        self.check_usable()
        if isinstance(total, bool) or not isinstance(total, int) or total < 1:
            raise InvalidPartitionsError(
                f"invalid add_partitions({total!r}): expected an integer greater than the current partition count",
                topic=name,
            )
        new_partitions = _admin["NewPartitions"](name, total)
        self.changes.change(
            name,
            lambda client: client.create_partitions([new_partitions], request_timeout=self.request_seconds)[
                name
            ],
            f"topic {name!r} could not be expanded to {total} partitions",
            topic=name,
        )
        if not (
            wait_for_partitions(self, name, lambda count: count >= total, self.request_ms)
            and wait_until(self, lambda: self._is_served(name), self.request_ms)
        ):
            raise self._timed_out(f"topic {name!r} was not expanded to {total} partitions")

    def topic_config(self, name: str) -> TopicConfig:
        """Return the topic options that streamlog knows, for use by producers."""
        known: dict[str, object] = {}
        for option, entry in self.configs("TOPIC", name).items():
            try:
                if TopicConfig.dotted_names([option]):
                    known[option] = entry.value
            except ConfigError:
                continue  # an option of a newer Kafka version
        return TopicConfig.from_options({}, known)

    def topic_options(self, name: str) -> dict[str, str]:
        """Return a topic's effective options by their Kafka names, without sensitive ones."""
        found = self.configs("TOPIC", name)
        return {option: entry.value for option, entry in sorted(found.items()) if entry.value is not None}

    def topic_overrides(self, name: str) -> dict[str, str]:
        """Return only the options that were set on the topic itself."""
        return overrides_in(self.configs("TOPIC", name))

    @_changes_topics
    def alter_topic(self, name: str, changes: Mapping[str, str | None]) -> None:
        """Set topic options. A value of None resets an option to its default."""
        self.alter_configs("TOPIC", name, changes)

    def configs(self, kind: str, name: str) -> dict[str, Any]:
        """Return the options of a "TOPIC", "BROKER" or "GROUP" by name, as ConfigEntry objects."""
        self.check_usable()
        resource = administration.ConfigResource(getattr(administration.ConfigResource.Type, kind), name)
        found: dict[str, Any] = self.admin.ask(
            lambda client: only(client.describe_configs([resource], request_timeout=self.request_seconds)),
            f"the options of {kind.lower()} {name!r} could not be read",
        )
        return found

    @_changes_topics
    def alter_configs(
        self, kind: str, name: str, changes: Mapping[str, str | None], *, validate_only: bool = False
    ) -> None:
        """Set options of a topic, broker or group (KIP-339). A value of None resets an option."""
        self.check_usable()
        changes = without_index(changes) if kind == "TOPIC" else changes
        operations = administration.AlterConfigOpType
        entries = [
            administration.ConfigEntry(
                option,
                value,
                incremental_operation=operations.DELETE if value is None else operations.SET,
            )
            for option, value in changes.items()
        ]
        if not entries:
            return
        resource = administration.ConfigResource(
            getattr(administration.ConfigResource.Type, kind), name, incremental_configs=entries
        )

        def request(client: Any) -> Future[Any]:
            return only(
                client.incremental_alter_configs(
                    [resource], validate_only=validate_only, request_timeout=self.request_seconds
                )
            )

        context = f"the options of {kind.lower()} {name!r} could not be changed"
        # A timeout is not an error here, because another client may have set the same option in the meantime.
        wait_ms = min(SETTLE_MS_MAX, self.request_ms)
        if validate_only:
            self.admin.ask(request, context)
        elif kind == "TOPIC":
            self.changes.change(name, request, context)
            wait_for_options(self, name, lambda options: _are_applied(changes, options or {}), wait_ms)
        elif kind == "GROUP":
            self.admin.ask(request, context)
            wait_for_options(self, name, lambda options: _are_applied(changes, options or {}), wait_ms, kind)
        else:
            # Only the named broker can handle this request, so trying another client would not help. Keep a
            # reference to the client until the request completes.
            client = self.admin.client
            self.result(request(client), context)
            wait_until(self, lambda: _are_applied(changes, self.configs(kind, name)), wait_ms)

    # -- partitions ------------------------------------------------------------------------------------------

    def partition(self, topic: str, number: int) -> KafkaPartitionLog:
        """Return a partition. Raise UnknownTopicOrPartitionError if it does not exist."""
        self.topic(topic).partition(number)
        return self.any_replica(topic, number)

    def any_replica(self, topic: str, number: int) -> KafkaPartitionLog:
        return KafkaPartitionLog(self, TopicPartition(topic, number))

    def replica_end_offsets(self, topic: str, number: int) -> dict[int, int]:
        """Return nothing for a replicated partition, because brokers show clients only its high watermark."""
        image = self.topic(topic).partition(number)
        view = self.partition(topic, number).view if image.replicas == (image.leader,) else None
        return {} if view is None else {image.leader: view.log_end_offset}

    def leader_of(self, partition: KafkaPartitionLog) -> Connection:
        """Return the object whose `reader` reads the partition, which is always this connection."""
        return self

    def view(self, tp: TopicPartition) -> ReplicaState:
        """Return the current offsets of a partition.

        Raises UnknownTopicOrPartitionError or LeaderNotAvailableError.
        """
        lookups = self.lookups()
        if tp not in lookups.views:
            caller = self.runtime.caller()
            others = range(len(self.topic(tp.topic).partitions)) if caller in self._lookups else ()
            lookups.views.update(self.reader.views([tp, *(TopicPartition(tp.topic, n) for n in others)]))
        found = lookups.views[tp]
        if isinstance(found, StreamlogError):
            raise found
        return found

    def topic_views(self, name: str) -> tuple[str, Sequence[ReplicaState]]:
        """Return a topic's ID and the offsets of each partition, which include all acknowledged records."""
        with self.together():
            image = self.topic(name)
            numbers = range(len(image.partitions))
            return image.topic_id, [self.view(TopicPartition(name, number)) for number in numbers]

    def delete_records(self, topic: str, number: int, before_offset: int) -> int:
        """Delete the records before an offset and return the new log start offset (KIP-107)."""
        self.check_usable()
        self.partition(topic, number)
        if before_offset == HIGH_WATERMARK:  # a repeated request must not delete records that arrived since
            before_offset = self.view(TopicPartition(topic, number)).high_watermark
        wanted = [KafkaTopicPartition(topic, number, before_offset)]
        deleted = self.admin.ask(
            lambda client: only(client.delete_records(wanted, request_timeout=self.request_seconds)),
            f"records of {topic}-{number} before offset {before_offset} could not be deleted",
            topic=topic,
            partition=number,
            offset=before_offset,
        )
        return int(deleted.low_watermark)

    # -- groups ----------------------------------------------------------------------------------------------

    def call_group(self, group_id: str, event: object, timeout_ms: int | None = None) -> Any:
        """Execute an admin request for a group."""
        self.check_usable()
        return self.coordinator.call(group_id, event)


class _ClientLogger(Logger):
    """The logger for librdkafka clients.

    Fatal errors are logged at DEBUG level only, because the user also gets an exception that explains them
    better.
    """

    def log(
        self, level: int, message: str, *arguments: object, exc_info: BaseException | None = None
    ) -> None:
        """Log a message like `Logger.log`, but demote fatal errors to DEBUG."""
        super().log(DEBUG if "FATAL" in arguments else level, message, *arguments, exc_info=exc_info)


def _are_applied(changes: Mapping[str, str | None], options: Mapping[str, Any]) -> bool:
    """Return whether the options that a broker reports reflect the changes."""
    for option, value in changes.items():
        entry = options.get(option)
        if entry is None or entry.value is None:
            continue  # unknown to the broker, or sensitive
        if (
            entry.source in OVERRIDE_SOURCES
            if value is None
            else _normalized(entry.value) != _normalized(value)
        ):
            return False
    return True


def _normalized(value: str) -> object:
    """Normalize a value that brokers may reformat, such as "0.50", "TRUE" or "compact, delete"."""
    for number in (int, float):
        try:
            return number(value)
        except ValueError:
            continue
    return [part.strip().lower() for part in value.split(",")]


def _close(client: Any) -> None:
    """Close a client. If a final callback (`stats_cb`) raises, log the error; the client still closes."""
    try:
        client.close()
    except BaseException as error:
        if may_be_interrupt(error):
            raise
        Logger(LOGGER).log(ERROR, "a librdkafka callback raised an exception", exc_info=error)


def _logged(oauth_cb: Any) -> Any:
    """Wrap an OAuth callback to log its exceptions, which librdkafka would swallow."""
    if not callable(oauth_cb):
        return oauth_cb

    def get_token(config: str) -> Any:
        try:
            return oauth_cb(config)
        except BaseException as error:
            Logger(LOGGER).log(
                ERROR, "oauth_cb raised an exception, so the client could not obtain a token", exc_info=error
            )
            raise

    return get_token


def kafka_partitions(partitions: Iterable[tuple[str, int]]) -> list[KafkaTopicPartition]:
    """Convert (topic, partition) pairs to confluent-kafka's TopicPartition objects."""
    return [KafkaTopicPartition(topic, number) for topic, number in partitions]
