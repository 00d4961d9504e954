"""Find out what recovery would do with a directory's journal, and whether it is damaged. Nothing is written.

A power loss can tear or drop any write that was not synced, so replay ends at the first missing entry. That is
damage only if there is evidence that the missing part had been synced:

    one flipped bit             the CRC locates it, so it is corrected and nothing is lost
    a later entry               it says that all entries before it were synced, or refers to a later steady state
    a store with later commits  LMDB commits only after the sync, in a cluster of one broker with sync="full"
    the journal's header        the file was longer when it was last synced
    the UNCLOSED file           the stores need a journal, with this id and at least this steady state
"""

import os
from collections.abc import Iterator
from struct import error as struct_error
from typing import Final

import msgspec

from streamlog.errors import CorruptStoreError
from streamlog.errors.wording import plural
from streamlog.runtime import platform
from streamlog.storage import journal_format as layout
from streamlog.storage.bit_errors import corrected
from streamlog.storage.filesystem import DATA_FILE, METADATA, store_names
from streamlog.storage.journal_format import (
    FRAME,
    JOURNAL_FILE,
    RING_END,
    RING_START,
    JournalEntry,
    SteadyState,
    SteadyStore,
    Unclosed,
)
from streamlog.storage.keys import is_corrupt_batch

SECTOR_BYTES: Final = 512
_SEQUENCE_BYTES: Final = slice(FRAME.size + 1, FRAME.size + 10)
"""The place of the sequence number in an entry's frame. It is random, so MessagePack needs nine bytes for it."""


class Replay(msgspec.Struct):
    """The recovery of one store: restore its steady snapshot, and apply the changes."""

    steady: SteadyStore
    changes: dict[bytes, bytes | None] = {}
    """The last value of each changed key, or None if the key was deleted."""
    commits: int = 0
    stored_commits: int = 0
    """The number of commits after the steady snapshot that the store's file claims to have."""

    @property
    def discarded_commits(self) -> int:
        return self.stored_commits - self.commits


class Inspection(msgspec.Struct):
    """The state of a journal."""

    location: str
    state: SteadyState | None = None
    replays: dict[str, Replay] = {}
    """The stores that need recovery and that the journal matches, by folder."""
    absent: list[str] = []
    """The stores that need recovery but have no file. They are left to the audit."""
    corrections: list[str] = []
    """The parts of the journal in which a flipped bit was corrected."""
    damage: str = ""
    """Why acknowledged records may be lost, and how many."""
    expected_discards: int = 1
    """The number of a store's commits that may be missing from the journal without a power loss."""

    @property
    def needs_recovery(self) -> bool:
        return self.state is not None and bool(self.state.stores)

    def check(self) -> None:
        """Raise CorruptStoreError if the journal is damaged."""
        if self.damage:
            raise CorruptStoreError(
                f"{self.location} was not closed, and its journal cannot recover it: {self.damage}. Nothing was "
                "modified. Put the right files back, restore a backup with `streamlog restore`, or keep what "
                f"is intact with `streamlog repair --dir {self.location}`",
                path=self.location,
            )


_UNKNOWN_EXTENT: Final = "the commits since the last checkpoint (at most a few thousand) may be lost"


def inspect(location: str) -> Inspection:
    """Inspect the journal of a directory that has no owner. Raises OSError."""
    found = Inspection(location)
    unclosed = layout.read_unclosed(location)
    try:
        descriptor = platform.open_descriptor(os.path.join(location, JOURNAL_FILE), os.O_RDONLY)
    except FileNotFoundError:
        found.damage = f"{JOURNAL_FILE} is missing, so {_UNKNOWN_EXTENT}" if unclosed else ""
        return found
    try:
        found.damage = _damage(found, descriptor, unclosed)
    finally:
        os.close(descriptor)
    return found


