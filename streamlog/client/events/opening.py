"""Create an event store, or turn an existing topic into one."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, cast

from streamlog.broker.requests.event_keys import is_misplaced
from streamlog.client.cluster_core import backend_of, is_reader, is_remote
from streamlog.client.declarations.declared_reading import bound_formats
from streamlog.client.declarations.descriptions import (
    describe,
    description_of,
    store_stray_partitions,
    stored_stray_partitions,
)
from streamlog.client.declarations.existing_topics import check_declaration
from streamlog.client.declarations.indexing import await_index, index_progress
from streamlog.client.declarations.option_edits import OptionEdits
from streamlog.client.declared_formats import declared_serde, encoding_of
from streamlog.client.events.event_store import EventStore
from streamlog.client.handles import Formats
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.retrying import TRANSIENT_ERRORS
from streamlog.client.services.topic_options import topic_overrides
from streamlog.config import TopicConfig
from streamlog.core.cluster.topic_changes import EVENT_STORE, is_event_store, validate_topic_name
from streamlog.errors import (
    ConfigError,
    PolicyViolationError,
    StreamlogError,
    TopicAlreadyExistsError,
    UnsupportedOperationError,
)
from streamlog.storage.key_entries import EVENT_INDEX
from streamlog.values.descriptions import EVENTS, Description
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients


def open_event_store(
    cluster: ClusterClients,
    name: str,
    key: object,
    value: object,
    partitions: int | None,
    replication_factor: int | None,
    config: Mapping[str, Any] | None,
    options: Mapping[str, Any],
) -> EventStore[Any, Any]:
    """Implement `Cluster.event_store`."""
    if is_remote(cluster):
        raise UnsupportedOperationError(
            "event_store() is not available on Apache Kafka, whose brokers can neither read a single key nor "
            "append conditionally (KAFKA-2260); use streamlog.open(path), and streamlog.mirror() to copy the "
            "events to Kafka",
            topic=name,
        )
    formats = Formats(declared_serde(key, "key"), declared_serde(value, "value"), False)
    backend = cast("LogBackend", backend_of(cluster))
    overrides = {**topic_overrides(config), **topic_overrides(options)}
    if overrides.pop(EVENT_STORE, "true") != "true":
        raise ConfigError("event_store() cannot be used with event.store=false", option="event_store")
    declared = {**overrides, **_declaration(overrides)}
    if (contradiction := TopicConfig.inherited(backend.config).contradiction(declared)) is not None:
        raise contradiction
    if validate_topic_name(name) not in backend.topics and not is_reader(cluster):
        with suppress(TopicAlreadyExistsError):
            cluster.create_topic(name, partitions, replication_factor, declared)
    edits = OptionEdits(cluster, name, overrides)
    check_declaration(cluster, name, partitions, replication_factor, edits.unsettled, edits.outdated)
    is_converted = not is_event_store(backend.topic(name).config)
    if is_converted:
        backend.check_may_write(f"turning topic {name!r} into an event store")
        _check_complete(cluster, name)
        _check_placed(cluster, name)
    edits.apply(is_table=False)
    if is_converted:
        backend.alter_topic(name, {**_declaration(backend.topic(name).config)})
    if not is_reader(cluster):
        # Bytes can hold any format, so a tool that opens the store with them contradicts no other program.
        encodings = encoding_of(formats.key), encoding_of(formats.value)
        keys, values = (None if encoding.format == "bytes" else encoding for encoding in encodings)
        describe(cluster, name, Description(keys, values, EVENTS))
        _await_index(backend, name, is_started=is_converted)
    stored = description_of(cluster, name, waits=False)
    formats = bound_formats(cluster, name, formats, stored.value if stored else None)
    return EventStore(cluster, name, formats, _stray_partitions(cluster, name))


def _declaration(overrides: Mapping[str, str]) -> dict[str, str]:
    """Return the options that make a topic an event store. Its retention is stated for the tools that list it."""
    return {"retention.ms": overrides.get("retention.ms", "-1"), EVENT_STORE: "true"}


def _await_index(backend: LogBackend, name: str, *, is_started: bool) -> None:
    """Wait until the leaders have indexed the existing records. An earlier process may have left that unfinished."""
    for number in range(len(backend.topic(name).partitions)):
        with suppress(*TRANSIENT_ERRORS):
            indexed, end_offset = index_progress(backend, EVENT_INDEX, name, number)
            if indexed < end_offset and not is_started:
                backend.alter_topic(name, {EVENT_STORE: "true"})
                is_started = True
            await_index(backend, EVENT_INDEX, name, number)


def _check_complete(cluster: ClusterClients, name: str) -> None:
    """Raise PolicyViolationError if a topic that is about to become an event store has lost records."""
    follower = LogFollower(cluster, name)
    for number, view in enumerate(follower.views()[1]):
        end = view.high_watermark
        if (
            view.log_start_offset
            or sum(header.record_count for header in follower.headers(number, 0, end)) < end
        ):
            raise PolicyViolationError(
                f"cannot turn topic {name!r} into an event store: retention, deletion or compaction has removed some "
                "of its records, so histories and versions would be incomplete; to convert it anyway, call "
                f"cluster.topic({name!r}).alter_config(event_store=True) first",
                topic=name,
            )


def _check_placed(cluster: ClusterClients, name: str) -> None:
    """Raise PolicyViolationError if a topic that is about to become an event store has keys in other partitions."""
    for number, key in _misplaced_keys(cluster, name):
        raise PolicyViolationError(
            f"cannot turn topic {name!r} into an event store: the key {key!r:.80} is in partition {number}, which the "
            "default partitioner does not choose for it, so its versions would not count all its events; append the "
            "records to a new event store instead",
            topic=name,
        )


def _misplaced_keys(cluster: ClusterClients, name: str) -> Iterator[tuple[int, bytes]]:
    """Yield each partition that has a key of another partition, with the first such key."""
    follower = LogFollower(cluster, name)
    views = follower.views()[1]
    for number, view in enumerate(views if len(views) > 1 else ()):
        parts = follower.read_spans([(number, range(view.high_watermark))], frozenset({"key"}))
        keys = (
            key for part in parts for key in set(part.keys or ()) if is_misplaced(key, number, len(views))
        )
        if (key := next(keys, None)) is not None:
            yield number, key


def _stray_partitions(cluster: ClusterClients, name: str) -> Sequence[int]:
    """Return the partitions of an event store that may have events of other partitions' keys.

    They predate the rule that rejects such events, so the result of one scan is stored.
    """
    partitions = backend_of(cluster).topic(name).partitions
    if len(partitions) == 1:
        return ()
    if (numbers := stored_stray_partitions(cluster, name)) is not None:
        return numbers
    if not is_reader(cluster) and all(partition.leader >= 0 for partition in partitions):
        with suppress(StreamlogError):  # a read of the partition reports it
            numbers = [number for number, _ in _misplaced_keys(cluster, name)]
            store_stray_partitions(cluster, name, numbers)
            return numbers
    return range(len(partitions))
