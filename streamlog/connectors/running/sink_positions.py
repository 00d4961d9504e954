"""The positions that a sink stores in its target, and the detection of a topic that was restored since.

    commit the batch's end as the mark --> sink.write(records, positions) --> commit the offsets

A restored topic reuses offsets that the target has passed. The group's commits are restored together with the
topic, so they carry a *mark*: the offset up to which records have been offered to the sink. A stored position
past the mark can only come from records that this cluster does not have, however long the topic is by now.
Delivery then resumes at the mark or, if `backup` or `restore` has recorded it, where the timelines branch.

    NAME TOPIC-PARTITION TOPIC_ID                                  generation 0, which is not registered
    NAME TOPIC-PARTITION TOPIC_ID.GENERATION[.TIMELINE[.PARENT]]   the highest generation is the current one

Each restore starts a generation, so that a sink that names its files after keys and offsets replaces none.
Before a key with a generation is first used, its partition is *registered* in the topic of `flow_registry`.
That distinguishes a group that has expired or was deleted from a copy that is older than the group.

A mirror compares checksums of records instead (`mirror_marks.py`). They would need room in the target, but
users' sinks store exactly one offset per partition.
"""

import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

import msgspec

from streamlog import pitfalls
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.groups.consumer_group import RESET
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.errors import (
    AuthorizationError,
    CommitFailedError,
    StreamlogError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.services.timelines import Timelines
lazy from streamlog.connectors.running.sink import Sink

MARK: Final = "streamlog.offered="
"""The prefix of the mark in a commit's metadata."""
_MOVED: Final = re.compile(re.escape(RESET) + r" (\S+) (\d+) (\d+);")
"""A mirror's commit for a sink that was killed during a batch: the original topic ID and mark, and the new mark."""
_KEY: Final = re.compile(r"(.* [^ .]+)(?:\.(\d+)(?:\.(\w+))?(?:\.(\w+))?)?")


class Position(msgspec.Struct, frozen=True):
    """A partition's next offset in the target, with the parts of its key."""

    place: str
    offset: int
    generation: int = 0
    timeline: str = ""
    parent: str = ""
    """The timeline before `timeline`."""

    @property
    def partition(self) -> TopicPartition:
        topic, _, number = self.place.split(" ")[1].rpartition("-")
        return TopicPartition(topic, int(number))

    @property
    def key(self) -> str:
        return ".".join(
            str(part) for part in (self.place, self.generation, self.timeline, self.parent) if part
        )


class Recovery(Enum):
    """The state in which a sink finds a partition that is assigned to it."""

    NEW = auto()
    """The target has no position, so it needs all records."""
    RESET = auto()
    """A user or a mirror has set the group's offset, which replaces the target's position."""
    INTACT = auto()
    """The topic still has the history that the target has seen, so delivery resumes at the target's position."""
    REWOUND = auto()
    """The target is ahead of a restored topic, so delivery resumes where their histories part."""


class _Commit(NamedTuple):
    """A partition's latest commit, or its start if it has none."""

    place: str
    offset: int
    mark: int


def current_positions(stored: Mapping[str, int]) -> dict[str, Position]:
    """Return the position with the highest generation for each place."""
    positions = [
        Position(parts[1], offset, int(parts[2] or 0), parts[3] or "", parts[4] or "")
        for key, offset in stored.items()
        if (parts := _KEY.fullmatch(key))
    ]
    return {
        position.place: position for position in sorted(positions, key=lambda position: position.generation)
    }


def resume_offset(
    stored: Position, mark: int | None, committed: int, starts: Mapping[str, int], end: int
) -> int:
    """Return the stored offset, or a lower one if the records before it may not be those that were delivered.

    Args:
        stored: The position in the target.
        mark: The group's mark, or `None` if it is unknown.
        committed: The group's offset, or the log start offset if it has none.
        starts: The partition's first offset in each timeline, oldest first.
        end: The log end offset.
    """
    # Each of these is an offset up to which the topic and the target are known to have the same history.
    shared = [] if mark is None else [mark]
    timelines = ["", *starts]
    offsets = list(starts.values())
    if stored.timeline in timelines[:-1]:  # the topic was restored after the position was stored
        shared.append(min(offsets[timelines.index(stored.timeline) :]))
    if not shared and stored.offset <= end:  # nothing suggests a restore
        return stored.offset
    for timeline in starts.keys() & {stored.timeline, stored.parent}:  # one backup may be restored twice
        shared.append(min(offsets[timelines.index(timeline) - 1 :]))
    return min(stored.offset, end, max([committed, *shared]))


def moved_metadata(commit: OffsetAndMetadata, topic_id: str, translate: Callable[[int], int]) -> str:
    """Return the metadata with which a sink adopts its translated offset on a mirror's copy of a topic."""
    if moved := _MOVED.match(commit.metadata):
        return f"{RESET} {moved[1]} {moved[2]} {translate(int(moved[3]))};"
    mark = _mark_of(commit) or 0
    return f"{RESET} {topic_id} {mark} {translate(mark)};" if mark > commit.offset else RESET


class SinkPositions:
    """Keeps the positions in one sink's target and the commits of its group consistent."""

    def __init__(self, cluster: Cluster, name: str, sink: Sink, timelines: Timelines) -> None:
        self._cluster = cluster
        self._name = name
        self._sink = sink
        self._timelines = timelines
        self._stored: dict[str, Position] = {}
        self._commits: dict[TopicPartition, _Commit] = {}
        self._unmarked: dict[TopicPartition, OffsetAndMetadata] = {}
        """The positions of partitions whose commit lacks a mark."""
        self._assignments = 0
        """The number of calls of `resume`, by which `offer` notices a rebalance during its commit."""
        self._can_register = True

    def load(self) -> None:
        """Read the positions from the target."""
        self._stored = current_positions(self._sink.positions())

    def stored_offset(self, tp: TopicPartition) -> int:
        """Return a partition's offset as of the last `load`, or 0."""
        stored = self._stored.get(self.place(tp))
        return 0 if stored is None else stored.offset

    def of_topic(self, topic: str) -> list[Position]:
        """Return the positions in all topics of this name, as of the last call of `load` or `keys`."""
        prefix = f"{self._name} {topic}"
        return [
            at for at in self._stored.values() if at.place.rpartition(" ")[0].rpartition("-")[0] == prefix
        ]

    def keys(self, offsets: Mapping[TopicPartition, int]) -> dict[str, int]:
        """Return offsets by position key. Each partition must have a commit with a mark, or have been reset."""
        places = {tp: self.place(tp) for tp in offsets}
        new = {tp: place for tp, place in places.items() if place not in self._stored}
        is_registered = bool(new) and self._register(new.values())
        for tp, place in new.items():
            self._stored[place] = (
                Position(place, 0, 1, *self._latest_timelines(tp)) if is_registered else Position(place, 0)
            )
        return {self._stored[places[tp]].key: offset for tp, offset in offsets.items()}

    def resume(
        self,
        consumer: Consumer,
        partitions: list[TopicPartition],
        commits: Mapping[TopicPartition, OffsetAndMetadata],
        check_rewind: Callable[[str], object],
    ) -> None:
        """Seek to the loaded positions, after correcting them for resets and restores.

        `check_rewind` is called with each topic that the target is ahead of. It may raise, and nothing is stored then.
        """
        self._assignments += 1
        marks = self._marks(partitions, commits)
        firsts = consumer.beginning_offsets(partitions)
        ends = consumer.end_offsets(partitions)
        resets = {}
        rewound = {}
        branches = {}
        for tp in partitions:
            place = self.place(tp)
            commit = commits.get(tp)
            state, offset = self._recovery(tp, commit, marks.get(tp), firsts[tp], ends[tp])
            # The consumer starts before the commit if an unclean election has truncated the log since.
            if commit is not None and (start := consumer.position(tp)) < min(commit.offset, offset):
                state = Recovery.REWOUND if state is Recovery.INTACT else state
                offset = start
            self._unmarked.pop(tp, None)
            if state is Recovery.RESET:
                resets[tp] = offset
            elif state is not Recovery.NEW and (commit is None or _mark_of(commit) is None):
                self._unmarked[tp] = OffsetAndMetadata(offset)
            if state is Recovery.REWOUND:
                rewound[tp] = self._stored[place].offset, offset
            # After a restore, offsets are used again. They need new keys, and the old mark does not apply to them.
            if state is Recovery.REWOUND or self._has_new_timeline(tp):
                branches[tp] = offset
            mark = offset if tp in branches else max(offset, marks.get(tp, 0))
            self._commits[tp] = _Commit(place, offset, mark)
            if state is not Recovery.NEW or commit is not None:
                consumer.seek(tp, offset)
        for topic in sorted({tp.topic for tp in rewound}):
            check_rewind(topic)
        if rewound:
            self._warn(rewound)
        if branches:
            # A key needs a mark before it is stored. A reset keeps its commit until the target has its offset.
            self._commit(consumer, {tp: OffsetAndMetadata(branches[tp]) for tp in branches.keys() - resets})
            self._branch(branches)
        if resets:
            self._sink.write([], self.keys(resets))
            # Commit before any record is written, so that the reset applies only once.
            self._commit(consumer, {tp: OffsetAndMetadata(offset) for tp, offset in resets.items()})

    def _recovery(
        self, tp: TopicPartition, commit: OffsetAndMetadata | None, mark: int | None, first: int, end: int
    ) -> tuple[Recovery, int]:
        """Return a partition's state, and the offset from which to deliver it."""
        if commit is not None and commit.metadata.startswith(RESET):
            return Recovery.RESET, self._reset_offset(tp, commit)
        stored = self._stored.get(self.place(tp))
        committed = first if commit is None else commit.offset
        if stored is None:
            return Recovery.NEW, min(committed, first)  # the consumer reports a gap before `first`
        if end < stored.offset:  # an open transaction or a new leader may hide records
            end = self._cluster.topic(tp.topic)[tp.partition].log_end_offset
        offset = resume_offset(stored, mark, committed, self._timelines.starts(*tp), end)
        return Recovery.REWOUND if offset < stored.offset else Recovery.INTACT, offset

    def _has_new_timeline(self, tp: TopicPartition) -> bool:
        """Return whether the topic was restored since its key was created, even if no record was lost."""
        stored = self._stored.get(self.place(tp))
        return stored is not None and self._latest_timelines(tp)[0] not in ("", stored.timeline)

    def offer(self, consumer: Consumer, partitions: Collection[TopicPartition]) -> dict[str, int]:
        """Commit the consumer's positions as marks, and return them by key for the sink to store.

        Raises:
            CommitFailedError: The group has rebalanced, so the records may now belong to another member.
        """
        offsets = {tp: consumer.position(tp) for tp in partitions}
        assignments = self._assignments
        raised = {}
        for tp, end in offsets.items():
            place, offset, mark = self._commits[tp]
            if place != self.place(tp):  # the topic was recreated
                place = self.place(tp)
                offset = 0
                mark = 0
            raised[tp] = OffsetAndMetadata(offset)
            self._commits[tp] = _Commit(place, offset, max(mark, end))
        self._commit(consumer, raised)
        if assignments != self._assignments or not offsets.keys() <= set(consumer.assignment):
            raise CommitFailedError("the group rebalanced before a batch was written; it will be read again")
        return self.keys(offsets)

    def commit(self, consumer: Consumer) -> None:
        """Commit the consumer's positions that have moved or have no mark yet."""
        unmarked = {tp: offset for tp, offset in self._unmarked.items() if tp in consumer.assignment}
        with suppress(UnknownTopicOrPartitionError):  # the offsets of the other topics were stored
            self._commit(consumer, unmarked | engine_of(consumer).commits.uncommitted())

    def _commit(self, consumer: Consumer, offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> None:
        marked = {}
        for tp, commit in offsets.items():
            place, _, mark = self._commits[tp]
            marked[tp] = msgspec.structs.replace(commit, metadata=f"{MARK}{max(mark, commit.offset)}")
            self._commits[tp] = _Commit(place, commit.offset, mark)
        if marked:
            consumer.commit(marked)
        for tp in marked:
            self._unmarked.pop(tp, None)

    def _reset_offset(self, tp: TopicPartition, commit: OffsetAndMetadata) -> int:
        """Return the offset of a reset. After a move, it is past the last batch if the target has stored that."""
        moved = _MOVED.match(commit.metadata)
        if moved is None or (original := self._stored.get(f"{self._name} {tp} {moved[1]}")) is None:
            return commit.offset
        self._sink.write([], {original.key: original.offset})  # lets the sink undo an interrupted write
        return int(moved[3]) if original.offset >= int(moved[2]) else commit.offset

    def _marks(
        self, partitions: list[TopicPartition], commits: Mapping[TopicPartition, OffsetAndMetadata]
    ) -> dict[TopicPartition, int]:
        """Return the known marks. The mark is 0 if the cluster is older than the first use of a stored key."""
        marks = {tp: mark for tp, commit in commits.items() if (mark := _mark_of(commit)) is not None}
        unmarked = {tp: self._stored.get(self.place(tp)) for tp in partitions if tp not in marks}
        places = {tp: stored.place for tp, stored in unmarked.items() if stored and stored.generation}
        with suppress(AuthorizationError):
            registered = latest_values(self._cluster) if places else {}
            marks |= {tp: 0 for tp, place in places.items() if _registration(place) not in registered}
        return marks

    def _branch(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Store offsets under the keys of a new generation."""
        old = {tp: self._stored[self.place(tp)] for tp in offsets}
        self._register([stored.place for stored in old.values()])
        # This lets the sink undo an interrupted write under the old keys.
        self._sink.write([], {stored.key: stored.offset for stored in old.values()})
        for tp, stored in old.items():
            position = Position(stored.place, offsets[tp], stored.generation + 1, *self._latest_timelines(tp))
            self._stored[stored.place] = position
        self._sink.write([], self.keys(offsets))

    def _register(self, places: Collection[str]) -> bool:
        """Register partitions, and return whether that worked. The user may not be allowed to."""
        if not self._can_register:
            return False
        try:
            write_values(self._cluster, dict.fromkeys(map(_registration, places), b"true"))
        except StreamlogError as error:
            self._can_register = error.retriable
            return False
        return True

    def _warn(self, rewound: Mapping[TopicPartition, tuple[int, int]]) -> None:
        moves = ", ".join(f"{tp} from offset {old} to {new}" for tp, (old, new) in sorted(rewound.items()))
        pitfalls.warn(
            "sink-topic-restored",
            f"connector {self._name!r}",
            "its target is ahead of the topic, which was restored from an older copy or has lost its latest "
            f"records. So that no new record is skipped, it has rewound {moves}",
            count=sum(old - new for old, new in rewound.values()),
        )

    def place(self, tp: TopicPartition) -> str:
        """Return the start of a partition's keys. It includes the topic ID, so a recreated topic starts over."""
        return f"{self._name} {tp} {self._cluster.topic(tp.topic).topic_id}"

    def _latest_timelines(self, tp: TopicPartition) -> tuple[str, str]:
        """Return the IDs of the current timeline and its parent. That of an original directory is empty."""
        *_, parent, current = "", "", *self._timelines.starts(*tp)
        return current, parent


def _mark_of(commit: OffsetAndMetadata) -> int | None:
    return int(commit.metadata.removeprefix(MARK)) if commit.metadata.startswith(MARK) else None


def _registration(place: str) -> bytes:
    return f"positions:{place}".encode()
