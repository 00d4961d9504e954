"""The read and write transactions of an environment. The invariants are in `env`."""

import errno
from collections import deque
from itertools import chain
from struct import error as struct_error
from typing import Any, Final, NoReturn

import lmdb
import msgspec

from streamlog.errors import ClosedError
from streamlog.runtime import platform
lazy from streamlog.storage.env import Environment

type Cursor = lmdb.Cursor[memoryview]

EngineError = (lmdb.Error, struct_error)  # struct_error: a corrupt key or value has the wrong length


class Snapshot(msgspec.Struct, gc=False, eq=False):
    """A read transaction, which sees the store as of one commit. Use it in a short `with` block."""

    environment: "Environment"
    transaction: Any  # lmdb.Transaction[memoryview]; declared as Any so that msgspec need not inspect it
    readers: deque[None] | None

    def get(self, key: bytes) -> bytes | None:
        value: memoryview | None = self.transaction.get(key)
        return None if value is None else bytes(value)

    def cursor(self) -> Cursor:
        cursor: Cursor = self.transaction.cursor()
        return cursor

    def close(self) -> None:
        """End the snapshot, which invalidates all memoryviews from its cursors. Idempotent."""
        readers = self.readers
        if readers is None:
            return
        self.readers = None
        self.transaction.abort()
        self.transaction = _ENDED  # LMDB frees the reader slot only when the last reference is dropped
        readers.pop()
        if self.environment.closing and not readers:
            self.environment._close_engine()

    def __enter__(self) -> Snapshot:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.close()
        if error is not None and isinstance(error, EngineError):
            raise self.environment.named(error) from error


class _Ended:
    """A placeholder for the transaction of a closed snapshot."""

    def get(self, *_: object) -> NoReturn:
        raise ClosedError("this snapshot was closed")

    cursor = get


_ENDED: Final = _Ended()


class WriteTransaction(msgspec.Struct, gc=False, eq=False):
    """The write transaction. End it with `commit()` or `abort()`; after an error, only with `abort()`."""

    environment: "Environment"
    transaction: Any
    id: int
    changes: Any = None
    """The `journal_format.Changes` so far, or None if the store is not journaled."""
    may_defer_sync: bool = False
    """Whether `commit` leaves the journal's sync to a later `Journal.settle`."""

    def put(self, key: bytes, value: bytes) -> None:
        try:
            self.transaction.put(key, value)
        except EngineError as error:
            raise self.environment.named(error) from error
        if self.changes is not None:
            self.changes += (key, bytes(value))

    def put_all(self, entries: list[tuple[bytes, bytes]]) -> None:
        """Store pairs of a key and a value, at half the cost of a `put` for each."""
        try:
            self.transaction.cursor().putmulti(entries)
        except EngineError as error:
            raise self.environment.named(error) from error
        if self.changes is not None:
            self.changes += chain.from_iterable(entries)

    def get(self, key: bytes) -> bytes | None:
        try:
            value: memoryview | None = self.transaction.get(key)
        except EngineError as error:
            raise self.environment.named(error) from error
        return None if value is None else bytes(value)

    def delete(self, key: bytes) -> bool:
        """Remove a key, and return whether it existed."""
        try:
            deleted: bool = self.transaction.delete(key)
        except EngineError as error:
            raise self.environment.named(error) from error
        if deleted and self.changes is not None:
            self.changes += (key, None)
        return deleted

    def delete_at(self, cursor: Cursor) -> None:
        """Remove the key at a cursor, which moves to the next one. LMDB's errors are not translated."""
        if self.changes is not None:
            self.changes += (bytes(cursor.key()), None)
        cursor.delete()

    def cursor(self) -> Cursor:
        """Return a cursor for reading. Use `delete_at` to delete through it."""
        cursor: Cursor = self.transaction.cursor()
        return cursor

    def commit(self) -> None:
        """Commit the transaction.

        If this raises, nothing was stored, unless the error came from a sync that follows the commit.
        """
        environment = self.environment
        journal = environment.journal
        store = environment.journaled
        try:
            if journal is not None and store is not None and self.changes:
                journal.commit(store, self.transaction, self.changes, self.may_defer_sync)
                return
            if journal is not None and store is None:
                journal.sync()  # LMDB syncs this commit, which must not overtake those in the journal
            self.transaction.commit()
        except EngineError as error:
            # Such a commit also syncs the meta page of the previous one, and LMDB does not say which call failed.
            code = platform.errno_of(getattr(error, "code", 0))
            if environment.sync_mode == "normal" and store is None and code == errno.EIO:
                environment._fail_sync(error)
            raise environment.named(error) from error
        if environment._syncs_after_commit:
            environment.sync()

    def abort(self) -> None:
        """Roll back the transaction. This is a no-op after `commit()` or `abort()`."""
        self.transaction.abort()
