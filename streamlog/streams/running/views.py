"""`StoreView`: read the committed contents of a state store from any thread and any process."""

from abc import ABCMeta
from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from contextlib import suppress
from functools import cached_property
from operator import itemgetter
from typing import Any

from streamlog.client.suggestions import Listed
from streamlog.dates import date, datetime
from streamlog.errors import ConfigError, IllegalStateError, StreamlogError
from streamlog.streams.rows.aliases import SuggestsNames
from streamlog.streams.rows.copies import copied, copied_column
from streamlog.streams.rows.event_time import format_time, to_ms
from streamlog.streams.rows.formats import uses_registry
from streamlog.streams.rows.topology import handed_on
from streamlog.streams.rows.windows import TimeWindows, WindowValue
from streamlog.streams.running.store_reader import StoreReader
from streamlog.streams.steps.joins.join_keys import KeyEncoder
from streamlog.streams.steps.sessions import KeyWindows, span_key
from streamlog.streams.tasks.key_window_store import KeyWindowStore
from streamlog.streams.tasks.store import Store, windowed_key
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.values.keys import NULL_KEY, plain_forms, written_key
from streamlog.values.times import timestamp_of
from streamlog.values.zones import to_utc
lazy from streamlog.streams.rows.topology import StoreSpec
lazy from streamlog.streams.rows.windows import Windows
lazy from streamlog.streams.running.runnable import RunnableProgram

_MISSING = sentinel("_MISSING")


class _MappingType(Listed, ABCMeta):
    """The metaclass of a class that derives from both `SuggestsNames` and `Mapping`."""


