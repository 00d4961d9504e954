"""The bases of `Topic`, which need only a backend: a topic's metadata, partitions and options."""

from collections.abc import Iterator, Mapping
from typing import Any, TypeVar

from streamlog.client.handles import Formats, Handle
from streamlog.client.partition import Partition
from streamlog.client.suggestions import check_topic_options
from streamlog.core.cluster.cluster_image import TopicImage
from streamlog.errors import (
    ClosedError,
    ConfigError,
    StoreForkedError,
    UnknownTopicOrPartitionError,
)
from streamlog.errors.schemas import as_mistake
from streamlog.errors.wording import plural
lazy from streamlog.broker.partitions.min_isr import check_min_isr
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.services.topic_options import topic_overrides

# These are invariant, so that a type checker rejects a value of another type. Type parameters would be covariant.
KeyT = TypeVar("KeyT", default=Any)
ValueT = TypeVar("ValueT", default=Any)


class TopicInfo(Handle[KeyT, ValueT]):
    """The metadata and configuration of a topic, shared by the blocking and asyncio APIs.

    Attributes:
        name (str): The topic name.
    """

    __slots__ = ("_backend",)

    def __init__(self, backend: Backend, name: str, formats: Formats | None) -> None:
        super().__init__(name, formats)
        self._backend = backend

    def __repr__(self) -> str:
        try:
            partitions = self._image().partitions
        except UnknownTopicOrPartitionError:
            return f"<Topic {self.name!r} deleted>"
        except ClosedError, StoreForkedError:
            return f"<Topic {self.name!r} of a closed cluster>"
        count = len(partitions)
        summary = plural(count, "partition")
        if any(len(partition.replicas) > 1 or partition.leader < 0 for partition in partitions):
            leaders = sorted({partition.leader for partition in partitions if partition.leader >= 0})
            summary += f" led by {', '.join(map(str, leaders)) or 'no broker'}"
            under_replicated = sum(len(partition.isr) < len(partition.replicas) for partition in partitions)
            leaderless = sum(partition.leader < 0 for partition in partitions)
            summary += (
                f"; {plural(under_replicated, 'partition')} out of sync"
                if under_replicated
                else ", all in sync"
            )
            summary += f", {leaderless} without a leader" if leaderless else ""
        return f"<Topic {self.name!r} {summary}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TopicInfo) and (other._backend, other.name) == (self._backend, self.name)

    def __hash__(self) -> int:
        return self.name.__hash__()

    def __len__(self) -> int:
        self._check_sequence("len()")
        return len(self._image().partitions)

    def _check_sequence(self, operation: str) -> None:
        """Raise TypeError for a table. Its `in` tests keys, so the operation would seem to be about its rows."""
        if self._formats is not None and self._formats.is_table:
            message = (
                f"{operation} of the table {self.name!r} is ambiguous; use its items() for the rows, or its "
                "attribute partitions"
            )
            raise as_mistake(TypeError(message))

    def __bool__(self) -> bool:
        return True

    @property
    def topic_id(self) -> str:
        """The unique id of the topic. A topic that is deleted and recreated gets a new id."""
        return self._image().topic_id

    @property
    def replication_factor(self) -> int:
        """The number of replicas, taken from the first partition."""
        return len(self._image().partitions[0].replicas)

    @property
    def config(self) -> dict[str, str]:
        """The effective options of the topic, including defaults, keyed by Kafka's dotted names."""
        self._backend.check_usable()
        return self._backend.topic_options(self.name)

    @property
    def config_overrides(self) -> dict[str, str]:
        """The options that were explicitly set for this topic, keyed by Kafka's dotted names."""
        self._backend.check_usable()
        return self._backend.topic_overrides(self.name)

    def _image(self) -> TopicImage:
        self._backend.check_usable()
        return self._backend.topic(self.name)


class PartitionedTopic[K = Any, V = Any](TopicInfo[K, V]):
    """The blocking access to a topic's partitions and options."""

    __slots__ = ()

    def __getitem__(self, number: int) -> Partition:
        count = len(self._image().partitions)
        if isinstance(number, bool) or not isinstance(number, int):
            raise ConfigError(
                f"invalid partition number {number!r}: expected an integer{self._lookup_hint(number)}",
                option="partition",
                value=number,
                allowed="an int",
            )
        if not -count <= number < count:
            raise UnknownTopicOrPartitionError(
                f"topic {self.name!r} has no partition {number}; expected 0 to {count - 1}"
                + self._lookup_hint(number),
                topic=self.name,
                partition=number,
            )
        return Partition(self._backend, self.name, number % count)

    def _lookup_hint(self, key: object) -> str:
        is_table = self._formats is not None and self._formats.is_table
        return f"; to look up a row, call get({key!r:.80})" if is_table else ""

    def __iter__(self) -> Iterator[Partition]:
        self._check_sequence("iteration")
        return iter(self.partitions)

    @property
    def partitions(self) -> tuple[Partition, ...]:
        """The partitions, in order of their numbers."""
        numbers = range(len(self._image().partitions))
        return tuple(Partition(self._backend, self.name, number) for number in numbers)

    def _check_compactable(self) -> None:
        """Raise ConfigError if the topic's records forbid compaction. Only a handle with a cluster can read them."""

    def alter_config(self, config: Mapping[str, Any] | None = None, **options: Any) -> None:
        """Change options of the topic. A value of `None` resets an option to its default.

        Args:
            config: Topic options under Kafka's names, such as `{"retention.ms": 3_600_000}`.
            **options: Topic options as keywords, such as `retention_ms=3_600_000`. They take precedence over
                `config`. See `TopicConfig`.

        Raises:
            ConfigError: An option is unknown or has an invalid value, or compaction would lose rows because the
                topic has resent dead letters. Nothing was changed.
        """
        check_topic_options(self.alter_config, options)
        changes = {**topic_overrides(config, resets=True), **topic_overrides(options, resets=True)}
        if "compact" in (changes.get("cleanup.policy") or ""):
            self._check_compactable()
        self._backend.alter_topic(self.name, changes)
        if "min.insync.replicas" in changes:
            check_min_isr(self._backend, self.name, changes)
