"""Translate committed offsets from source to target, so that a group can resume without skipping records.

A group that is ahead of the mirror is positioned at the end of the copy. Target offsets only move forward. They
are left alone while the group has members in the target, because consumers that have migrated take precedence.
The metadata of applications and sinks is translated too. That of other groups is copied as it is.

Based on MirrorMaker 2's checkpoints and offset sync (KIP-382, KIP-545), which can repeat up to a whole sync
interval.
"""

from zlib import crc32
lazy from collections.abc import Collection, Iterator, Mapping

from streamlog.client.groups.consumer_group import RESET, SINK_PREFIX, committed_with_metadata, copy_offsets
from streamlog.connectors.mirror.mirror_applications import program_groups
from streamlog.connectors.mirror.mirror_state import stored_states
from streamlog.connectors.mirror.mirror_topics import Wanted, select_names
from streamlog.connectors.running.sink_readings import copy_readings
from streamlog.errors import CommitFailedError, NonEmptyGroupError
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.moving import COPIED, has_progress
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.connectors.mirror.mirror_copies import Copies
lazy from streamlog.connectors.mirror.mirror_positions import Place


class GroupOffsets:
    """Copy the committed offsets of consumer groups from the source to the target."""

    def __init__(self, copies: Copies, selection: Wanted) -> None:
        self._source, self._target, self._copies = copies.source, copies.target, copies
        self._selection = selection
        self._programs: Collection[str] = ()
        self._synchronized: dict[str, dict[Place, OffsetAndMetadata]] = {}
        """Each group's source offsets at the time it was last synchronized completely."""

    def names(self) -> list[str]:
        """Return the selected groups of the source."""
        return select_names("groups", self._selection, self._source.groups, required=False)

    def copy(
        self, producer: Producer, places: Mapping[TopicPartition, Place]
    ) -> dict[str, dict[TopicPartition, int]]:
        """Commit changed source offsets in the target. Return the offsets that moved, by group."""
        moved: dict[str, dict[TopicPartition, int]] = {}
        self._programs = program_groups(self._source)
        for name in self.names():
            committed = self._committed(name, places)
            if not committed or committed == self._synchronized.get(name):
                continue
            group = self._target.consumer_group(name)
            if group.members():
                continue
            present = committed_with_metadata(group, None)
            translated = {place: self._translated(name, place, commit) for place, commit in committed.items()}
            ahead = {
                place.tp: commit
                for place, commit in translated.items()
                if _is_newer(commit, present.get(place.tp), self._copied_checksum(name, place))
            }
            if name.startswith(SINK_PREFIX):
                topics = {tp.topic: place.tp.topic for tp, place in places.items() if place in committed}
                copy_readings(self._source, self._target, name.removeprefix(SINK_PREFIX), topics)
            try:
                if ahead:
                    moved[name] = self._commit(name, ahead)
            except NonEmptyGroupError, CommitFailedError:
                continue  # a member has just joined
            if checksums := {
                (place, b""): _checksum(commit)
                for place, commit in translated.items()
                if place.tp in ahead and self._has_users_metadata(name, commit)
            }:
                self._copies.positions.store_checksums(producer, f"group {name}", checksums)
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

    def _has_users_metadata(self, name: str, commit: OffsetAndMetadata) -> bool:
        """Return whether a commit has metadata, and that is not from a sink, an application or a query."""
        is_program = name.startswith(SINK_PREFIX) or name in self._programs or has_progress(commit.metadata)
        return bool(commit.metadata) and not (is_program or commit.metadata.startswith("streamlog."))

    def _copied_checksum(self, name: str, place: Place) -> int | None:
        return self._copies.positions.checksums[f"group {name}"].get((place, b""))

    def _translated(self, name: str, place: Place, commit: OffsetAndMetadata) -> OffsetAndMetadata:
        if self._has_users_metadata(name, commit):
            return OffsetAndMetadata(self.translate(place, commit.offset), commit.metadata)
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


def _checksum(commit: OffsetAndMetadata) -> int:
    return crc32(commit.metadata.encode())


def _is_newer(commit: OffsetAndMetadata, present: OffsetAndMetadata | None, copied: int | None) -> bool:
    """Return whether a commit is ahead of the target's, or updates the metadata of an earlier mirror.

    `copied` is the checksum of the user's own metadata that a mirror has committed last.
    """
    if present is None or commit.offset != present.offset:
        return present is None or commit.offset > present.offset
    if copied is not None:
        return _checksum(present) == copied and present.metadata != commit.metadata
    is_copied = not present.metadata or present.metadata.startswith(RESET) or f";{COPIED}" in present.metadata
    return is_copied and not present.metadata.startswith(commit.metadata) and commit.metadata != RESET
