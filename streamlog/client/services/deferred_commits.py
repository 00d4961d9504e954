"""Commit the positions of garbage-collected consumers when their cluster is closed.

Closing a cluster auto-commits for every consumer that the application did not close. A consumer that is
garbage-collected earlier must leave its group immediately. It cannot commit at that point, because the
application may still be processing the records of its last poll, so its positions are kept here.
"""

from typing import NamedTuple

from streamlog.errors import StreamlogError
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.consuming.consumer import Consumer, engine_of
lazy from streamlog.client.groups.group_offsets import GroupOffsets
lazy from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.runtime.hooks.pollers import Poller


class _Origin(NamedTuple):
    """The topic ID and committed offset when a position was saved. A change makes the position obsolete."""

    topic_id: object
    committed_offset: int | None


class _Deferred(NamedTuple):
    """A position, and the caller that has polled the records before it."""

    position: "OffsetAndMetadata"
    origin: _Origin
    poller: "Poller | None"


class DeferredCommits:
    """The uncommitted positions of a cluster's garbage-collected consumers, by group."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._groups: dict[str, tuple[GroupOffsets, dict[TopicPartition, _Deferred]]] = {}

    def add(self, consumer: Consumer) -> None:
        """Keep the positions that closing `consumer` would commit. Call this before it leaves its group."""
        group_id, positions = consumer.config.group_id, engine_of(consumer).commits.pending_auto_commit()
        if group_id is None or not positions:
            return
        offsets = GroupOffsets(self._backend, group_id, consumer.config)
        committed = offsets.committed()
        _, kept = self._groups.setdefault(group_id, (offsets, {}))
        for tp, position in positions.items():
            kept[tp] = _Deferred(position, self._origin(tp, committed), engine_of(consumer).poller)

    def discard(self, group_id: str) -> None:
        """Drop the positions of a group whose offsets the application has reset or deleted."""
        self._groups.pop(group_id, None)

    def commit(self) -> None:
        """Commit each position that is not obsolete. A failure is logged, like that of any auto-commit."""
        while self._groups:
            group_id, (offsets, kept) = self._groups.popitem()
            try:
                self._commit_group(offsets, kept)
            except StreamlogError as error:
                message = "group %r will receive the last records of a garbage-collected consumer again: %s"
                Logger("streamlog.consumer").log(WARNING, message, group_id, error)

    def _commit_group(self, offsets: GroupOffsets, kept: dict[TopicPartition, _Deferred]) -> None:
        committed = offsets.committed()
        valid = {
            tp: position
            for tp, (position, origin, poller) in kept.items()
            if origin == self._origin(tp, committed) and (poller is None or poller.is_current())
        }
        if valid:
            offsets.store_positions(valid)

    def _origin(self, tp: TopicPartition, committed: dict[TopicPartition, int]) -> _Origin:
        topic = self._backend.topics.get(tp.topic)
        return _Origin(None if topic is None else topic.topic_id, committed.get(tp))
