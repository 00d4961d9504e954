"""Rewrite the topic IDs and offsets in an application's records, for a mirror that copies it to another cluster.

A topic without a copy keeps its ID, so one that was recreated is still detected. A new field with an ID or an
offset in `manifest` or `progress` must be added here.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import msgspec
from msgspec.structs import replace

from streamlog.streams.deployment.manifest import (
    GROWN,
    MANIFEST,
    POSITION,
    InputPart,
    Manifest,
    Position,
    StorePart,
)
from streamlog.streams.tasks.progress import TimeProgress, decode_progress


class Copies(Protocol):
    """The translation that `connectors.mirror.mirror_copies` implements."""

    def topic_id(self, topic_id: str) -> str: ...

    def offset(self, topic_id: str, partition: int, offset: int) -> int: ...

    def complete_from(self, topic_id: str, partition: int) -> int: ...


def translated_entry(key: bytes, value: bytes, copies: Copies) -> tuple[bytes, bytes] | None:
    """Return an entry of a stores topic for the target, or None if it needs no translation."""
    name = key.decode(errors="replace")
    if name == MANIFEST:
        return key, msgspec.json.encode(_manifest(msgspec.json.decode(value, type=Manifest), copies))
    if name == POSITION:
        position = msgspec.json.decode(value, type=Position)
        offsets = [
            (
                topic,
                copies.topic_id(topic_id),
                number,
                copies.offset(topic_id, number, offset),
                translated_metadata(metadata, topic_id, number, copies),
            )
            for topic, topic_id, number, offset, metadata in position.offsets
        ]
        return key, msgspec.json.encode(replace(position, offsets=offsets))
    if name.startswith(GROWN):
        return (GROWN + copies.topic_id(name.removeprefix(GROWN))).encode(), value
    return None


def translated_metadata(metadata: str, topic_id: str, partition: int, copies: Copies) -> str:
    """Return the metadata of a commit for the target. It is empty unless it holds an application's progress."""
    progress = decode_progress(metadata, uses_record_time=False)
    done = tuple(
        (copies.offset(topic_id, partition, end), time_ms, copies.offset(topic_id, partition, last + 1) - 1)
        for end, time_ms, last in progress.done
    )
    return "" if progress == TimeProgress() else replace(progress, done=done, passed=0).encode()


def _manifest(manifest: Manifest, copies: Copies) -> Manifest:
    def offsets(topic_id: str, given: Mapping[int, int]) -> dict[int, int]:
        return {number: copies.offset(topic_id, number, offset) for number, offset in given.items()}

    def input_part(part: InputPart) -> InputPart:
        # The copy starts at offset 0, which would hide that a rebuild lacks the deleted records.
        has_history = all(
            copies.complete_from(part.topic_id, number) <= part.first_offsets.get(number, 0)
            for number in range(part.partitions)
        )
        return replace(
            part,
            topic_id=copies.topic_id(part.topic_id),
            first_offsets=offsets(part.topic_id, part.first_offsets),
            is_complete=part.is_complete and has_history,
        )

    def store_part(part: StorePart) -> StorePart:
        if part.retired_at is None or not part.retired_at.keys() <= manifest.inputs.keys():
            return replace(part, retired_at=None)
        retired_at = {
            name: offsets(manifest.inputs[name].topic_id, own) for name, own in part.retired_at.items()
        }
        return replace(part, retired_at=retired_at)

    return replace(
        manifest,
        inputs={name: input_part(part) for name, part in manifest.inputs.items()},
        stores={name: store_part(part) for name, part in manifest.stores.items()},
        changelogs={
            name: (copies.topic_id(topic_id), count)
            for name, (topic_id, count) in manifest.changelogs.items()
        },
        partials={
            copies.topic_id(topic_id): [
                replace(each, ends=[copies.offset(topic_id, *end) for end in enumerate(each.ends)])
                for each in earlier
            ]
            for topic_id, earlier in manifest.partials.items()
        },
    )
