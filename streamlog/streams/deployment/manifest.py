"""The records of an application's last deployment, in its stores topic.

    manifest:    the inputs, stores and repartition topics (`Manifest`)
    position:    the committed offsets at the first commit or the last clean stop (`Position`)
    swap:        present while rebuilt changelogs replace the old ones (`Swap`)
    grown:ID     present if the input topic with this ID is known to have gained partitions
    evicted:NAME present if this store has evicted windows; by partition, the last start that a shorter retention evicted,
                 and under -1 the last one that was evicted because its input was deleted. For a stream join, the last
                 timestamp in each partition that was retained only for the join window
    scanned:NAME:PARTITION  the time at which a large input was last searched for the records of this store's windows
    first-pass:  present until the records that existed at the first start have been processed as a backfill
    backfills:   the offsets up to which stores have accepted late records (a list of `Backfill`)
    field:NAME   the ID of this store's changelog, and a field of the keys that some of its keys lack
    outputs:     the version of the steps that has filled each output of a table (see `table_outputs.py`)
    outdated:OUT present if this output topic may have rows that the current steps would not have written

The values are JSON. Add fields only with a default.
"""

from typing import Final, NamedTuple

import msgspec

from streamlog.streams.steps.aggregates.rearrangement import Rearrangement
from streamlog.streams.tasks.store_signatures import note_meanings, stored_entries
lazy from streamlog.client.cluster.cluster import Cluster

MANIFEST: Final = "manifest:"
POSITION: Final = "position:"
SWAP: Final = "swap:"
GROWN: Final = "grown:"
EVICTED: Final = "evicted:"
BACKFILLS: Final = "backfills:"
FIRST_PASS: Final = "first-pass:"
SCANNED: Final = "scanned:"
KEY_FIELD: Final = "field:"
OUTPUTS: Final = "outputs:"
OUTDATED: Final = "outdated:"
MIRRORING: Final = "mirroring:"
FINAL_GRACE_MS: Final = 5_000
"""The default grace period of a new application's final results, for writers that are slightly out of order."""

type Offsets = dict[str, dict[int, int]]
"""Offsets by topic and partition."""


class FilledOutput(msgspec.Struct, frozen=True):
    """The version of a sink that has filled its topic."""

    sink: str
    stores: list[str]
    topic_id: str
    """Empty if a function chooses the topic."""
    code: dict[str, str]


class InputPart(msgspec.Struct, frozen=True, omit_defaults=True):
    """An input topic, as the stores know it."""

    topic_id: str
    partitions: int
    first_offsets: dict[int, int] = {}
    """The stores are not expected to include the records before these offsets."""
    is_complete: bool = True
    """False if stores have results from records before those offsets, or from an earlier topic with this name."""
    may_be_compacted: bool = False
    """Whether the user has accepted that a rebuild sees only what compaction has left."""
    first_partitions: int | None = None
    """If it has gained partitions, how many it had when the stores were created."""


class StorePart(msgspec.Struct, frozen=True, omit_defaults=True):
    """A store that has a changelog."""

    signature: str
    arguments: str = ""
    """The arguments of its steps that the signature leaves out."""
    layout: str = ""
    """The kind of its step and its format. Only a store with the same layout can take over its changelog."""
    is_generated: bool = False
    """Whether its name is derived from the program, so that an edit can change it."""
    inputs: tuple[str, ...] = ()
    """The topics whose records it is computed from. Tables that are only looked up are not among them."""
    upstream: tuple[str, ...] = ()
    """The stores before it."""
    is_retired: bool = False
    retired_at: Offsets | None = None
    """The committed offsets of `inputs` when it left the program, or None if it cannot resume."""
    flaw: str = ""
    """The reason why it cannot resume, unless that is the records which it has missed."""
    code: dict[str, str] = {}
    """The digest of each function that it is computed with."""
    is_lasting: bool = False
    """Whether it keeps its windows as long as their input, whatever retention `arguments` has."""

    @property
    def definition(self) -> tuple[str, str, bool]:
        return self.signature, self.arguments, self.is_lasting


class EarlierPartials(msgspec.Struct, frozen=True):
    """The records that waited in a repartition topic when the aggregates after it changed."""

    ends: list[int]
    """The offset after them in each partition."""
    rearrangement: Rearrangement | None
    """None if they have the forms of a release before 0.1.0 instead."""


class OutputPart(msgspec.Struct, frozen=True):
    """An output that holds the rows of a table."""

    store: str
    code: dict[str, str]
    """Digests of the steps and functions between the store and the output."""
    earlier_stores: tuple[str, ...] = ()
    """The other stores that have written to it since it was last published, the oldest first."""

    @property
    def writers(self) -> tuple[str, ...]:
        return (*self.earlier_stores, self.store)


