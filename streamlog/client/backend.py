"""The interface between the client classes and a cluster. It has four interchangeable implementations:

    kind       opened with              class          module
    exclusive  open(path)               BrokerCluster  cluster/cluster.py            brokers in this process
    reader     open(path, mode="r")     ClusterReader  cluster/readonly/reader.py    any directory, read-only
    shared     open(path, shared=True)  Guest          cluster/sharing/guest.py      brokers in any process
    kafka      connect("kafka://...")   Connection     backends/kafka/connection.py  through librdkafka

    Cluster, Topic, Partition, ConsumerGroup --> Backend  all of them
    Consumer --> ConsumerEngine --> ConsumerBackend       consuming/backend.py: a LogBackend or librdkafka
    Producer, Transaction --> ProducerBackend             producing/backend.py: a directory or librdkafka

The first three also implement `LogBackend`, because their logs are read in this process. Writing and joining a
group require running brokers, so only `BrokerCluster` and `Guest` implement `WritableBackend`.

`client.admin` has the interfaces for administration and for creating clients.

mypy checks each implementation against these protocols wherever it is passed as one.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence, Sized
from typing import Any, Literal, NoReturn, Protocol
lazy from contextlib import AbstractContextManager
lazy from pathlib import Path

lazy from streamlog.broker.coordinators.member_heartbeats import Heartbeats
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.reading import LogReader, PartitionLog
lazy from streamlog.broker.requests.api import Produced
lazy from streamlog.broker.requests.commits import Commit
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.broker.turns.watching import Watcher
lazy from streamlog.config import ClusterConfig, TopicConfig
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.metrics import MetricsRegistry
lazy from streamlog.record import OffsetAndMetadata, OffsetAndTimestamp, TopicPartition
lazy from streamlog.runtime import Runtime

type BackendKind = Literal["exclusive", "reader", "shared", "kafka"]


class Backend(Protocol):
    """The operations that clients need from a local or remote cluster."""

    closed: bool

    @property
    def kind(self) -> BackendKind:
        """The kind of backend, which never changes. The predicates in `client.cluster_core` follow from it."""

    @property
    def is_owner(self) -> bool:
        """Whether this process runs the brokers. That can change in a shared directory."""

    @property
    def directory(self) -> Directory:
        """The location of the cluster."""

    @property
    def runtime(self) -> Runtime:
        """The runtime that provides the clients' clock, random numbers and threads."""

    @property
    def config(self) -> ClusterConfig:
        """The cluster options that are relevant to clients."""

    @property
    def metrics(self) -> MetricsRegistry:
        """The registry in which clients record their metrics."""

    @property
    def own_name(self) -> str:
        """An ID that distinguishes this process from others that use the cluster, or "" if there are none."""

    @property
    def is_foreign(self) -> bool:
        """Whether the cluster was inherited from a parent process through fork, and so must not be used."""

    @property
    def is_replicated(self) -> bool:
        """Whether a leader or a directory's owner can change, so that calls are retried (`client.retrying`)."""

    def check_usable(self) -> None:
        """Raise ClosedError if the cluster is closed, or StoreForkedError in a forked child."""

    def raise_closed(self) -> NoReturn:
        """Raise a ClosedError that explains how to reopen the cluster."""

    def close(self) -> None:
        """Close the cluster. Idempotent."""

    def check_may_write(self, what: str) -> None:
        """Raise ReadOnlyError if the cluster is read-only."""

    def together(self) -> AbstractContextManager[object]:
        """Return a context that batches lookups, so remote brokers are queried once per topic and group."""

    # -- topics ----------------------------------------------------------------------------------------------

    @property
    def topics(self) -> Mapping[str, TopicImage]:
        """The current metadata of all topics, including internal ones."""

    def topic(self, name: str) -> TopicImage:
        """Return a topic's metadata, or raise UnknownTopicOrPartitionError."""

    def topic_for_client(self, name: str) -> TopicImage:
        """Return a topic's metadata, creating a missing topic if `auto_create_topics` is on."""

    def topic_config(self, name: str) -> TopicConfig:
        """Return a topic's effective options."""

    def topic_options(self, name: str) -> dict[str, str]:
        """Return a topic's effective options as strings under Kafka's dotted names."""

    def topic_overrides(self, name: str) -> dict[str, str]:
        """Return only the options that were explicitly set for a topic."""

    def create_topic(
        self, name: str, partitions: int, replication_factor: int, config: dict[str, str]
    ) -> object:
        """Create a topic and wait until it is usable. A count of -1 selects the cluster's default."""

    def delete_topic(self, name: str) -> None:
        """Delete a topic and wait until its name can be reused."""

    def create_partitions(self, name: str, total: int) -> object:
        """Add partitions to a topic and wait until they are usable."""

    def alter_topic(self, name: str, changes: dict[str, str | None]) -> object:
        """Change a topic's options. A value of None resets an option to its default."""

    # -- partitions ------------------------------------------------------------------------------------------

    def partition(self, topic: str, number: int) -> PartitionLog:
        """Return the leader replica of a partition.

        May raise UnknownTopicOrPartitionError, LeaderNotAvailableError or NetworkError.
        """

    def topic_views(self, name: str) -> tuple[str, Sequence[ReplicaState]]:
        """Return a topic's ID and the offsets of each partition, which include all acknowledged records."""

    def replica_end_offsets(self, topic: str, number: int) -> Mapping[int, int]:
        """Return the log end offsets of a partition that are known, by broker ID, without waiting for a leader."""

    def leader_of(self, partition: Any) -> Leader:
        """Return the broker that serves a replica obtained from `partition()`."""

    def delete_records(self, topic: str, partition: int, before_offset: int, /) -> int:
        """Delete the records before an offset and return the new log start offset."""

    # -- groups ----------------------------------------------------------------------------------------------

    @property
    def coordinator(self) -> Groups:
        """Read access to the state of consumer groups."""

    def call_group(self, group_id: str, event: Any, timeout_ms: int | None = None) -> Any:
        """Send an event from `core.group.group_events` to the group's coordinator and return its reply."""