class StoreView(SuggestsNames, Mapping[Any, Any], metaclass=_MappingType):
    """A read-only mapping of the committed contents of a state store. Get one from `Streams.store`.

    The view is thread-safe, and covers all partitions even if other processes own some of them. It is live:
    each access returns the current state. To copy a store that is being updated, use `dict(store.items())`,
    which reads it only once. The values that it returns are copies, so changing them does not affect the store.

    A windowed store has one entry for each window of a key. Look up its keys with `windows`, and copy it with
    `list(store.items())`, because a dict would keep only one window of each key. If several partitions hold the
    same key, iteration yields it for each, and a lookup raises `IllegalStateError`.

    Every access raises `IllegalStateError` if the application has never run, or has failed in the background.

    Example:
        ```python
        words = app.store("words")
        print(words.get("log", 0), dict(words))
        ```
    """

    def __init__(self, program: RunnableProgram, spec: StoreSpec, is_global: bool = False) -> None:
        self._program = program
        self._spec = spec
        self._results = program.results.get(spec.name, handed_on)
        self._read = StoreReader(program, spec, is_global).read
        self._has_plain_keys = spec.key_format.name in ("str", "bytes")

    def __repr__(self) -> str:
        try:
            return f"<StoreView {self._spec.name!r}, {len(self)} keys>"
        except StreamlogError:
            return f"<StoreView {self._spec.name!r}, not readable>"

    def __getitem__(self, key: object) -> Any:
        """Return the value of a key, or raise `KeyError`."""
        found = self.get(key, _MISSING)
        if found is _MISSING:
            raise KeyError(f"store {self._spec.name!r} has no key {key!r}")
        return found

    def get(self, key: object, default: Any = None) -> Any:
        """Look up a key.

        Args:
            key: The key, either as a value or as its stored bytes.
            default: The result if the key does not exist.

        Returns:
            The key's value, or `default`.

        Raises:
            ConfigError: The store is windowed. Use `windows` instead.
        """
        found = self._stored(key)
        return default if found is _MISSING else copied(found)

    def _stored(self, key: object, allows_shares: bool = False) -> Any:
        """Return a key's value without copying it, or `_MISSING`."""
        if self._spec.windows is not None:
            raise ConfigError(
                f"store {self._spec.name!r} has windows; use windows({key!r}), or list(store.items()) for all keys",
                option="key",
                value=repr(key),
                allowed="store.windows(key, since=..., until=...)",
            )
        encodings = self._encodings(key)

        def look_up(stores: list[Store]) -> Any:
            for stored in encodings:
                states = [
                    state for store in stores if (state := store.entries.committed.get(stored)) is not None
                ]
                if states:
                    return self._results(states[:1])[0], len(states)
            return _MISSING, 0

        value, partitions = self._read(look_up)
        if partitions > 1 and not allows_shares:
            raise IllegalStateError(
                f"{partitions} partitions of store {self._spec.name!r} have their own value for the key {key!r:.80}. "
                "Use items() to list each, or rekey(...) the stream by that key and reset the store"
            )
        return value

    def __contains__(self, key: object) -> bool:
        return self._stored(key, allows_shares=True) is not _MISSING

    def __len__(self) -> int:
        if isinstance(self._spec.windows, KeyWindows):  # these stores count entries, not windows
            return sum(1 for _ in self._pairs())
        # A store's length includes the values of distinct counts, which are not keys.
        return self._read(
            lambda stores: sum(store.key_count if type(store) is Store else len(store) for store in stores)
        )

    def __iter__(self) -> Iterator[Any]:
        return (key for key, _ in self._pairs())

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Mapping):
            return NotImplemented
        if self is other:
            return True
        pairs, others = list(self._pairs()), list(iter(other.items()))
        if isinstance(other, StoreView):
            return pairs == others
        return len(pairs) == len(others) and dict(pairs) == dict(others)

    __hash__ = object.__hash__  # the contents change, so a view is hashed by identity

    def items(self, start: object = None, end: object = None) -> StoreItems:
        """Return the keys and values, sorted by the keys' stored bytes.

        Args:
            start: The first key, inclusive. Defaults to the beginning.
            end: The key to stop at, exclusive. Defaults to no limit.

        Returns:
            A view of `(key, value)` pairs, which also supports `next()`. A windowed store has one pair for
                each window, whose value is a `WindowValue`.
        """
        return StoreItems(self, start, end)

    def values(self) -> ValuesView[Any]:
        """Return a view of the values, in the order of `items`."""
        return _StoreValues(self)

    @cached_property
    def _encode_key(self) -> Callable[[Any], bytes | None]:
        return KeyEncoder(self._spec.key_format.base)

    def _encodings(self, key: object) -> tuple[bytes, ...]:
        """Return the bytes under which a key may be stored.

        A key that was read from a topic is in that topic's format, and one that a step computed is not.
        """
        format = self._spec.key_format.base
        if key is None:
            return (NULL_KEY,)
        if isinstance(key, bytes) and not uses_registry(format):
            return (written_key(key),)
        if format.identify is not None and (respelled := self._encode_key(key)) is not None:
            return (respelled,)
        if self._has_plain_keys:
            return plain_forms(key)
        found: dict[bytes | None, None] = {}
        for encode in (self._encode_key if uses_registry(format) else format.encode_one, written_key):
            try:
                found[encode(key)] = None
            except Exception:
                continue  # the key has no such encoding, and a custom serde may raise any error for it
        if (
            isinstance(key, str) or format.reads_text or self._spec.key_format.is_computed
        ) and not format.is_binary:
            found |= dict.fromkeys(plain_forms(key))
        return tuple(stored for stored in found if stored is not None) or (written_key(key),)

    def _pairs(self, start: object = None, end: object = None) -> Iterator[tuple[Any, Any]]:
        """Yield the keys and values without copying them."""
        low = None if start is None else self._encodings(start)[0]
        high = None if end is None else self._encodings(end)[0]
        for key, value in self._read(lambda stores: sorted(self._committed(stores), key=itemgetter(0))):
            if (low is None or key >= low) and (high is None or key < high):
                yield self._decoded(key), value

    def _decoded(self, stored: bytes) -> Any:
        """Decode a key. A computed one must be hashable, so a list becomes a tuple, and a dict stays text."""
        format = self._spec.key_format
        if format.decode_typed is not None:
            key = format.decode_typed(stored)
            with suppress(TypeError):
                return {tuple(key) if type(key) is list else key}.pop()
        return format.decode_one(stored)

    def _committed(self, stores: list[Store]) -> Iterator[tuple[bytes, Any]]:
        """Yield all keys and values. The windows of a key are in time order."""
        windows = self._spec.windows
        for store in stores:
            if windows is None or isinstance(windows, KeyWindows):
                for key, state in list(store.entries.committed.items()):
                    if windows is None:
                        yield key, self._results([state])[0]
                    else:
                        yield from (
                            (key, self._window(*state)) for state in self._states(store, key, windows)
                        )
                continue
            for start_ms, entries in store.committed_windows():
                for key, state in list(entries.items()):
                    yield key, self._window((start_ms, windows.end_ms(start_ms)), state)

    def _window(self, span: tuple[int, int], state: Any) -> WindowValue:
        return WindowValue(*span, self._results([state])[0])

    def windows(self, key: object, since: object = None, until: object = None) -> list[WindowValue]:
        """Return the windows of a key, sorted by their start time.

        Args:
            key: The key, either as a value or as its stored bytes.
            since: The earliest start time, inclusive, as milliseconds since the epoch, an ISO 8601 string, a
                `date` or a `datetime`. None or `...` means no limit. A time without a zone is in that of the windows.
            until: The latest start time, exclusive, in the same forms.

        Returns:
            The `start_ms`, `end_ms` and `value` of each window.

        Raises:
            ConfigError: The store is not windowed, or has evicted windows in the given range.
        """
        windows = self._spec.windows
        if windows is None:
            raise ConfigError(
                f"store {self._spec.name!r} has no windows; use store[{key!r}]",
                option="key",
                value=repr(key),
                allowed="store[key]",
            )
        encodings = self._encodings(key)
        low = None if since in (None, ...) else _limit_ms(since, windows)
        high = None if until in (None, ...) else _limit_ms(until, windows)
        found = self._read(
            lambda stores: [
                self._window(span, state)
                for stored in encodings
                for store in stores
                for span, state in self._states(store, stored, windows, low or 0, high)
                if (low is None or span[0] >= low) and (high is None or span[0] < high)
            ]
        )
        if low is not None or high is not None:
            self._check_range(encodings, windows, low, found)
        return sorted(map(copied, found), key=lambda window: window.start_ms)

    def _check_range(
        self, keys: tuple[bytes, ...], windows: Windows, low: int | None, found: list[WindowValue]
    ) -> None:
        """Raise if a range begins among the evicted windows or, without a beginning, has no others."""

        def last_evicted_ms(stores: list[Any]) -> int:
            if not any(store.has_evicted or isinstance(store, KeyWindowStore) for store in stores):
                return -1
            own = [store for store in stores if any(self._states(store, key, windows) for key in keys)]
            times = [
                _last_evicted_ms(store, self._spec)
                for store in own or stores
                if store.has_evicted
                or (isinstance(store, KeyWindowStore) and any(map(store.has_expired, keys)))
            ]
            return max(times, default=-1)

        last_ms = self._read(last_evicted_ms)
        # Otherwise an old window outlasts later ones if it has had a late record.
        if not self._spec.is_lasting:
            last_ms = min([last_ms, *(window.start_ms - 1 for window in found)])
        if last_ms < 0:
            return
        start_ms = windows.starts(last_ms)[-1] if isinstance(windows, TimeWindows) else last_ms
        if (not found) if low is None else low <= start_ms:
            raise ConfigError(
                f"store {self._spec.name!r} has evicted windows that start up to {format_time(start_ms)}, so the "
                "requested range is incomplete. Pass since=store.kept_since_ms, or increase keep= and rebuild the "
                f"store with app.reset({self._spec.name!r})",
                option="since",
                value=low,
                allowed="store.kept_since_ms or later",
            )

    @property
    def kept_since_ms(self) -> int:
        """The start time from which all windows are retained. Earlier windows may have expired."""
        spec = self._spec
        times = self._read(lambda stores: [_last_evicted_ms(store, spec) for store in stores if spec.windows])
        return max(times, default=-1) + 1

    def written(
        self,
        start: bytes = b"",
        end: bytes | None = None,
        since_ms: int = 0,
        until_ms: int | None = None,
    ) -> tuple[list[bytes], list[Any]]:
        """Return keys in the form in which the table writes them to a topic, and their values.

        Args:
            start: The first key, inclusive.
            end: The key to stop at, exclusive. Defaults to no limit.
            since_ms: The earliest start time of a window, inclusive.
            until_ms: The latest start time of a window, exclusive. Defaults to no limit.

        Returns:
            A list of keys and a list of values. The key of a window includes its times.
        """
        windows = self._spec.windows

        def chosen(keys: Iterable[bytes]) -> list[bytes]:
            if end == start + b"\0":
                return [start]
            return [key for key in list(keys) if key >= start and (end is None or key < end)]

        def select(store: Store) -> list[tuple[bytes, Any]]:
            committed = store.entries.committed
            if windows is None:
                return [
                    (key, state) for key in chosen(committed) if (state := committed.get(key)) is not None
                ]
            if isinstance(windows, KeyWindows):
                return [
                    (span_key(key, span), state)
                    for key in chosen(committed)
                    for span, state in self._states(store, key, windows)
                    if span[0] >= since_ms and (until_ms is None or span[0] < until_ms)
                ]
            by_key: dict[bytes, list[tuple[bytes, Any]]] = {}
            for start_ms, entries in store.committed_windows(since_ms, _last_start_ms(until_ms)):
                for key in chosen(entries):
                    if (state := entries.get(key)) is not None:
                        by_key.setdefault(key, []).append((windowed_key(key, start_ms), state))
            return [pair for pairs in by_key.values() for pair in pairs]

        found = self._read(lambda stores: [pair for store in stores for pair in select(store)])
        return [key for key, _ in found], copied_column(self._results([state for _, state in found]))

    def _states(
        self, store: Store, key: bytes, windows: Windows, since_ms: int = 0, until_ms: int | None = None
    ) -> Iterable[tuple[tuple[int, int], Any]]:
        """Return the start and end time and the state of each window of a key, at least within a range of starts."""
        if isinstance(windows, KeyWindows):
            aggregates = self._program.aggregates[self._spec.name]
            return windows.found(store.entries.committed.get(key) or [], aggregates).items()
        return [
            ((start_ms, windows.end_ms(start_ms)), state)
            for start_ms, entries in store.committed_windows(since_ms, _last_start_ms(until_ms))
            if (state := entries.get(key)) is not None
        ]


