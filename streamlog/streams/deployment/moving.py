"""Rewrite the topic IDs and offsets in an application's records, for a mirror that copies it to another cluster.

A topic without a copy keeps its ID, so one that was recreated is still detected. A new field with an ID or an
offset in `manifest` or `progress` must be added here.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.client.services.moving import StateEntry, StoredState, Translation
from streamlog.record import OffsetAndMetadata
from streamlog.streams.deployment.manifest import (
    BACKFILLS,
    GROWN,
    MANIFEST,
    OUTPUTS,
    POSITION,
    Backfill,
    FilledOutput,
    InputPart,
    Manifest,
    Position,
    StorePart,
)
from streamlog.streams.tasks.progress import TimeProgress, decode_progress

STORES: Final = "-stores"
_STATE_SUFFIXES: Final = ("-changelog", "-repartition")
COPIED: Final = "copied"
"""Follows the terminator of an application's metadata, until the application commits on the target."""


class StreamsState(StoredState):
    """The stores topics of applications, and the event time in their commits."""

    def entries(self, topic_ids: Mapping[str, str]) -> Iterator[tuple[str, Iterator[StateEntry]]]:
        for name, topic_id in topic_ids.items():
            if name.endswith(STORES):
                topic = self.copies.source.topic(name)
                if len(topic) == 1 and "compact" in topic.config["cleanup.policy"]:
                    yield name, self._deployment(name, topic_id)

    def commit_metadata(self, group: str, topic_id: str, partition: int, commit: OffsetAndMetadata) -> str:
        metadata = commit.metadata and translated_metadata(commit.metadata, topic_id, partition, self.copies)
        return metadata and metadata + COPIED

    def _deployment(self, topic: str, topic_id: str) -> Iterator[StateEntry]:
        for key, record in self.copies.source_entries(topic).items():
            if (entry := translated_entry(key, record.value or b"", self.copies)) is not None:
                yield StateEntry(topic_id, *entry, record)


def applications(topics: Collection[str]) -> dict[str, list[str]]:
    """Return the changelogs and repartition topics of each application or query that has a stores topic."""
    found: dict[str, list[str]] = {name.removesuffix(STORES): [] for name in topics if name.endswith(STORES)}
    for topic in topics:
        if topic.endswith(_STATE_SUFFIXES) and (
            owners := [name for name in found if topic.startswith(f"{name}-")]
        ):
            found[max(owners, key=len)].append(topic)
    return found


def translated_entry(key: bytes, value: bytes, copies: Translation) -> tuple[bytes, bytes] | None:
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
        return key, msgspec.json.encode(replace(position, offsets=offsets, is_mirrored=True))
    if name == BACKFILLS:
        backfills = msgspec.json.decode(value, type=list[Backfill])
        return key, msgspec.json.encode([_backfill(backfill, copies) for backfill in backfills])
    if name == OUTPUTS:
        outputs = msgspec.json.decode(value, type=list[FilledOutput])
        moved = [replace(output, topic_id=copies.topic_id(output.topic_id)) for output in outputs]
        return key, msgspec.json.encode(moved)
    if name.startswith(GROWN):
        return (GROWN + copies.topic_id(name.removeprefix(GROWN))).encode(), value
    return None


def has_progress(metadata: str) -> bool:
    """Return whether the metadata of a commit begins exactly as an application writes it."""
    return metadata.startswith(decode_progress(metadata, uses_record_time=False).encode())


def translated_metadata(metadata: str, topic_id: str, partition: int, copies: Translation) -> str:
    """Return the metadata of a commit for the target. It is empty unless it holds an application's progress."""
    progress = decode_progress(metadata, uses_record_time=False)
    done = tuple(
        (copies.offset(topic_id, partition, end), time_ms, copies.offset(topic_id, partition, last + 1) - 1)
        for end, time_ms, last in progress.done
    )
    return "" if progress == TimeProgress() else replace(progress, done=done, passed=0).encode()


def _backfill(backfill: Backfill, copies: Translation) -> Backfill:
    ends = {
        copies.topic_id(topic_id): {
            number: copies.offset(topic_id, number, end) for number, end in own.items()
        }
        for topic_id, own in backfill.ends.items()
    }
    return replace(backfill, ends=ends)


def _manifest(manifest: Manifest, copies: Translation) -> Manifest:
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
