"""Top-N: a table with the first rows of each group in some order, as a list.

Over a stream, only those rows are stored, and of equal rows the earlier one comes first by default. Over a table,
all rows are stored, because any of them can move up when another is updated or deleted. Equal rows are then sorted
by key.
"""

from collections.abc import Iterable, Iterator
from itertools import accumulate, chain, compress
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.formats import Format
from streamlog.streams.rows.group_reduce import LISTS, MAX, number_keys, reduce_groups
from streamlog.streams.rows.sort_order import SortOrder
from streamlog.streams.rows.topology import Node, Operate
from streamlog.streams.rows.typedefs import AggregateState, Value
from streamlog.streams.steps.group_rows import GroupInput, SortedStep
from streamlog.streams.steps.key_by import KeyedInput
from streamlog.streams.steps.keyed_state import Lifetime, Updates, UpdatingStep, add_step
lazy from streamlog.streams.tasks.task import Task

ROW_NUMBER, RANK, DENSE_RANK = "ROW_NUMBER", "RANK", "DENSE_RANK"
_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(tuple[int, list[bytes]]).decode
"""Converts the state of a stream's group to its deadline and its serialized rows."""


class Ranking(NamedTuple):
    """The rows to keep: those whose number is at most `limit`. `numbering` is a SQL function, such as RANK."""

    order: SortOrder
    limit: int
    numbering: str = ROW_NUMBER
    prefers_later: bool = False
    """Whether the later of two equal rows of a stream comes first."""

    def numbers(self, keys: Iterable[object]) -> list[int]:
        """Return the numbers of the rows to keep, given the sort keys of all rows in order."""
        numbers: list[int] = []
        number, previous = 0, None
        for position, key in enumerate(keys, 1):
            if self.numbering == ROW_NUMBER or position == 1 or key != previous:
                number = number + 1 if self.numbering == DENSE_RANK else position
            if number > self.limit:
                break
            numbers.append(number)
            previous = key
        return numbers


class StreamTop(UpdatingStep):
    """The operator of a top-N over a stream. It sorts a batch together with the stored rows of its groups."""

    def __init__(self, task: Task, node: Node, format: Format, ranking: Ranking, lifetime: Lifetime) -> None:
        super().__init__(task, node)
        self._format, self._ranking, self._lifetime = format, ranking, lifetime

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        if self._lifetime.is_limited:
            self.deadlines.extend((group, _unpack(state)[0]) for group, state in entries)

    def apply(self, *inputs: Any) -> Updates:
        (rows,) = inputs
        deadlines = self.expiry_times(self._lifetime, rows, rows.shown)
        if self._lifetime.until is not None:
            rows, deadlines = self.in_time(rows, deadlines)
            if not len(rows):
                return Updates([], [], [])
        numbers: dict[Any, int] = {}
        own_numbers = number_keys(numbers, rows.keys)
        groups = list(numbers)
        ends = reduce_groups(MAX, own_numbers, len(groups), deadlines)
        stored_numbers, data, spans = self._stored(groups, ends)
        values = self._format.decode(data) + rows.shown
        chosen = self._chosen(stored_numbers + own_numbers, len(groups), values, len(data))
        is_changed = [True] * len(groups)
        for number in spans:
            is_changed[number] = max(chosen[number]) >= len(data)
        # Retention counts from a group's last row, even if that row is not among the first.
        is_written = is_changed if self._lifetime.keep_ms is None else [True] * len(groups)
        indexes = list(chain.from_iterable(compress(chosen, is_written)))
        borders = list(accumulate(map(len, compress(chosen, is_written)), initial=0))
        slices = list(map(slice, borders, borders[1:]))
        kept = list(map(values.__getitem__, indexes))
        lists = map(self._format.encode(kept).__getitem__, slices)
        states = list(map(_pack, zip(compress(ends, is_written), lists, strict=True)))
        self.put(list(compress(groups, is_written)), states, rows.newest_ms)
        if self._lifetime.is_limited:
            self.deadlines.extend(zip(groups, ends, strict=True))
        olds: list[Any] = [None] * len(groups)
        for number, span in spans.items():
            olds[number] = values[span]
        afters = list(map(kept.__getitem__, compress(slices, compress(is_changed, is_written))))
        return Updates(list(compress(groups, is_changed)), list(compress(olds, is_changed)), afters)

    def _stored(self, groups: list[bytes], ends: list[int]) -> tuple[list[int], list[Any], dict[int, slice]]:
        """Read the state of some groups, and raise `ends` to their deadlines.

        Returns:
            The index of the group and the bytes of each stored row, and the range of each group's rows.
        """
        states = self.store.entries.values_of(groups)
        numbers: list[int] = []
        data: list[Any] = []
        spans: dict[int, slice] = {}
        for number in compress(range(len(groups)), states):
            deadline_ms, own = _unpack(states[number])
            spans[number] = slice(len(data), len(data) + len(own))
            numbers += [number] * len(own)
            data += own
            if deadline_ms > ends[number]:
                ends[number] = deadline_ms
        return numbers, data, spans

    def _chosen(self, numbers: list[int], count: int, values: list[Value], stored: int) -> list[list[int]]:
        """Return the indexes of the rows to keep for each of `count` groups, given the group of each row.

        The first `stored` rows come from the store, and are already sorted within their groups.
        """
        ranking = self._ranking
        ties = chain(reversed(range(stored, len(values))), range(stored)) if ranking.prefers_later else None
        indexes = ranking.order.indexes(values, ties)
        ranked: list[list[int]] = reduce_groups(
            LISTS, list(map(numbers.__getitem__, indexes)), count, indexes
        )
        if ranking.numbering == ROW_NUMBER:
            for own in compress(ranked, map(ranking.limit.__lt__, map(len, ranked))):
                del own[ranking.limit :]
        else:
            keys = ranking.order.keys(values)
            for own in ranked:
                del own[len(ranking.numbers(map(keys.__getitem__, own))) :]
        return ranked


