"""The `state` argument of `process` functions and timers. Each call changes it atomically.

    _touched   the current call: its writes, and copies of the mutable values that it has read
    _changed   the calls of this batch that have succeeded
    store      earlier batches. An entry is `[value, expiry time or None]`

A call works on copies, so a failure discards its changes, and changes made in place are stored like any other.

Copying a large value for every record would take quadratic time. Once a batch has read such a value many
times, calls therefore share one copy. If a call that has read it fails, the state returns to a savepoint, and
the successful calls since then are repeated.

Invariant: the result of a batch is the same as if the failed calls had never been made.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from typing import Any, Final

from streamlog.config.durations import duration_ms
from streamlog.streams.rows.aliases import SuggestsNames
from streamlog.streams.rows.copies import copied, is_equal
from streamlog.streams.rows.type_tags import IMMUTABLE, is_builtin
from streamlog.streams.rows.typedefs import Value
from streamlog.values.keys import written_key
lazy from streamlog.streams.tasks.store import Store

type Call = tuple[int, int, Value]
"""The stream time of a call, its index in the batch, and its input."""

_MISSING = sentinel("_MISSING")
SWEEP_CHANGES_MIN: Final = 10_000
"""Expired entries are deleted after this many changes, or half as many as the store has entries if that is more."""
SHARED_READS: Final = 16
SHARED_BYTES: Final = 1_024
"""A value is shared once a batch has read it `SHARED_READS` times and its encoding is larger than this."""
HUGE_BYTES: Final = SHARED_READS * SHARED_BYTES
"""A value that was last written with more bytes than this is shared after its first read in a batch."""


class State(SuggestsNames):
    """The key-value state of a `process` function or a timer. Each partition has its own.

    Values keep their types across restarts. If the function raises an exception, all of its changes are
    discarded, including those that it made in place to a value that it read.

    Attributes:
        now_ms: The stream time, which expiry times are compared with.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.now_ms = 0
        self._touched: dict[bytes, Any] = {}
        self._originals: dict[bytes, Any] = {}
        """The values that the current call has copies of and has not put."""
        self._changed: dict[bytes, Any] = {}
        self._reads: dict[bytes, int] = {}
        self._shared: set[bytes] = set()
        self._lent: set[bytes] = set()
        """The shared keys that the current call has read."""
        self._huge: set[bytes] = set()
        self._savepoint: dict[bytes, Any] = {}
        self._changes_since_sweep = 0

    def __contains__(self, key: object) -> bool:
        return self._entry(written_key(key)) is not None

    def __getitem__(self, key: object) -> Any:
        """Return a key's value, or raise `KeyError`."""
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def get(self, key: object, default: Any = None) -> Any:
        """Return a key's value, or `default` if the key does not exist or has expired."""
        stored_key = written_key(key)
        entry = self._entry(stored_key)
        if entry is None:
            return default
        return entry[0] if type(entry[0]) in IMMUTABLE else self._own_value(stored_key, entry)

    def put(self, key: object, value: Any, ttl: object = None) -> None:
        """Store a value.

        Args:
            key: The key. Keys are compared in their written form, so `5` and `"5"` are the same key.
            value: The value. `None` deletes the key.
            ttl: How long to keep the value, in stream time, such as `"1h"`. By default it never expires.

        Raises:
            SerializationError: The value's type cannot be stored.
        """
        stored_key = written_key(key)
        if type(value) not in IMMUTABLE and stored_key not in self._lent:  # shared values are checked later
            self._check(value)
        expires_ms = None if ttl is None else self.now_ms + duration_ms(ttl, "ttl")
        self._touched[stored_key] = None if value is None else [value, expires_ms]
        if self._originals and self._originals.pop(stored_key, None) is not None:
            self._reads[stored_key] = self._reads.get(stored_key, 0) + 1

    __setitem__ = put

    def delete(self, key: object) -> None:
        """Delete a key if it exists."""
        if key in self:
            self.put(key, None)

    __delitem__ = delete

    def setdefault(self, key: object, default: Any = None, ttl: object = None) -> Any:
        """Return a key's value, after storing `default` as `put` does if the key does not exist."""
        if key not in self:
            self.put(key, default, ttl)
        return self.get(key)

    def pop(self, key: object, default: Any = _MISSING) -> Any:
        """Delete a key and return its value. If it does not exist, return `default` or raise `KeyError`."""
        value = self[key] if default is _MISSING else self.get(key, default)
        self.delete(key)
        return value

    def popitem(self) -> tuple[Any, Any]:
        """Delete some key, and return it with its value. Raise `KeyError` if there is none."""
        for key in self:
            return key, self.pop(key)
        raise KeyError("the state is empty")

    def update(self, other: Mapping[Any, Any] | Iterable[tuple[Any, Any]] = (), /, **named: Any) -> None:
        """Store the items of a mapping or an iterable of pairs, and the keyword arguments."""
        for key, value in dict(other, **named).items():
            self.put(key, value)

    def clear(self) -> None:
        """Delete all keys of this partition."""
        for key in self.keys():
            self.put(key, None)

    def __len__(self) -> int:
        """Count the keys of this partition, which takes time in proportion to their number."""
        return sum(1 for _ in self._entries())

    def __bool__(self) -> bool:
        return any(self._entries())

    def keys(self) -> list[Any]:
        """Return the keys, as in `items`."""
        return list(iter(self))

    def values(self) -> list[Any]:
        """Return the values, in the order of `items`."""
        return [value for _, value in self.items()]

    def __iter__(self) -> Iterator[Any]:
        return (_shown(key) for key, _ in self._entries())

    def items(self) -> Iterator[tuple[Any, Any]]:
        """Iterate over the keys and values. Keys are strings, or bytes if they are not valid UTF-8."""
        for key, entry in self._entries():
            yield _shown(key), entry[0] if type(entry[0]) in IMMUTABLE else self._own_value(key, entry)

    def _entry(self, key: bytes) -> Any:
        """Return a key's current entry, or None if it does not exist or has expired."""
        if key in self._touched:
            entry = self._touched[key]
        else:
            entry = self._changed[key] if key in self._changed else self._store.entries.get(key)
        return None if entry is None or (entry[1] is not None and entry[1] <= self.now_ms) else entry

    def _entries(self) -> Iterator[tuple[bytes, Any]]:
        """Yield the current entries. The caller may change the state while it iterates."""
        for key, found in self._scan():
            entry = self._touched.get(key, found)
            if entry is not None and (entry[1] is None or entry[1] > self.now_ms):
                yield key, entry

    def _scan(self) -> Iterator[tuple[bytes, Any]]:
        newer = self._changed | self._touched
        for key, entry in self._store.entries.scan():
            yield key, newer.pop(key, entry)
        yield from newer.items()

    def _own_value(self, key: bytes, entry: Any) -> Any:
        """Return a mutable value in a form that the current call may change."""
        if key in self._touched:
            return entry[0]
        if key in self._shared:
            self._lent.add(key)
            return entry[0]
        value = copied(entry[0])
        self._originals[key], self._touched[key] = entry[0], [value, entry[1]]
        return value

    def _check(self, value: Any) -> None:
        try:
            if is_builtin(value):
                return
        except RecursionError:
            pass  # the format raises a clearer error
        self._store.format.encode_one(value)

    # -- for the operators ------------------------------------------------------------------------------------

    def _apply[T](
        self,
        calls: Iterable[Call],
        call: Callable[[int, Any], list[T]],
        fail: Callable[[int, Exception], None],
    ) -> list[T]:
        """Make the calls of a batch, and return their concatenated results.

        `call` gets the index and the input. `fail` is called once for each call that raises.
        """
        results: list[T] = []
        log: list[Call] = []  # the successful calls since the savepoint
        saved_count = 0
        for now_ms, index, value in calls:
            self.now_ms, savepoint = now_ms, self._savepoint
            try:
                if self._shared:  # the input is copied because the function may change it
                    log.append((now_ms, index, copied(value)))
                result = call(index, value)
                if self._lent:
                    result = copied(result)
                if self._touched or self._lent:
                    self._accept()
            except Exception as error:
                fail(index, error)
                if log and log[-1][1] == index:
                    log.pop()
                self._touched, self._originals = {}, {}
                if self._lent:
                    results[saved_count:] = self._repeat(log, call, fail)
                continue
            results += result
            if self._savepoint is not savepoint:
                log, saved_count = [], len(results)
        return results

    def _accept(self) -> None:
        """Keep the changes of the call that has just succeeded."""
        touched, reads = self._touched, self._reads
        for key, original in self._originals.items():
            reads[key] = reads.get(key, 0) + 1
            # From time to time an unchanged value is kept, so that it can become shared.
            if reads[key] % SHARED_READS and self._is_unchanged(original, touched[key][0]):
                del touched[key]
        for key, entry in touched.items():  # a value may have been changed in place after it was put
            if entry is not None and type(entry[0]) not in IMMUTABLE and key not in self._lent:
                self._check(entry[0])
        if self._shared:
            self._shared -= touched.keys() - self._lent
            if self._lent:  # other entries must not refer to parts of a shared value
                touched |= {key: copied(touched[key]) for key in touched.keys() - self._lent}
        large = [key for key in touched if key in reads and self._is_worth_sharing(key)] if reads else ()
        self._changed |= touched
        for key in large:
            if not self._shared:
                self._savepoint = dict(self._changed)
            self._changed[key] = copied(self._changed[key])
            self._shared.add(key)
        self._touched, self._originals, self._lent = {}, {}, set()

    def _is_unchanged(self, first: Any, other: Any) -> bool:
        """Return whether two values would be stored alike. Equality ignores the order of a dict, for example."""
        encode = self._store.format.encode_one
        return is_equal(first, other) and encode(first) == encode(other)

    def _is_worth_sharing(self, key: bytes) -> bool:
        entry = self._touched[key]
        if entry is None or key in self._shared:
            return False
        if key in self._huge or self._reads[key] % SHARED_READS:
            return key in self._huge
        return len(self._store.format.encode_one(entry) or b"") > SHARED_BYTES

    def _repeat[T](
        self, log: list[Call], call: Callable[[int, Any], list[T]], fail: Callable[[int, Exception], None]
    ) -> list[T]:
        """Return to the savepoint and repeat the calls since then. Nothing is shared afterwards."""
        now_ms = self.now_ms
        self._changed, self._shared, self._lent = dict(self._savepoint), set(), set()
        results = self._apply(log, call, fail)
        self.now_ms, self._shared = now_ms, set()
        return results

    def _write(self) -> None:
        """Put the batch's changes into the store, and delete expired entries from time to time."""
        entries = self._store.entries
        self._changes_since_sweep += len(self._changed)
        if self._changes_since_sweep > max(SWEEP_CHANGES_MIN, len(entries) // 2):
            self._changes_since_sweep = 0
            for key, entry in self._scan():
                if entry is not None and entry[1] is not None and entry[1] <= self.now_ms:
                    self._changed[key] = None
        for key in self._shared:
            if self._is_unchanged(self._changed[key], entries.get(key)):  # it was only read
                del self._changed[key]
        changed, self._changed, self._reads, self._shared, self._savepoint = self._changed, {}, {}, set(), {}
        if changed:
            # An output may refer to a value, and a later step may change that output.
            values = [
                entry if entry is None or type(entry[0]) in IMMUTABLE else copied(entry)
                for entry in changed.values()
            ]
            encoded = self._store.put(None, list(changed), values, self.now_ms).values
            self._huge.difference_update(changed)
            self._huge.update(
                [key for key, data in zip(changed, encoded, strict=True) if data and len(data) > HUGE_BYTES]
            )


MutableMapping.register(State)


def apply_calls[T](
    state: State | None,
    calls: Iterable[Call],
    call: Callable[[int, Value], list[T]],
    fail: Callable[[int, Exception], None],
) -> list[T]:
    """Make the calls of a batch, store their changes, and return their concatenated results.

    Args:
        state: The state that the calls use, if any.
        calls: The calls, whose stream times must not decrease.
        call: Called with the index and the input of each.
        fail: Called with the index and the exception of each call that raises. It may raise as well.
    """
    if state is not None:
        results = state._apply(calls, call, fail)
        state._write()
        return results
    results = []
    for _, index, value in calls:
        try:
            results += call(index, value)
        except Exception as error:
            fail(index, error)
    return results


def _shown(key: bytes) -> str | bytes:
    try:
        return key.decode()
    except UnicodeDecodeError:
        return key