def _damage(found: Inspection, descriptor: int, unclosed: Unclosed | None) -> str:
    """Fill in the inspection, and describe the damage, if any."""
    header = layout.read_header(descriptor, found.corrections)
    states = layout.read_steady_states(descriptor, found.corrections)
    if unclosed and header and header.journal_id != unclosed.journal_id:
        return f"{JOURNAL_FILE} belongs to another directory, so {_UNKNOWN_EXTENT}"
    if unclosed and not (header and states and states[0].number >= unclosed.steady_number):
        return f"{JOURNAL_FILE} is truncated, overwritten or an older copy, so {_UNKNOWN_EXTENT}"
    if not states:
        return ""
    state = states[0]
    found.state = state
    if not state.stores and len(states) == 2:
        return ""
    if unclosed and state.stores and _has_older_metadata(found.location, unclosed):
        return (
            f"{JOURNAL_FILE} is newer than the stores, as after copying a backup over the directory; its commits "
            "must not be applied to them"
        )
    ring = _Ring(descriptor, state, found.corrections)
    replaced = _plan_replays(found, state, ring.entries)
    discarded = max([0, *(replay.discarded_commits for replay in found.replays.values())])
    # A steady state that fits into a sector cannot be torn, so an unreadable one may be the latest.
    is_slot_lost = len(states) == 1 and state.number > 1 and len(layout.framed(state)) < SECTOR_BYTES - 64
    if ring.has_later_steady_state or (is_slot_lost and discarded):
        found.replays = {}  # the pages of an older steady state may have been reused
        return f"the latest checkpoint in {JOURNAL_FILE} is unreadable, so {_UNKNOWN_EXTENT}"
    if not state.stores:
        return ""
    if replaced:
        return (
            f"{' and '.join(replaced)} is corrupt or was replaced, so the journal's "
            f"{plural(sum(entry.store in replaced for entry in ring.entries), 'commit')} for it cannot be applied"
        )
    missing = max(discarded, ring.later_commits)
    extent = f"the last {plural(missing, 'commit')}" if missing else "any commits from there on"
    size = os.fstat(descriptor).st_size
    if header and size < header.synced_bytes:
        return (
            f"{JOURNAL_FILE} is truncated from {header.synced_bytes} to {size} bytes, so {extent} may be lost"
        )
    # With one broker besides the metadata store, no commit leaves its sync to a later one.
    syncs_first = bool(unclosed and unclosed.syncs_commits and len(store_names(found.location)) == 2)
    if ring.was_synced_further or (syncs_first and discarded > (not ring.ends_in_started_entry)):
        return f"{JOURNAL_FILE} is unreadable at byte {ring.end}, so {extent} may be lost"
    if syncs_first and not layout.read_frame(descriptor, 0, layout.HEADER_START, layout.PendingCommit):
        found.expected_discards = 0
    return ""


def _plan_replays(found: Inspection, state: SteadyState, entries: list[JournalEntry]) -> list[str]:
    """Assign the entries to the stores. Return the stores whose files are not the ones that the state describes."""
    replaced = []
    for steady in state.stores:
        file = os.path.join(found.location, steady.name, DATA_FILE)
        is_folder = os.path.basename(steady.name) == steady.name != os.pardir
        if not (is_folder and os.path.isfile(file) and os.path.getsize(file)):
            found.absent.append(steady.name)
        elif (commits := commits_since(file, steady)) is None:
            replaced.append(steady.name)
        else:
            found.replays[steady.name] = Replay(steady, stored_commits=commits)
    for entry in entries:
        if (replay := found.replays.get(entry.store)) is not None:
            replay.commits += 1
            replay.changes.update(entry.items())
    return replaced


def commits_since(file: str, steady: SteadyStore) -> int | None:
    """Return how many commits a data file has after a snapshot, or None if it does not contain the snapshot.

    One flipped bit in the root page does not make it another file.
    """
    try:
        with open(file, "rb", buffering=0) as opened:
            descriptor = opened.fileno()
            if (
                os.fstat(descriptor).st_size < steady.file_bytes
                or corrected(layout.root_page(descriptor, steady.meta), steady.root_crc) is None
            ):
                return None
            metas = layout.valid_metas(descriptor, layout.page_bytes_of(steady.meta))
    except FileNotFoundError, NotADirectoryError:
        return None
    commits = max([0, *map(layout.transaction_id_of, metas)]) - layout.transaction_id_of(steady.meta)
    if len(metas) < 2 and steady.root_crc:
        return max(commits, 0)  # the root page identifies it, and recovery rewrites the meta pages
    return commits if commits >= 0 and metas else None