class LogBackend(Backend, Protocol):
    """A cluster whose logs are read directly by consumers in this process."""

    @property
    def leaders_version(self) -> int:
        """A counter of leader changes. When it changes, consumers look up their partitions' leaders again."""

    def partition(self, topic: str, number: int) -> Partition:
        """Return the leader replica of a partition, like `Backend.partition`."""

    @property
    def brokers(self) -> Sized:
        """The brokers, or their IDs."""

    def views_of(self, names: Sequence[str]) -> list[tuple[str, Sequence[ReplicaState]]]:
        """Return the `topic_views` of several topics. With one broker, they are those of one moment."""

    def any_replica(self, topic: str, number: int) -> Partition:
        """Return any available replica to wait on, or raise LeaderNotAvailableError if there is none."""

    def leader_of(self, partition: Partition) -> LogLeader:
        """Return the broker that serves a replica, like `Backend.leader_of`."""

    def after_own_turn(self, call: Callable[[], None]) -> bool:
        """Defer `call` until this thread's turn ends, and return True. Return False if it is not in a turn.

        A turn is one round of request processing (docs/internals/turns.md). A signal handler can run in the
        middle of one.
        """

    def watcher(self) -> Watcher:
        """Return an object on which a consumer can wait for changes to its partitions."""

    def backup(self, path: Path) -> None:
        """Copy the cluster into a new directory while it is in use."""


class WritableBackend(LogBackend, Protocol):
    """A cluster directory that is open for writing."""

    @property
    def incarnation(self) -> str:
        """The id of this opening, by which coordinators know whether its members are alive."""

    @property
    def sync(self) -> str:
        """The sync mode."""

    @property
    def has_replicas(self) -> bool:
        """Whether brokers replicate. If not, a transaction's records, offsets and end can share one commit.

        `is_replicated` only means that requests may have to be retried, which is always true for a guest.
        """

    @property
    def metadata_version(self) -> int:
        """A number that increases whenever a topic changes."""

    @property
    def topics(self) -> dict[str, TopicImage]:
        """The metadata of all topics. It is always the same dict."""

    # -- producing -------------------------------------------------------------------------------------------

    @property
    def always_numbers_batches(self) -> bool:
        """Whether batches need sequence numbers even if the producer is not idempotent."""

    @property
    def writer(self) -> object | None:
        """The object through which the C extension writes batches, if it can."""

    @property
    def timeout_hint(self) -> str:
        """The end of the message of a timeout, if there is a likely cause."""

    @property
    def admit_produce(self) -> Callable[[], None]: ...

    @property
    def put_produce(self) -> Callable[[Pending], None]: ...

    @property
    def advance(self) -> Callable[[], None]: ...

    @property
    def wait(self) -> Callable[[Pending, int], None]: ...

    def commit_route(self) -> CommitRoute:
        """Return the brokers if they run in this process, or else the guest that reaches them."""

    def new_producer_id(self) -> int: ...

    def has_open_transaction(self, transactional_id: str) -> bool: ...

    def call_transaction(self, transactional_id: str, event: Any, timeout_ms: int) -> tuple[int, int]:
        """Send an event to a transaction coordinator, with retries. Return the new producer id and epoch."""

    # -- groups ----------------------------------------------------------------------------------------------

    @property
    def heartbeats(self) -> Heartbeats: ...

    @property
    def coordinator(self) -> JoinableGroups: ...

    def ensure_offsets_topic(self) -> None: ...

    def post_group(
        self, group_id: str, event: Any, on_done: Callable[[Pending], None] | None = None
    ) -> Pending:
        """Post an event to a group's coordinator without waiting for the reply."""


