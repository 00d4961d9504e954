"""A read-only LMDB environment whose snapshots are protected by slots of a `ReaderTable`.

Invariants:
 1. A slot names a commit before the snapshot begins, and the snapshot shows that commit or a later one.
 2. A snapshot shows only a commit that the table calls complete, unless its writer has died or stopped. A
    commit's first page is readable before it has been synced.
"""

import os
import weakref
from collections.abc import Callable
from typing import Any, Final

from streamlog.errors import ClosedError
from streamlog.runtime import ThreadWaiter
from streamlog.storage.filesystem import ENGINE_LOCK, translated
from streamlog.storage.reader_table import IDLE, ReaderTable

RETRIES_AT_ONCE: Final = 8
WAIT_MS_MAX: Final = 1_000


def open_registered(
    path: str, open_engine: Callable[[bool], Any], table_type: type[ReaderTable]
) -> RegisteredStore:
    """Open a store. `open_engine` is called with whether LMDB shall use its own locking."""

    def initialize(keep: Callable[[], object]) -> None:
        with open_engine(True):
            keep()

    with translated(f"open {os.path.join(path, ENGINE_LOCK)}", path):
        table = table_type(path, initialize)
    try:
        return RegisteredStore(open_engine(False), table)
    except BaseException:
        table.close()
        raise


class RegisteredTransaction:
    """The part of `lmdb.Transaction` that a snapshot uses."""

    __slots__ = ("get", "cursor", "id", "_slot", "_store", "_transaction", "__weakref__")

    def __init__(self, store: RegisteredStore, slot: int) -> None:
        self._store = store
        self._slot = slot

    def show(self, transaction: Any) -> None:
        self._transaction = transaction
        self.get = transaction.get
        self.cursor = transaction.cursor
        self.id = transaction.id

    def abort(self) -> None:
        self._transaction.abort()
        slot = self._slot
        self._slot = 0
        if slot:
            self._store.release(slot)


class RegisteredStore:
    """The part of `lmdb.Environment` that a read-only `Environment` uses."""

    def __init__(self, engine: Any, table: ReaderTable) -> None:
        """Wrap an environment that was opened without LMDB's locking."""
        self.info = engine.info
        self.stat = engine.stat
        self.sync = engine.sync
        self.set_mapsize = engine.set_mapsize
        self._engine = engine
        self._table = table
        self._free: list[int] = []
        self._used: dict[int, weakref.ref[RegisteredTransaction]] = {}
        self._incomplete = -1
        """A commit whose writer did not complete it in time."""

    def begin(self, *arguments: object) -> RegisteredTransaction:
        if not self._free:
            self.reader_check()
        try:
            slot = self._free.pop()
        except IndexError:
            slot = self._table.take_slot()
        registered = RegisteredTransaction(self, slot)
        self._used[slot] = weakref.ref(registered)
        try:
            registered.show(self._begin_in(slot, arguments))
        except BaseException:
            self.release(slot)
            raise
        return registered

    def _begin_in(self, slot: int, arguments: tuple[object, ...]) -> Any:
        table = self._table
        waited_for = -1
        attempts = 0
        while True:
            commit = table.newest_commit()
            table.publish(slot, commit)
            transaction = self._engine.begin(*arguments)
            shown = transaction.id()
            if shown < commit:  # the file was replaced while the table was in use
                table.publish(slot, shown)
            if shown <= commit or shown == self._incomplete or table.has_writer_died():
                return transaction
            transaction.abort()
            attempts = attempts + 1 if commit == waited_for else 0
            waited_for = commit
            if attempts > RETRIES_AT_ONCE + WAIT_MS_MAX:
                self._incomplete = shown
            elif attempts > RETRIES_AT_ONCE:
                ThreadWaiter().wait(1)

    def release(self, slot: int) -> None:
        if self._used.pop(slot, None) is not None:
            try:
                self._table.publish(slot, IDLE)
            except ClosedError:
                return  # closing frees all slots
            self._free.append(slot)

    def reader_check(self) -> int:
        """Release the slots of snapshots that an interrupt kept from ending, and return their number."""
        lost = [
            slot
            for slot, user in self._used.copy().items()
            if user() is None and self._used.get(slot) is user
        ]
        for slot in lost:
            self.release(slot)
        return len(lost)

    def readers(self) -> str:
        """Return the open snapshots of all processes, in LMDB's format."""
        self.reader_check()
        own = self._table.id
        rows = [
            (os.getpid() if holder == own else holder, commit) for holder, commit in self._table.snapshots()
        ]
        return "".join(f"{pid} 0 {commit}\n" for pid, commit in rows)

    def close(self) -> None:
        self._engine.close()
        self._used.clear()
        self._table.close()
