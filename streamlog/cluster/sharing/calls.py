"""The lookups and admin calls that the owner executes for its guests.

A guest repeats a call whose reply was lost. Calls that change a topic name its id, so a repeat never affects
a newer topic of the same name, and an error that only shows that the first attempt succeeded is ignored.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.broker.coordinators.host import COORDINATORS
from streamlog.broker.partitions.reading import settled_view_of
from streamlog.broker.requests import api
from streamlog.cluster import coordinator_client
from streamlog.cluster.dynamic_config import alter_config
from streamlog.core.cluster.topic_changes import check_topic_id
from streamlog.errors import (
    ElectionNotNeededError,
    InvalidPartitionsError,
    InvalidRequestError,
    NoReassignmentInProgressError,
    StreamlogError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
lazy from streamlog.broker.controller.controller import ElectLeaders, Reassign
lazy from streamlog.cluster import lifecycle, share_groups
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.remote_clients.client_quotas import Alteration, alter_client_quotas
lazy from streamlog.cluster.replica_logs import copies_in_progress
lazy from streamlog.cluster.sharing.frames import Call

PRODUCER_IDS: Final = 16
"""The number of producer ids that a guest reserves, so that a first `send` need not wait for the owner."""


def execute(brokers: BrokerCluster, call: Call) -> Any:
    """Execute a guest's lookup or admin call on the owner's brokers, and return its result."""
    known = CALLS.get(call.name)
    if known is None:
        raise InvalidRequestError(f"unknown call {call.name[:100]!r}")
    brokers.check_usable()
    try:
        arguments = msgspec.convert(call.arguments, known.arguments)
    except msgspec.ValidationError as error:
        raise InvalidRequestError(f"invalid arguments for {call.name}: {error}") from None
    return known.function(brokers, call.is_repeat, *arguments)


def is_quick(brokers: BrokerCluster, call: Call) -> bool:
    """Return whether a guest's call cannot block, so that the host may run it in its main thread instead of a worker."""
    known = CALLS.get(call.name)
    return known is None or (known.only_reads and not brokers.is_replicated)


def producer_ids(brokers: BrokerCluster, _: bool = False, count: int = PRODUCER_IDS) -> list[int]:
    return [brokers.metadata.new_producer_id() for _ in range(min(count, PRODUCER_IDS))]


# -- topics --------------------------------------------------------------------------------------------------


def _create_topic(
    brokers: BrokerCluster, _: bool, name: str, topic_id: str, partitions: int, factor: int, config: Any
) -> None:
    try:
        brokers.ask_controller(api.CreateTopic(name, partitions, factor, config, topic_id=topic_id))
    except TopicAlreadyExistsError:
        if getattr(brokers.topics.get(name), "topic_id", None) != topic_id:
            raise


def _delete_topic(brokers: BrokerCluster, is_repeat: bool, name: str, topic_id: str) -> None:
    with suppress(*[UnknownTopicOrPartitionError] if is_repeat else []):
        brokers.delete_topic(name, topic_id)


def _create_partitions(brokers: BrokerCluster, is_repeat: bool, name: str, topic_id: str, total: int) -> None:
    try:
        brokers.create_partitions(name, total, topic_id)
    except InvalidPartitionsError:
        if not (is_repeat and total == len(brokers.topic(name).partitions)):
            raise


def _alter_topic(brokers: BrokerCluster, _: bool, name: str, topic_id: str, changes: Any) -> None:
    brokers.alter_topic(name, changes, topic_id)


def _delete_records(
    brokers: BrokerCluster, _: bool, name: str, topic_id: str, number: int, offset: int
) -> int:
    check_topic_id(brokers.metadata.image, name, topic_id)
    if brokers.is_replicated:
        settled_view_of(brokers.partition(name, number))  # the guest may know a higher high watermark
    return brokers.delete_records(name, number, offset)


def _ensure_topic(brokers: BrokerCluster, _: bool, topic: str) -> None:
    for kind, registration in COORDINATORS.items():
        if registration.topic == topic:
            coordinator_client.ensure_topic(brokers, kind)


def _high_watermarks(brokers: BrokerCluster, _: bool, keys: list[Any]) -> list[tuple[int, int, int]]:
    """Return (log ID, leader epoch, high watermark) for the given partitions, omitting those without a ready leader."""
    found = []
    for topic, number in keys:
        with suppress(StreamlogError):
            partition = brokers.partition(topic, number)
            view = settled_view_of(partition)
            found.append((partition.log_id, view.leader_epoch, view.high_watermark))
    return found


