"""Reuse disk stores after a clean stop, so that the time to start does not depend on their size.

A saved store is a checkpoint that needs no loading: it resumes at its offset, under the rules of `checkpoint.py`.
It cannot lack a tombstone if its changelog has had no records since. In addition:

 1. Each stop writes a random token to the file and to the application's stores topic, and the two must be equal.
    Topic IDs and offsets do not show that a cluster was restored from a backup and then got other records.
 2. The store must have the same signature and retention.
 3. A table that is restored from its topic lacks the rows that its format rejects. It is not reused if that
    format is the application's own code, which may have been edited.

Not implemented: the buffers of stream-stream joins are always rebuilt.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from streamlog.client.services.internals import runtime_of
from streamlog.errors import StreamlogError
from streamlog.runtime import WARNING, Logger
from streamlog.streams.tasks.checkpoint import CheckpointHeader, Checkpoints, LoggedStore, is_long
from streamlog.streams.tasks.store import StoreLayout
from streamlog.streams.tasks.store_signatures import meanings_of, note_meanings, stored_entries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.tasks.disk import DiskRegion
lazy from streamlog.streams.tasks.disk_files import Disks

_BUILT_IN_FORMATS: Final = ("bytes", "str", "json", "msgpack", "int64")


class _SavedStore(msgspec.Struct):
    """The description of a store's region. `grown` and `checkpoint_ms` schedule its next checkpoint."""

    token: str
    signature: str
    head: CheckpointHeader
    layout: StoreLayout
    grown: int
    checkpoint_ms: int


class DiskCheckpoints(Checkpoints):
    """The checkpoints of an application with `store="disk"`, which needs them only if it cannot reuse a store."""

    def __init__(self, program: Program, cluster: Cluster, disks: Disks) -> None:
        super().__init__(program, cluster)
        self._disks = disks
        self._tokens: dict[str, str] = {}

    def load(self, fold: LoggedStore, first_offset: int, end_offset: int) -> int:
        if found := self._disks.saved.pop(_key(fold), None):
            region, saved = found[0], msgspec.msgpack.decode(found[1], type=_SavedStore)
            self._tokens = self._tokens or stored_entries(self._cluster, self._program.name)
            if saved.token != self._tokens.get(_key(fold)):
                return first_offset  # the checkpoint is from the same history
            is_unchanged = fold.spec.source_topic is None and fold.is_at_end(
                saved.head.next_offset, end_offset, self._program.options.exactly_once
            )
            if (
                is_long(end_offset - first_offset)
                and saved.signature == self._signature(fold)
                and self._is_of_log(saved.head, fold, end_offset)
                and (
                    is_unchanged or not self._may_lack_tombstones(saved.head, fold, first_offset, end_offset)
                )
                and fold.store.adopt(region, saved.layout)
            ):
                fold.resume(saved.head)
                fold.grown, fold.made_ms = saved.grown, saved.checkpoint_ms
                return max(first_offset, saved.head.next_offset)
        return super().load(fold, first_offset, end_offset)

    def finish(self, folds: Sequence[LoggedStore]) -> None:
        layouts = {fold: fold.store.layout() for fold in folds if _is_reusable(fold)}
        super().finish([fold for fold in folds if fold not in layouts])
        try:
            if layouts:
                self._save_regions(layouts)
        except StreamlogError as error:
            message = "application %r could not save its disk stores, so its next start rebuilds them: %s"
            Logger("streamlog.streams").log(WARNING, message, self._program.name, error)

    def _save_regions(self, layouts: dict[LoggedStore, StoreLayout]) -> None:
        token = f"{runtime_of(self._cluster).random.getrandbits(128):032x}"
        stores: dict[str, tuple[DiskRegion, bytes]] = {}
        for fold, layout in layouts.items():
            self.keep_up(fold)
            head = self._header(fold, 0)
            saved = _SavedStore(token, self._signature(fold), head, layout, fold.grown, fold.made_ms)
            stores[_key(fold)] = fold.store.disk, msgspec.msgpack.encode(saved)
        program = self._program
        note_meanings(self._cluster, program.name, dict.fromkeys(stores, token), program.topology.inputs)
        self._disks.save(stores)

    def _signature(self, fold: LoggedStore) -> str:
        return f"{meanings_of(self._program).get(fold.spec.name)}, kept for {fold.spec.keep_ms}"


def _is_reusable(fold: LoggedStore) -> bool:
    spec = fold.spec
    has_all_rows = spec.source_topic is None or spec.format.name in _BUILT_IN_FORMATS
    return spec.make is None and has_all_rows and not fold.seed and is_long(fold.next_offset)


def _key(fold: LoggedStore) -> str:
    return f"disk:{fold.spec.name}:{fold.place.partition}"