class ReadOnlyBackend(LogBackend, Protocol):
    """A directory that is open for reading."""

    def release(self) -> None:
        """Close the database files so that this process can open the directory for writing.

        Later reads go through the writable cluster's open files.
        """


class ReaderBackend(ReadOnlyBackend, Protocol):
    """A backend of the kind "reader"."""

    def check_current(self) -> None:
        """Raise StaleDirectoryError if the directory was deleted, moved, replaced or overwritten."""

    def owner_incarnation(self) -> str | None:
        """Return the live owner's incarnation, "" if it is unknown, or None if there is no owner."""

    def wait_for_high_watermarks(self, partitions: Iterable[tuple[str, int]]) -> None:
        """Wait until the stored high watermarks of some partitions include the records that are now committed."""


class CommitRoute(Protocol):
    """The way by which a `Commit` reaches its broker."""

    @property
    def is_replicated(self) -> bool:
        """Whether a reply can be lost, so that a commit needs a sequence number."""

    @property
    def topics(self) -> dict[str, TopicImage]: ...

    def send_commit(self, commit: Commit, timeout_ms: int) -> list[Produced]:
        """Send a commit, and return the reply. Raises NetworkError, ClosedError or StreamlogTimeoutError."""


class RemoteBackend(Backend, Protocol):
    """A backend of the kind "kafka"."""

    @property
    def version(self) -> int:
        """The number of topic changes made through this connection."""

    @property
    def own_commits(self) -> CommittedRows: ...


class CommittedRows(Protocol):
    """The rows of tables that one connection has written or committed."""

    def take_rows(self, topic: str) -> Iterable[tuple[str, int, int, bytes | None]]:
        """Yield and remove the topic, partition, offset and key of each row of a table. None represents any key."""

    def ignored(self) -> AbstractContextManager[None]:
        """Let the caller get offsets without waiting until they include the commits."""


class Directory(Protocol):
    """The location of a cluster."""

    @property
    def location(self) -> str:
        """The directory path or URL."""

    @property
    def in_memory(self) -> bool:
        """Whether the cluster is temporary and does not outlive this process."""


class Leader(Protocol):
    """The broker that serves a partition."""

    @property
    def reader(self) -> Reader: ...


class LogLeader(Protocol):
    """The broker that serves a partition and whose log can be read directly."""

    @property
    def reader(self) -> LogReader: ...


class Reader(Protocol):
    """Reads a log without a consumer. The `partition` arguments come from `Backend.partition`."""

    def read(
        self, partition: Any, offset: int, bytes_max: int, isolation_level: str = ...
    ) -> tuple[ReplicaState, Sequence[Any]]:
        """Return the partition's offsets and the batches starting at `offset`.

        May raise OffsetOutOfRangeError or CorruptRecordError.
        """

    def offset_for_timestamp(
        self, partition: Any, timestamp: int, isolation_level: str = ...
    ) -> OffsetAndTimestamp | None:
        """Return the offset of the first record at or after `timestamp`, or None if there is none."""


class Groups(Protocol):
    """Read access to the state of consumer groups."""

    def group(self, group_id: str) -> Any:
        """Return a group (`view` has its state and members), or None if it never had a member or commit."""

    def committed(
        self, group_id: str, partitions: Sequence[TopicPartition] | None
    ) -> Mapping[TopicPartition, OffsetAndMetadata]:
        """Return the committed offsets of `partitions` (None for all), omitting partitions that have none."""


class JoinableGroups(Groups, Protocol):
    def get_or_create(self, group_id: str) -> Any:
        """Return the object whose `view` a member watches."""

    def wait_until_accepted(self, group_id: str, pending: Pending) -> bool:
        """Wait until the coordinator has answered or parked a request, and return whether it is answered."""
