"""Translate the topic IDs and offsets that applications, queries, sources and `resend` have stored in topics."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.connectors.mirror.mirror_entries import Entry, latest_records, write_entries
from streamlog.connectors.running import positions
from streamlog.connectors.running.resending import ALL_BEFORE, marks_topic
from streamlog.errors import AuthorizationError

if TYPE_CHECKING:
    from streamlog.client.producing.producer import Producer
    from streamlog.connectors.mirror.mirror_copies import Copies
    from streamlog.connectors.mirror.mirror_positions import Place

CATALOGUE: Final = "_sql"
STORES: Final = "-stores"
_STATE_SUFFIXES: Final = ("-changelog", "-repartition")


def stream_formats() -> Any:
    """Return the module that knows the formats of streams. It is in the same layer, so it is imported by name."""
    return import_module("streamlog.streams.deployment.moving")


def applications(topics: Collection[str]) -> dict[str, list[str]]:
    """Return the changelogs and repartition topics of each application or query that has a stores topic."""
    found: dict[str, list[str]] = {name.removesuffix(STORES): [] for name in topics if name.endswith(STORES)}
    for topic in topics:
        if topic.endswith(_STATE_SUFFIXES) and (
            owners := [name for name in found if topic.startswith(f"{name}-")]
        ):
            found[max(owners, key=len)].append(topic)
    return found


def copy_state(copies: Copies, producer: Producer, topics: Mapping[str, Place]) -> None:
    """Write the state that belongs to some topics, each given with its first partition."""
    existing, places = set(copies.source.topics), set(topics.values())
    for name, place in topics.items():
        if name.endswith(STORES) and copies.place(place.topic_id, 1) is None and _is_compacted(copies, name):
            write_entries(copies, producer, name, _deployment(copies, place), places)
        if marks_topic(name) in existing:
            write_entries(copies, producer, marks_topic(name), _resent_letters(copies, place), places)
    if CATALOGUE in topics:
        write_entries(copies, producer, CATALOGUE, _catalogue(copies, topics[CATALOGUE]), places)
    if positions.TOPIC in existing:
        write_entries(copies, producer, positions.TOPIC, _source_positions(copies, places), places)


def _is_compacted(copies: Copies, topic: str) -> bool:
    return "compact" in copies.source.topic(topic).config["cleanup.policy"]


def _deployment(copies: Copies, place: Place) -> Iterator[Entry]:
    translate = stream_formats().translated_entry
    for key, record in latest_records(copies.source, place.topic).items():
        if (entry := translate(key, record.value, copies)) is not None:
            yield Entry(place, entry[0], entry[1], record)


def _catalogue(copies: Copies, place: Place) -> Iterator[Entry]:
    """Translate the notes of SQL's catalogue whose value is a topic ID."""
    for key, record in latest_records(copies.source, CATALOGUE).items():
        if noted := copies.place((record.value or b"").decode(errors="replace")):
            yield Entry(place, key, noted.copy_id.encode(), record)


def _resent_letters(copies: Copies, place: Place) -> Iterator[Entry]:
    for key, record in latest_records(copies.source, marks_topic(place.topic)).items():
        (topic_id, partition, offset), value = msgspec.json.decode(key), record.value or b""
        if topic_id != place.topic_id:
            continue
        if offset == ALL_BEFORE:
            value = b"%d" % copies.offset(topic_id, partition, int(value))
        elif (end := copies.offset(topic_id, partition, offset + 1)) > copies.offset(
            topic_id, partition, offset
        ):
            offset = end - 1
        else:
            continue  # the letter has no copy
        yield Entry(place, msgspec.json.encode([place.copy_id, partition, offset]), value)


def _source_positions(copies: Copies, places: Collection[Place]) -> Iterator[Entry]:
    def translated(data: bytes) -> bytes:
        """Replace topic IDs. A source that fills several topics also stores their IDs in its fields and values."""
        return re.sub(rb"\b[0-9a-f]{32}\b", lambda found: copies.topic_id(found[0].decode()).encode(), data)

    with suppress(AuthorizationError, msgspec.DecodeError):  # the topic may be that of Kafka Connect
        stored = positions.stored_fields(copies.source)
        for (name, topic_id), fields in stored.items():
            if fields and (place := copies.place(topic_id)) and place in places:
                identity = positions.identity_of(copies.source, stored, name)
                yield Entry(
                    place, positions.key_of(name, "", positions.IDENTITY), msgspec.json.encode(identity)
                )
                for field, value in fields.items():
                    yield Entry(place, translated(positions.key_of(name, field, topic_id)), translated(value))
