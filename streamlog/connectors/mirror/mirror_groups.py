"""Translate committed offsets from source to target, so that a group can resume without skipping records.

A group that is ahead of the mirror is positioned at the end of the copy. Target offsets only move forward. They
are left alone while the group has members in the target, because consumers that have migrated take precedence.
The metadata of applications and sinks is translated too. That of other groups is not copied.

Based on MirrorMaker 2's checkpoints and offset sync (KIP-382, KIP-545), which can repeat up to a whole sync
interval.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog.client.groups.consumer_group import RESET, SINK_PREFIX, committed_with_metadata, copy_offsets
from streamlog.connectors.mirror.mirror_state import stored_states
from streamlog.connectors.mirror.mirror_topics import Wanted, select_names
from streamlog.connectors.running.sink_readings import copy_readings
from streamlog.errors import CommitFailedError, NonEmptyGroupError
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.moving import COPIED

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from streamlog.connectors.mirror.mirror_copies import Copies
    from streamlog.connectors.mirror.mirror_positions import Place


class GroupOffsets:
    """Copy the committed offsets of consumer groups from the source to the target."""

    def __init__(self, copies: Copies, selection: Wanted) -> None:
        self._source, self._target, self._copies = copies.source, copies.target, copies
        self._selection = selection
        self._synchronized: dict[str, dict[Place, OffsetAndMetadata]] = {}
        """Each group's source offsets at the time it was last synchronized completely."""

    def names(self) -> list[str]:
        """Return the selected groups of the source."""
        return select_names("groups", self._selection, self._source.groups, required=False)

    def copy(self, places: Mapping[TopicPartition, Place]) -> dict[str, dict[TopicPartition, int]]:
        """Commit changed source offsets in the target. Return the offsets that moved, by group."""
        moved: dict[str, dict[TopicPartition, int]] = {}
        for name in self.names():
            committed = self._committed(name, places)
            if not committed or committed == self._synchronized.get(name):
                continue
            group = self._target.consumer_group(name)
            if group.members():
                continue
            present = committed_with_metadata(group, None)
            ahead = {
                place.tp: translated
                for place, commit in committed.items()
                if _is_newer(translated := self._translated(name, place, commit), present.get(place.tp))
            }
            if name.startswith(SINK_PREFIX):
                topics = {tp.topic: place.tp.topic for tp, place in places.items() if place in committed}
                copy_readings(self._source, self._target, name.removeprefix(SINK_PREFIX), topics)
            try:
                if ahead:
                    moved[name] = self._commit(name, ahead)
            except NonEmptyGroupError, CommitFailedError:
                continue  # a member has just joined
            if all(self._copies.has_reached(place, commit.offset) for place, commit in committed.items()):
                self._synchronized[name] = committed
        return moved

    def notes(self, places: Mapping[TopicPartition, Place]) -> Iterator[str]:
        """Describe the groups whose position in the target will not be equivalent to that in the source."""
        for name in self.names():
            if not (committed := self._committed(name, places)):
                continue
            if self._source.consumer_group(name).members():
                yield f"group {name!r}: its further progress; stop it and mirror again before it runs on the target"
            if self._target.consumer_group(name).members():
                yield f"group {name!r}: its offsets, because it has members on the target"
            for place, commit in committed.items():
                if commit.offset < self._copies.complete_from(place.topic_id, place.partition):
                    yield f"group {name!r}: the offsets of {place.tp} that were deleted before it read them"

    def translate(self, place: Place, source_offset: int) -> int:
        """Translate a source offset to a target offset. The result is never past the matching record."""
        return self._copies.offset(place.topic_id, place.partition, source_offset)

    def _committed(self, name: str, places: Mapping[TopicPartition, Place]) -> dict[Place, OffsetAndMetadata]:
        commits = committed_with_metadata(self._source.consumer_group(name), None)
        return {places[tp]: commit for tp, commit in commits.items() if tp in places}

    def _translated(self, name: str, place: Place, commit: OffsetAndMetadata) -> OffsetAndMetadata:
        translations = (
            state.commit_metadata(name, place.topic_id, place.partition, commit)
            for state in stored_states(self._copies)
        )
        return OffsetAndMetadata(self.translate(place, commit.offset), next(filter(None, translations), ""))

    def _commit(
        self, name: str, commits: Mapping[TopicPartition, OffsetAndMetadata]
    ) -> dict[TopicPartition, int]:
        has_metadata = any(commit.metadata for commit in commits.values())
        wanted = {tp: commit.offset for tp, commit in commits.items()}
        offsets = copy_offsets(self._target.consumer_group(name), wanted, dry_run=has_metadata)
        if has_metadata:
            with self._target.consumer(group_id=name, enable_auto_commit=False) as consumer:
                consumer.commit({tp: OffsetAndMetadata(offsets[tp], commits[tp].metadata) for tp in offsets})
        return offsets


def _is_newer(commit: OffsetAndMetadata, present: OffsetAndMetadata | None) -> bool:
    """Return whether a commit is ahead of the target's, or updates the metadata of an earlier mirror."""
    if present is None or commit.offset != present.offset:
        return present is None or commit.offset > present.offset
    is_copied = not present.metadata or present.metadata.startswith(RESET) or f";{COPIED}" in present.metadata
    return is_copied and not present.metadata.startswith(commit.metadata) and commit.metadata != RESET