# -- groups --------------------------------------------------------------------------------------------------


def _group(brokers: BrokerCluster, _: bool, group_id: str) -> Any:
    hosted = brokers.coordinator.group(group_id)
    return None if hosted is None else hosted.view


def _groups(brokers: BrokerCluster, _: bool) -> list[str]:
    return [hosted.group_id for hosted in brokers.coordinator.groups() if not hosted.machine.is_vacant]


def _committed(brokers: BrokerCluster, _: bool, group_id: str, keys: list[Any] | None) -> Any:
    return brokers.coordinator.committed(group_id, keys, for_guest=True)


# -- brokers -------------------------------------------------------------------------------------------------


def _add_broker(brokers: BrokerCluster, is_repeat: bool, count_before: int) -> int:
    if is_repeat and len(brokers.metadata.image.brokers) > count_before:
        return count_before
    return lifecycle.add(brokers)


def _reassign(brokers: BrokerCluster, is_repeat: bool, topic: str, topic_id: str, assignment: Any) -> None:
    check_topic_id(brokers.metadata.image, topic, topic_id)
    with suppress(*[NoReassignmentInProgressError] if is_repeat else []):
        brokers.control(Reassign(topic, assignment))


def _elect_leaders(brokers: BrokerCluster, is_repeat: bool, keys: list[Any] | None, election: str) -> None:
    with suppress(*[ElectionNotNeededError] if is_repeat else []):
        brokers.control(ElectLeaders(keys, election))


def _alter_config(brokers: BrokerCluster, _: bool, changes: Any, broker_id: int | None) -> None:
    alter_config(brokers, changes, broker_id)


def _alter_client_quotas(
    brokers: BrokerCluster, _: bool, quotas: Any, user: str | None, client_id: str | None
) -> None:
    (error,) = alter_client_quotas(brokers, [Alteration(user, client_id, quotas)])
    if error is not None:
        raise error


class _Known(NamedTuple):
    """An entry of `CALLS`: a function that guests may ask the owner to run, with the types of its arguments."""

    function: Callable[..., Any]
    """The implementation. It receives the brokers, whether the guest has sent this call before, and the arguments."""
    arguments: Any = tuple[()]
    """The tuple type against which the call's arguments are validated.

    `Any` marks a value from the user that the controller validates itself, with a better error message.
    """
    only_reads: bool = False


_Changes = dict[str, str | None]

CALLS: Final = {
    "producer_ids": _Known(producer_ids),
    "create_topic": _Known(_create_topic, tuple[str, str, Any, Any, dict[str, str]]),
    "delete_topic": _Known(_delete_topic, tuple[str, str]),
    "create_partitions": _Known(_create_partitions, tuple[str, str, Any]),
    "alter_topic": _Known(_alter_topic, tuple[str, str, _Changes]),
    "delete_records": _Known(_delete_records, tuple[str, str, int, int]),
    "ensure_topic": _Known(_ensure_topic, tuple[str]),
    "high_watermarks": _Known(_high_watermarks, tuple[list[TopicPartition]], only_reads=True),
    "copies_in_progress": _Known(
        lambda brokers, _, topics: copies_in_progress(brokers, topics), tuple[list[str]]
    ),
    "has_open_transaction": _Known(lambda brokers, _, name: brokers.has_open_transaction(name), tuple[str]),
    "group": _Known(_group, tuple[str], only_reads=True),
    "groups": _Known(_groups),
    "share_groups": _Known(lambda brokers, _: share_groups.group_names(brokers)),
    "committed": _Known(_committed, tuple[str, list[TopicPartition] | None], only_reads=True),
    "add_broker": _Known(_add_broker, tuple[int]),
    "reassign": _Known(_reassign, tuple[str, str, dict[Any, list[Any] | None]]),
    "elect_leaders": _Known(_elect_leaders, tuple[list[tuple[str, Any]] | None, Any]),
    "alter_config": _Known(_alter_config, tuple[_Changes, Any]),
    "alter_client_quotas": _Known(_alter_client_quotas, tuple[dict[Any, Any], Any, Any]),
    "clean": _Known(lambda brokers, _: brokers.housekeeping.run_now()),
    "holds": _Known(lambda brokers, _, topics: brokers.housekeeping.holds.current(topics), tuple[list[str]]),
    "compact": _Known(lambda brokers, _, topic: brokers.housekeeping.compact(topic), tuple[str]),
}
