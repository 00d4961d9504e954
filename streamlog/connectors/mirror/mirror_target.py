"""Plan the copies of topics by asking the target what it accepts, and create them.

The dry run and the real run use the same plan, so the first predicts the second.
"""

from contextlib import suppress
from functools import cached_property, partial
from typing import Final, cast
lazy from collections.abc import Mapping

from msgspec.structs import replace

from streamlog import errors
from streamlog.client.services.derived_topics import (
    REPLICAS_WITHOUT_INPUTS,
    missing_brokers,
    readable_broker_config,
)
from streamlog.client.services.flow_registry import components
from streamlog.client.services.internals import backend_of, images_of, is_remote
from streamlog.client.services.schema_presence import TOPIC as SCHEMAS
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.connectors.mirror.mirror_retention import RETENTION
from streamlog.connectors.mirror.mirror_topics import (
    MIN_REPLICAS,
    UNKNOWN_REPLICAS,
    MirroredTopic,
    applicable_options,
    option_changes,
    rejected_options,
)
from streamlog.connectors.running.positions import TOPIC as POSITIONS
from streamlog.errors.wording import invalid_argument
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.connectors.mirror.mirror_copies import Copies

WITHOUT_INPUTS: Final = (CATALOGUE, POSITIONS, SCHEMAS)
_REJECTIONS: Final = (
    errors.AuthorizationError,
    errors.InvalidReplicationFactorError,
    errors.InvalidTopicError,
    errors.PolicyViolationError,
)


class TopicPlanner:
    """Chooses the replication factor of each new copy, and finds the options that the target lacks.

    Attributes:
        problems: Descriptions of what will make the mirror fail.
    """

    def __init__(self, copies: Copies, replication_factor: int | None) -> None:
        self._source, self._target, self._positions = copies.source, copies.target, copies.positions
        self._factor, self._brokers = replication_factor, len(copies.target.brokers)
        if self._factor is not None and (
            type(self._factor) is not int or not 0 < self._factor <= self._brokers
        ):
            allowed = f"an integer from 1 to the target's number of brokers, {self._brokers}"
            raise invalid_argument("replication_factor", self._factor, allowed)
        self._config = readable_broker_config(self._target)
        self.problems: list[str] = []
        if problem := missing_brokers(self._target, "__transaction_state", "transaction.state.log"):
            self.problems.append(f"all records, because the mirror needs transactions: {problem}")

    def plan(self, topic: MirroredTopic) -> MirroredTopic:
        """Return `topic` with its replication factor and the options that will be omitted."""
        if topic.is_new:
            topic = replace(topic, replicas=self._factor or self._replicas(topic))
        previous = {} if topic.is_new else self._positions.options.get(topic.places[0])
        options, left_out = applicable_options(self._target, option_changes(topic, previous), topic.replicas)
        if is_remote(self._target):
            try:
                left_out += rejected_options(partial(self._validate, topic), options)
            except _REJECTIONS as error:
                self.problems.append(f"all records, because {error}")
        return replace(topic, left_out=tuple(sorted(left_out)))

    def create(self, topic: MirroredTopic) -> MirroredTopic:
        """Create a planned copy. Return `topic` with the copy's ID and replication factor."""
        options = {name: value for name, value in topic.options.items() if name not in topic.left_out}
        factor = None if topic.replicas == UNKNOWN_REPLICAS else topic.replicas
        if factor is not None and factor < int(self._config.get(MIN_REPLICAS, 1)):
            options.setdefault(MIN_REPLICAS, str(factor))  # otherwise every write would fail
        try:
            created = self._target.create_topic(topic.name, topic.partitions, factor, options)
        except errors.ConfigError:  # options that are valid alone can conflict
            created = self._target.create_topic(topic.name, topic.partitions, factor)
            topic = replace(
                topic, left_out=(*topic.left_out, *rejected_options(created.alter_config, options))
            )
        if RETENTION in topic.inherited and is_remote(self._target):
            # `create_topic` has set no limit, which would count as the copy's own and keep the source's from it.
            with suppress(errors.AuthorizationError):
                created.alter_config({RETENTION: None})
        return replace(topic, copy_id=created.topic_id, replicas=created.replication_factor)

    def _replicas(self, topic: MirroredTopic) -> int:
        """Return the factor that a program on the target would give the topic, or the source's if that is higher."""
        own = REPLICAS_WITHOUT_INPUTS if topic.name in WITHOUT_INPUTS else self._of_inputs.get(topic.name, 1)
        wanted = min(self._brokers, max(topic.replicas, own, int(self._config.get(MIN_REPLICAS, 1))))
        if wanted == 1 < self._brokers and not self._config:
            return UNKNOWN_REPLICAS
        default = int(self._config.get("default.replication.factor", 1))
        if default > self._brokers and is_remote(self._target):
            # Kafka does not list a stopped broker, but still assigns replicas to it.
            with suppress(*_REJECTIONS):
                self._validate(replace(topic, replicas=default), {})
                return default
        return max(wanted, min(default, self._brokers))

    @cached_property
    def _of_inputs(self) -> dict[str, int]:
        """For the topics of each application or query, the highest factor among its inputs that the target has."""
        factors: dict[str, int] = {}
        with suppress(errors.AuthorizationError):
            for part in components(self._source).values():
                if part.kind in ("application", "query") and (inputs := images_of(self._target, part.inputs)):
                    factor = max(len(image.partitions[0].replicas) for image in inputs.values())
                    factors |= dict.fromkeys([*part.internal, *part.outputs], factor)
        return factors

    def _validate(self, topic: MirroredTopic, options: Mapping[str, str | None]) -> None:
        """Raise the error with which Kafka would reject a new copy, or a change to an existing one."""
        connection = cast("Connection", backend_of(self._target))
        if topic.is_new:
            with suppress(errors.TopicAlreadyExistsError):  # another mirror has just created it
                connection.validate_topic(topic.name, topic.partitions, topic.replicas, options)
        else:
            connection.alter_configs("TOPIC", topic.name, options, validate_only=True)