def read_newest_meta(file: str) -> bytes | None:
    """Return the meta page contents of a data file's latest commit, or None if it is missing or too short."""
    try:
        with open(file, "rb", buffering=0) as opened:
            return layout.newest_meta(opened.fileno())
    except FileNotFoundError, NotADirectoryError, struct_error:
        return None


def _has_older_metadata(location: str, unclosed: Unclosed) -> bool:
    newest = read_newest_meta(os.path.join(location, METADATA, DATA_FILE))
    return newest is not None and layout.transaction_id_of(newest) < unclosed.metadata_commit


class _Ring:
    """The entries after a steady state up to the first missing one, and what the ring says about later ones."""

    def __init__(self, descriptor: int, state: SteadyState, corrections: list[str]) -> None:
        self._descriptor = descriptor
        self._corrections = corrections
        self.entries: list[JournalEntry] = []
        self.end = state.position
        self._sequence = state.sequence
        self.ends_in_started_entry = False
        while state.stores and (frame := self._next_frame()):
            self.entries.append(frame[0])
            self.end = frame[1]
            self._sequence = self._sequence + 1
        later = list(self._later_entries()) if state.stores else []
        self.later_commits = max([0, *(entry.sequence - self._sequence + 1 for entry in later)])
        self.was_synced_further = any(entry.follows_sync for entry in later)
        first = layout.read_frame(descriptor, RING_START, RING_END, JournalEntry)
        known = [*self.entries, *later, *([first[0]] if first else [])]
        self.has_later_steady_state = any(entry.steady_number > state.number for entry in known)

    def _next_frame(self) -> tuple[JournalEntry, int] | None:
        """An entry follows the previous one, or is at the start of the ring if it did not fit there."""
        starts = (self.end, RING_START)
        for start in starts:
            frame = layout.read_frame(self._descriptor, start, RING_END, JournalEntry)
            if frame and frame[0].sequence == self._sequence:
                return frame
        for start in filter(self._has_next_sequence, starts):
            frame = layout.read_frame(self._descriptor, start, RING_END, JournalEntry, corrects=True)
            if frame and frame[0].sequence == self._sequence and _has_intact_batches(frame[0]):
                self._corrections.append(f"the entry at byte {start}")
                return frame
            self.ends_in_started_entry = True
        return None

    def _has_next_sequence(self, start: int) -> bool:
        """Return whether a frame has the next sequence number, except for one bit, or is merely an older entry."""
        stored = platform.pread(self._descriptor, _SEQUENCE_BYTES.stop, start)[_SEQUENCE_BYTES]
        difference = int.from_bytes(stored, "big") ^ int.from_bytes(
            msgspec.msgpack.encode(self._sequence), "big"
        )
        return difference == 0 or (
            difference.bit_count() == 1
            and layout.read_frame(self._descriptor, start, RING_END, JournalEntry) is None
        )

    def _later_entries(self) -> Iterator[JournalEntry]:
        """Search the ring for the intact entries after the missing one, by the high bytes of their numbers."""
        data = platform.pread(self._descriptor, min(os.fstat(self._descriptor).st_size, RING_END), 0)
        for sequence in (self._sequence, self._sequence + 2**24):
            high_bytes = msgspec.msgpack.encode(sequence)[:6]
            position = RING_START + _SEQUENCE_BYTES.start - 1
            while len(high_bytes) == 6 and (position := data.find(high_bytes, position + 1)) >= 0:
                if int.from_bytes(data[position + 1 : position + 9], "big") > self._sequence:
                    start = position - _SEQUENCE_BYTES.start
                    if frame := layout.read_frame(self._descriptor, start, RING_END, JournalEntry):
                        yield frame[0]


def _has_intact_batches(entry: JournalEntry) -> bool:
    """Check a correction with the batches' own CRCs. In a long torn entry, one bit can fit by chance."""
    return not any(is_corrupt_batch(key, value) for key, value in entry.items() if value is not None)
