"""The rules by which the readers of a table hold back its compaction, like PostgreSQL's replication slots.

    committed offsets + the descriptions of programs --> readers --> without those stalled for 45 days --> holds

1. Every reader holds the tombstones from its committed offset on. A partition without a commit is held whole.
2. A consumer group or queue also holds the replaced versions, until they are too large (`excess_bytes`).
3. A lookup join holds them at any size. So does a program that computes a table for one.
4. A reader is stalled while it has unread records and none of its offsets in the table changes.
"""

from collections.abc import Container, Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

STALLED_DAYS_MAX: Final = 45
"""The time without progress after which a hold ends. It is well above the interval of a monthly job."""
STALLED_MS_MAX: Final = STALLED_DAYS_MAX * 86_400_000
REPLACED_BYTES_MAX: Final = 1 << 30
REPLACED_RATIO_MAX: Final = 10
"""The limits on the replaced rows that a group holds: their size, and their size relative to the live rows."""

type Offsets = Mapping[str, Mapping[int, int]]
"""The committed offsets of one group, by topic and partition."""


class Step(msgspec.Struct, frozen=True):
    name: str


class Program(msgspec.Struct, frozen=True):
    """The fields of a stored `flow_registry.Component` that decide what it holds."""

    kind: str
    name: str
    inputs: tuple[str, ...] = ()
    outputs: tuple[str, ...] = ()
    steps: tuple[Step, ...] = ()
    global_inputs: tuple[str, ...] = ()
    lookups: tuple[str, ...] | None = None

    @property
    def followed(self) -> set[str]:
        """The inputs that it reads with its group."""
        return set(self.inputs).difference(self.global_inputs)

    @property
    def looked_up(self) -> set[str]:
        """The inputs of its lookup joins. If an earlier release has described it, any join may be a lookup."""
        if self.lookups is not None:
            return set(self.lookups)
        return self.followed if any(step.name in ("join", "left_join") for step in self.steps) else set()


class TableReader(msgspec.Struct, frozen=True):
    """A group, queue, application, query or sink that follows a table."""

    kind: str
    name: str
    group_id: str
    offsets: dict[int, int]
    needs_versions: bool = False

    @property
    def is_group(self) -> bool:
        """Whether it is a consumer group or a queue, which gives each record to a handler."""
        return self.kind in ("group", "queue")

    @property
    def key(self) -> str:
        """A unique name. A queue can have the ID of a consumer group."""
        return f"{'queue' if self.kind == 'queue' else 'group'}:{self.group_id}"

    def offset(self, partition: int) -> int:
        return max(0, self.offsets.get(partition, 0))


class Stall(msgspec.Struct, frozen=True, array_like=True):
    """The offsets of a reader that is behind, and since when. Fields may only be added at the end, with a default."""

    offsets: dict[int, int]
    since_ms: int | None = None
    """None if the reader is not behind, and is listed only because of the next field."""
    keeps_versions: bool = True
    """False if the hold on versions has ended for as long as the reader stays at these offsets."""
    has_missed: bool = False
    """Whether the cleaner has removed unread versions, because of their size or their retention."""

    @property
    def expires_ms(self) -> int | None:
        return None if self.since_ms is None else self.since_ms + STALLED_MS_MAX


class Hold(msgspec.Struct, frozen=True):
    """A reader for which compaction waits. `expires_ms` is None while it has read everything."""

    reader: TableReader
    keeps_tombstones: bool
    expires_ms: int | None
    keeps_versions: bool
    has_missed: bool = False


def version_inputs(programs: Mapping[str, Program]) -> dict[str, set[str]]:
    """Return the inputs of which each program needs every version, by group ID."""
    needed = {group_id: program.looked_up for group_id, program in programs.items()}
    writers: dict[str, list[str]] = {}
    for group_id, program in programs.items():
        for topic in program.outputs if program.kind != "group" else ():
            writers.setdefault(topic, []).append(group_id)
    pending = [topic for topics in needed.values() for topic in topics]
    while pending:
        for group_id in writers.pop(pending.pop(), ()):
            needed[group_id] = programs[group_id].followed
            pending += needed[group_id]
    return needed


def readers_by_topic(
    groups: Mapping[str, Offsets], programs: Mapping[str, Program]
) -> dict[str, list[TableReader]]:
    """Return the readers of each topic, given the offsets and the descriptions of consumer groups."""
    # A description outlives its group, whose ID another program may then use for other topics.
    current = {
        group_id: program
        for group_id, program in programs.items()
        if not program.followed.isdisjoint(groups.get(group_id, ()))
    }
    needed = version_inputs(current)
    readers: dict[str, list[TableReader]] = {}
    for group_id, offsets in groups.items():
        program = current.get(group_id) or Program("group", group_id)
        # An edited program keeps its offsets in the topics that it no longer reads.
        topics = program.followed.union(offsets) if program.kind == "group" else program.followed
        for topic in topics:
            needs_versions = program.kind == "group" or topic in needed.get(group_id, ())
            reader = TableReader(
                program.kind, program.name, group_id, dict(offsets.get(topic, {})), needs_versions
            )
            readers.setdefault(topic, []).append(reader)
    return readers


def next_stalls(
    before: Mapping[str, Stall], readers: Iterable[TableReader], behind: Container[str], now_ms: int
) -> dict[str, Stall]:
    """Return the stalls of a table, given the keys of its readers that are behind.

    Committing the same offsets again is no progress.
    """
    stalls = {}
    for reader in readers:
        stall = before.get(reader.key)
        if stall is None or stall.offsets != _progress(reader):
            stall = Stall(_progress(reader))
        if reader.key in behind:
            stalls[reader.key] = stall if stall.since_ms is not None else replace(stall, since_ms=now_ms)
        elif not stall.keeps_versions:
            stalls[reader.key] = replace(stall, since_ms=None)
    return stalls


def with_change(stalls: Mapping[str, Stall], reader: TableReader, **fields: bool) -> dict[str, Stall]:
    """Return the stalls with other values for a reader's flags, which last until it makes progress."""
    return {**stalls, reader.key: replace(stalls.get(reader.key) or Stall(_progress(reader)), **fields)}


def _progress(reader: TableReader) -> dict[int, int]:
    return {partition: offset for partition, offset in reader.offsets.items() if offset > 0}


def active_holds(
    readers: Iterable[TableReader], stalls: Mapping[str, Stall], now_ms: int, *, has_delete_retention: bool
) -> list[Hold]:
    """Return the holds on one table. If the user has set a delete retention, none of them keeps tombstones."""
    holds = []
    for reader in readers:
        stall = stalls.get(reader.key) or Stall({})
        has_expired = stall.expires_ms is not None and stall.expires_ms <= now_ms
        if not has_expired and (reader.needs_versions or not has_delete_retention):
            keeps_versions = reader.needs_versions and stall.keeps_versions
            holds.append(
                Hold(reader, not has_delete_retention, stall.expires_ms, keeps_versions, stall.has_missed)
            )
    return holds


def excess_bytes(replaced_bytes: int, live_bytes: int, *, is_store_full: bool) -> int:
    """Return the size by which the replaced rows that a group holds exceed their limit. Its hold ends above 0."""
    return replaced_bytes - (0 if is_store_full else max(REPLACED_BYTES_MAX, REPLACED_RATIO_MAX * live_bytes))