def _last_start_ms(until_ms: int | None) -> int:
    return UNLIMITED if until_ms is None else until_ms - 1


def _last_evicted_ms(store: Store, spec: StoreSpec) -> int:
    """Return the last start of a window that one partition may have evicted."""
    return max(-1 if spec.is_lasting else store.now_ms - (spec.keep_ms or 0), store.closed_ms)


def _limit_ms(given: object, windows: Windows) -> int:
    """Convert a limit of a range of windows to milliseconds since the epoch."""
    time = timestamp_of(given) if isinstance(given, str) else given
    if isinstance(time, date) and not isinstance(time, datetime):
        time = datetime(time.year, time.month, time.day)
    if windows.calendar is not None and isinstance(time, datetime) and time.tzinfo is None:
        time = to_utc(time, windows.calendar.zone)
    return to_ms(time)


class StoreItems(ItemsView[Any, Any]):
    """The result of `StoreView.items`.

    Each loop reads the store again. After a call to `next()`, loops continue from that position instead.
    """

    def __init__(self, view: StoreView, start: object, end: object) -> None:
        super().__init__(view)
        self._view, self._start, self._end = view, start, end
        self._cursor: Iterator[tuple[Any, Any]] | None = None

    def __iter__(self) -> Iterator[tuple[Any, Any]]:
        return self._cursor or (
            (key, copied(value)) for key, value in self._view._pairs(self._start, self._end)
        )

    def __next__(self) -> tuple[Any, Any]:
        self._cursor = iter(self)
        return next(self._cursor)

    def __len__(self) -> int:
        if self._is_plain:
            return len(self._view)
        return sum(1 for _ in self._view._pairs(self._start, self._end))

    def __contains__(self, item: object) -> bool:
        if self._is_plain:
            return isinstance(item, tuple) and len(item) == 2 and super().__contains__(item)
        return any(pair == item for pair in self._view._pairs(self._start, self._end))

    @property
    def _is_plain(self) -> bool:
        return self._start is None and self._end is None and self._view._spec.windows is None


class _StoreValues(ValuesView[Any]):
    """The result of `StoreView.values`. It reads the store once per loop instead of once per key."""

    def __init__(self, view: StoreView) -> None:
        super().__init__(view)
        self._view = view

    def __iter__(self) -> Iterator[Any]:
        return (copied(value) for _, value in self._view._pairs())

    def __contains__(self, value: object) -> bool:
        return value in iter(self)