class FinalTop(StreamTop):
    """The operator of a top-N that emits each group once, when its deadline has passed."""

    def __call__(self, *inputs: RowBatch | None) -> RowBatch | None:
        self.index_restored()
        if inputs[0]:
            self.apply(inputs[0])
        groups: list[Any] = self.deadlines.pop(self.store.catch_up())
        if not groups:
            return None
        states = list(map(_unpack, self.store.entries.values_of(groups)))
        self.expire(groups)
        timestamps = [max(0, deadline_ms + 1 - self.node.delay_ms) for deadline_ms, _ in states]
        values = [self._format.decode(list(data)) for _, data in states]
        return RowBatch(groups, values, None, timestamps, [self.task.last_order] * len(groups))


class TableTop(SortedStep):
    """The operator of a top-N over a table."""

    def __init__(self, task: Task, node: Node, input: GroupInput, ranking: Ranking) -> None:
        super().__init__(task, node, input, ranking.order)
        self._ranking = ranking

    def apply(self, *inputs: Any) -> Updates:
        updates = Updates([], [], [])
        for change in self.reorderings(inputs[0]):
            before = self._first_ids(change.sorted)
            change.apply()
            after = self._first_ids(change.sorted)
            if before != after or not change.changed.keys().isdisjoint(after):
                old, new = self.rows_of(change, before, after)
                if old != new:
                    updates.add(change.group, old or None, new or None)
        return updates

    def _first_ids(self, keys: list[tuple[Any, ...]]) -> list[bytes]:
        count = self._ranking.limit
        if self._ranking.numbering != ROW_NUMBER:
            count = len(self._ranking.numbers(key[:-1] for key in keys))
        return [key[-1] for key in keys[:count]]


def top(
    rows: KeyedInput,
    ranking: Ranking,
    store: str,
    detail: str,
    lifetime: Lifetime = Lifetime(),  # noqa: B008
    key_format: Format | None = None,
    grace_ms: int | None = None,
) -> Node:
    """Add a top-N to the topology.

    Args:
        rows: The input.
        ranking: The rows to keep.
        store: The name of the store.
        detail: The description of the ranking, which is part of the store's signature.
        lifetime: How long the state of a group is kept.
        key_format: The format of the groups. For a stream, it makes the store readable with `results_of`.
        grace_ms: For a stream, emit each group only once, with a timestamp this much before its deadline.
    """

    def open(task: Task, node: Node) -> Operate:
        if rows.is_table:
            return TableTop(task, node, GroupInput(rows, lifetime), ranking)
        return (StreamTop if grace_ms is None else FinalTop)(task, node, rows.format, ranking, lifetime)

    return add_step(
        "top",
        [rows],
        open,
        store=store,
        detail=detail,
        lifetimes=[lifetime],
        is_table=grace_ms is None,
        key_format=None if rows.is_table else key_format,
        delay_ms=0 if grace_ms is None else grace_ms + 1,
        key=key_format,
        prefers_later=ranking.prefers_later,
    )


def results_of(format: Format, states: list[AggregateState]) -> list[Value]:
    """Convert the states of a top-N over a stream to lists of rows."""
    return [None if state is None else format.decode(list(_unpack(state)[1])) for state in states]