class Manifest(msgspec.Struct, frozen=True):
    """The parts of the version that was started last, and the stores that earlier versions have left."""

    inputs: dict[str, InputPart] = {}
    stores: dict[str, StorePart] = {}
    moves: dict[str, str] = {}
    """The definition of each repartition topic."""
    renames: dict[str, str] = {}
    """For each store that no longer exists, the one that has taken over its state."""
    changelogs: dict[str, tuple[str, int]] = {}
    """The topic ID and partition count of each store's changelog when the application last started with it."""
    outputs: dict[str, OutputPart] = {}
    partials: dict[str, list[EarlierPartials]] = {}
    """By topic ID, the oldest first."""
    upgraded: list[str] = []
    """The topic IDs of the changelogs whose entries are known to have none of the forms in `old_forms`."""
    accepted: list[str] = []
    """Until the next start, the stores that may lack earlier records, and the inputs whose loss a reset ignores."""
    without_none: list[str] | None = None
    """The stores that date from 0.4.0 and may lack a group for None (see `none_groups.py`). None stands for all."""
    final_grace_ms: int = 0
    """The default grace period of final results. It was 0 up to 0.5.0."""

    @property
    def active(self) -> dict[str, StorePart]:
        return {name: store for name, store in self.stores.items() if not store.is_retired}


class Position(msgspec.Struct, frozen=True):
    """A copy of the committed offsets, which can expire or be reset while the stores remain."""

    offsets: list[tuple[str, str, int, int, str]] = []
    """The topic, topic ID, partition, offset and metadata of each commit."""
    is_final: bool = False
    """Whether nothing has been processed since. Otherwise the offsets are only a lower bound."""
    saved_ms: int = 0
    is_mirrored: bool = False
    """Whether a mirror has copied the application since."""


class Swap(msgspec.Struct, frozen=True):
    """The last step of a rebuild, which can be repeated until it has succeeded."""

    sources: dict[str, str]
    """The topic that holds the new changelog of each store."""
    manifest: Manifest
    skipped: Offsets = {}
    """The offsets to commit for repartition topics, whose waiting records the new changelogs include."""
    progress: list[tuple[str, int, int, str]] = []
    """The topic, partition, offset and metadata of further commits, which move stream times."""
    is_automatic: bool = False
    """Whether a start has begun the rebuild, so that the next start finishes it."""


class Backfill(msgspec.Struct, frozen=True):
    """A grace period that has applied to the input up to some offsets."""

    store: str | None
    """None stands for all stores."""
    grace_ms: int
    ends: Offsets
    """By topic ID instead of name."""


class Recorded(NamedTuple):
    """The contents of a stores topic."""

    signatures: dict[str, str]
    manifest: Manifest | None
    position: Position
    swap: Swap | None
    is_mirrored_in_part: bool
    """Whether a mirror has copied its state, its output and its offsets at different moments."""

    @property
    def final_grace_ms(self) -> int:
        """The default grace period of final results. The first releases recorded only signatures."""
        if self.manifest is not None:
            return self.manifest.final_grace_ms
        return 0 if self.signatures else FINAL_GRACE_MS


def read_recorded(cluster: Cluster, application: str) -> Recorded:
    """Read an application's stores topic, which need not exist."""
    entries = stored_entries(cluster, application)

    def decoded[T](key: str, kind: type[T]) -> T | None:
        return msgspec.json.decode(entries[key], type=kind) if key in entries else None

    return Recorded(
        {name: text for name, text in entries.items() if ":" not in name},
        decoded(MANIFEST, Manifest),
        decoded(POSITION, Position) or Position(),
        decoded(SWAP, Swap),
        MIRRORING in entries,
    )


def write_recorded(cluster: Cluster, application: str, entries: dict[str, object]) -> None:
    """Write signatures and the structs of this module, in order. None deletes an entry."""
    note_meanings(
        cluster,
        application,
        {
            key: value if value is None or isinstance(value, str) else msgspec.json.encode(value).decode()
            for key, value in entries.items()
        },
    )


def read_evictions(cluster: Cluster, application: str) -> dict[str, dict[int, int]]:
    """Return the `evicted:` entry of each store that has one. A plain number names no partition."""
    return {
        key.removeprefix(EVICTED): msgspec.json.decode(text, type=dict[int, int]) if text[0] == "{" else {}
        for key, text in stored_entries(cluster, application).items()
        if key.startswith(EVICTED)
    }


def note_eviction(cluster: Cluster, application: str, store: str) -> None:
    """Record that a store has evicted windows, which its changelog does not show."""
    if store not in read_evictions(cluster, application):
        write_recorded(cluster, application, {EVICTED + store: {}})
