"""Grouped streams and tables, which are aggregated into tables.

stream.group_by(key) [.window(...)] .count("store") | .reduce(...) | .aggregate("store", n=count())
"""

from copy import copy
from typing import Any
lazy from collections.abc import Callable

from streamlog.client.handles import Handle, name_of
from streamlog.errors import ConfigError
from streamlog.streams.rows.aliases import SuggestsNames
from streamlog.streams.rows.async_calls import blocking
from streamlog.streams.rows.copies import read_only
from streamlog.streams.rows.expressions import ColumnFunction, Selector, col
from streamlog.streams.rows.formats import Format
from streamlog.streams.rows.topology import Node
from streamlog.streams.rows.windows import FinalWindows, TimeWindows, Windows
from streamlog.streams.steps.aggregates import Aggregate as AnyAggregate
from streamlog.streams.steps.aggregates import Aggregates, aggregate_with, count, reduce
from streamlog.streams.steps.sessions import KeyWindows
lazy from streamlog.streams.steps.aggregation import add_aggregation, close_together
lazy from streamlog.streams.stream import Stream
lazy from streamlog.streams.table import Table
lazy from streamlog.streams.top_n import TopArguments, WindowTop, top_of_groups


class Grouped[K, V](SuggestsNames):
    """A stream or table whose records are grouped by a key. `group_by` and `group_by_key` return one."""

    def __init__(
        self, of: Stream[Any, V] | Table[Any, V], key: ColumnFunction | None, key_format: Format
    ) -> None:
        self._of = of
        self._key = key
        self._key_format = key_format
        self._windows = _windows_of_table(of) if of.kind == "table" else None  # type: ignore[arg-type]
        self._late: str | None = None

    def window(self, windows: Windows, late: str | Handle | None = None) -> Grouped[K, V]:
        """Aggregate each window of event time separately.

        Args:
            windows: `tumbling("1m")`, `hopping("1m", advance="10s")`, `session("30m")` or `sliding("1m")`.
            late: A topic for records that arrive after their windows have closed. With it, a window closes at
                its end, unless it has a grace period.

        Raises:
            ConfigError: `windows` is invalid, or a table is grouped.
        """
        if not isinstance(windows, Windows):
            raise ConfigError(
                f"invalid window({windows!r}): expected tumbling('1m'), hopping('1m', advance='10s'), "
                "session('30m') or sliding('1m')",
                option="window",
                value=repr(windows),
                allowed="tumbling, hopping, session, sliding",
            )
        if self._is_table:
            raise ConfigError(
                "a table cannot be windowed because it has one value per key; group and window its stream instead",
                option="window",
                value=repr(windows),
                allowed="no window after table.group_by",
            )
        windowed: Grouped[K, V] = Grouped(self._of, self._key, self._key_format)
        windowed._windows, windowed._late = windows, name_of(late)
        return windowed

    def count(self, store: str | None = None) -> Table[K, int]:
        """Count the records of each key.

        Args:
            store: The name of the state store. By default it is derived from what is computed.
        """
        return self.aggregate(store, count())

    def reduce(
        self,
        add: Callable[[Any, Any], Any],
        store: str | None = None,
        subtract: Callable[[Any, Any], Any] | None = None,
        of: Selector = col,
    ) -> Table[K, Any]:
        """Combine the values of each key into one, starting with the first value.

        Args:
            add: A function `(result, value)` that returns the next result.
            store: The name of the state store. By default it is derived from what is computed.
            subtract: For a table, a function `(result, old_value)` that retracts a row that was updated.
            of: An expression or function that selects what to combine. Defaults to the whole value.
        """
        return self.aggregate(store, reduce(add, subtract, of))

    def aggregate(
        self, store: str | AnyAggregate | None = None, one: AnyAggregate | None = None, **named: AnyAggregate
    ) -> Table[K, Any]:
        """Compute one aggregate per key, or a dict of several.

        Args:
            store: The name of the state store. By default it is derived from what is computed.
            one: A single aggregate.
            **named: Several aggregates, by their names in the result.

        Raises:
            ConfigError: An argument is not an aggregate, or cannot retract the updated rows of a table.

        Example:
            ```python
            orders.group_by(col.user).aggregate("spent", sum_(col.price))
            clicks.group_by(col.page).aggregate("pages", n=count(), ms=sum_(col.ms))
            ```
        """
        if isinstance(store, AnyAggregate):
            store, one = one, store
        if store is not None and not isinstance(store, str):
            raise ConfigError(
                f"invalid aggregate({store!r:.80}): expected a store name and aggregates such as count(); for a "
                "custom aggregate, use aggregate_with(initial, add)",
                option="store",
                value=repr(store)[:80],
                allowed="a name, or an aggregate",
            )
        windows = self._windows
        if windows is not None and not (self._is_table or windows.has_grace or self._late):
            windows = copy(windows)  # the program may use its object for other aggregations
            windows.has_default_grace = True
        aggregates = Aggregates(
            one,
            named,
            self._of.value_format,
            is_table=self._is_table,
            allows_members=not isinstance(windows, KeyWindows),
            has_overlaps=isinstance(windows, TimeWindows) and windows.advance_ms < windows.size_ms,
        )
        options = self._of.program.options
        for sample in (getattr(part, "sample", None) for part in aggregates.parts):
            if sample is not None:
                sample.may_discard = options.on_error != "raise" or options.dead_letters is not None
        name = store or self._default_name(aggregates)
        return add_aggregation(
            self._of, name, aggregates, self._key, self._key_format, windows, late=self._late
        )

    def top(
        self, n: int, by: Selector = col, *, smallest: bool = False, store: str | None = None
    ) -> Table[K, list[V]]:
        """Keep the `n` largest values of each key, as a sorted list.

        Args:
            n: The number of values.
            by: An expression or function that computes what is compared. It must always give the same result
                for a value. Values for which it is None are ignored.
            smallest: Whether to keep the smallest values instead.
            store: The name of the state store. By default it is derived from what is computed.

        Raises:
            ConfigError: `n` is not a positive integer.
        """
        arguments = TopArguments(n, by, smallest)
        if self._windows is not None and not self._is_table:
            return self.aggregate(store, WindowTop(arguments))
        return top_of_groups(self._of, self._key, self._key_format, arguments, store)

    def cogroup(
        self,
        add: Callable[[Any, Any], Any],
        *others: tuple[Grouped[K, Any], Callable[[Any, Any], Any]],
        initial: Callable[[], Any],
        store: str | None = None,
        windows: Windows | None = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> Table[K, Any]:
        """Aggregate several streams into one state per key.

        Args:
            add: A function `(state, value)` that returns the next state for a value of this stream.
            *others: The other grouped streams, each paired with its own `add` function.
            initial: A function that returns the first state.
            store: The name of the state store. By default it is derived from what is computed.
            windows: The windows, as in `window`.
            merge: For session windows, a function that combines two states.

        Raises:
            ConfigError: One of the groups is a table.
        """
        adds = [blocking(add), *(blocking(other) for _, other in others)]
        tagged: list[Any] = []
        for number, group in enumerate((self, *(group for group, _ in others))):
            if group._is_table:
                raise ConfigError(
                    f"invalid cogroup({group._of!r:.80}): expected a grouped stream, not a table",
                    option="cogroup",
                    value=repr(group._of)[:80],
                    allowed="stream.group_by(...)",
                )
            stream: Any = group._of if group._key is None else group._of.rekey(group._key.given)  # type: ignore[union-attr]
            tagged.append(stream.map(_tagged(number)))
        merged: Grouped[K, Any] = tagged[0].merge(*tagged[1:]).group_by_key()
        if windows is not None:
            merged = merged.window(windows)
        return merged.aggregate(
            store,
            aggregate_with(initial, lambda state, tagged: adds[tagged[0]](state, tagged[1]), merge=merge),
        )

    @property
    def _is_table(self) -> bool:
        return self._of.kind == "table"

    def _default_name(self, aggregates: Aggregates) -> str:
        """Derive a store name from the store's contents, so that other changes to the program keep it."""
        by = "key" if self._key is None else str(self._key)
        words = f"{aggregates}-by-{by}" + (f"-{self._windows}" if self._windows else "")
        return self._of.program.topology.generated_name(words)


def _windows_of_table(table: Table[Any, Any]) -> Windows | None:
    """Prepare a table to be grouped within its windows, and return those. Raise ConfigError if it cannot be."""
    windows = table.windows
    if windows is None:
        return None
    if not isinstance(windows, TimeWindows):
        raise ConfigError(
            "a table of session or sliding windows cannot be grouped again, because each key has its own "
            "windows; call to_stream() first",
            option="group_by",
            value=repr(table),
            allowed="table.to_stream().group_by(...)",
        )
    node: Node = table.node
    while node.kind not in ("final", "aggregate") and node.parents:
        node = node.parents[0]
    if node.kind != "final":
        return windows
    close_together(table.program, node.parents[0])
    return FinalWindows(windows)


def _tagged(number: int) -> Callable[[Any], list[Any]]:
    return read_only(lambda value: [number, value])
