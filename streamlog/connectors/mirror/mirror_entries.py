"""Keep translated entries of compacted topics up to date in the target.

An entry is written when it has changed in the source, and deleted when the source no longer has it. A checksum
in the positions topic, from the same transaction, records what was written. So a repeated mirror does not undo
what programs have done on the target since.
"""

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple
from zlib import crc32

from streamlog.client.scheduling.index import find_topic
from streamlog.client.services.derived_topics import COMPACTED, MESSAGE_BYTES, DerivedTopics
from streamlog.connectors.mirror.mirror_copies import Copies, latest_records
from streamlog.connectors.mirror.mirror_positions import Place
from streamlog.record import Record
lazy from streamlog.client.producing.producer import Producer

ENTRIES_MAX: Final = 5_000
"""The number of entries in one transaction."""


class Entry(NamedTuple):
    """A key and value for the target."""

    place: Place
    """The first partition of the topic that the entry moves with."""
    key: bytes
    value: bytes
    original: Record | None = None
    """The untranslated record, if it has the same key and is also copied as it is."""


def write_entries(
    copies: Copies, producer: Producer, topic: str, entries: Iterable[Entry], places: Collection[Place]
) -> None:
    """Write the changed entries, and delete the earlier ones of `places` that are not among them."""
    wanted = {(entry.place, entry.key): entry for entry in entries}
    if find_topic(copies.target, topic) is None:
        if not wanted:
            return
        image = find_topic(copies.source, topic)
        limit = (
            {MESSAGE_BYTES: image.config[MESSAGE_BYTES]} if image and MESSAGE_BYTES in image.config else {}
        )
        DerivedTopics(copies.target).create(topic, 1, COMPACTED | limit)
    scope = copies.target.topic(topic).topic_id
    known = copies.positions.checksums[scope]
    present = latest_records(copies.target, topic) if wanted.keys() - known.keys() else {}
    changes: list[tuple[tuple[Place, bytes], bytes | None, int | None]] = [
        (slot, None, None) for slot in known if slot[0] in places and slot not in wanted
    ]
    written_keys = {key for _, key in known}
    for slot, entry in wanted.items():
        own = None if entry.key in written_keys else present.get(entry.key)
        if own is not None and own.value not in (entry.value, entry.original and entry.original.value):
            continue  # a program on the target has written it
        if (checksum := _checksum(copies, entry)) != known.get(slot):
            changes.append((slot, entry.value, checksum))
    for start in range(0, len(changes), ENTRIES_MAX):
        batch = changes[start : start + ENTRIES_MAX]
        records = {topic: [(key, value) for (_, key), value, _ in batch]}
        copies.positions.store_checksums(producer, scope, {slot: crc for slot, _, crc in batch}, records)


def _checksum(copies: Copies, entry: Entry) -> int:
    """Return a checksum that also changes whenever the copy of an untranslated record replaces the entry."""
    if entry.original is None:
        return crc32(entry.value)
    offset = entry.original.offset
    return crc32(b"%d %d " % (offset, copies.has_reached(entry.place, offset + 1)) + entry.value)
