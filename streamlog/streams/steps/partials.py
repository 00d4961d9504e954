"""The data that the two halves of an aggregation exchange, directly or through a repartition topic.

    rows --combine--> Parts     one partial per key and window   --aggregate--> updates of a table
                      Singles   one partial per row              --/

Parts are faster, and are used wherever the order of the rows cannot be observed. Singles are needed if
 1. a later step needs every update, as a join does;
 2. the windows are session or sliding windows;
 3. the rows are repartitioned and late ones must be written to a topic;
 4. the order of the rows affects the result, and they are repartitioned or can be retracted.

A record of a repartition topic has the key and timestamp of a Single. Its value is the MessagePack array
`[starts, added, removed, read]`.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import chain, repeat
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.formats import Bytes
from streamlog.streams.rows.group_reduce import number_keys
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.topology import Operate
from streamlog.streams.rows.typedefs import Partial
from streamlog.streams.steps.aggregates import partial_codec
from streamlog.streams.steps.aggregates.composite import Aggregates, Columns
from streamlog.streams.steps.late_records import Read
lazy from streamlog.streams.tasks.task import Task

NO_WINDOW: Final = (None,)


class WindowPartials(NamedTuple):
    """A batch's partials for one window. The keys are unique."""

    start_ms: int | None
    keys: list[bytes]
    added: Columns
    newest_ms: int
    """The highest timestamp of their rows."""
    removed: Columns | None = None
    """For a table, the partials of the previous rows."""
    by_key: Mapping[bytes, Partial] | None = None
    """The partials of a single aggregate as a mapping, if one exists already."""


class RowPartial(msgspec.Struct, gc=False):
    """The partial that one row adds, or the one that it retracts."""

    key: bytes
    timestamp: int
    order: int
    starts: Sequence[int | None]
    """The starts of its windows, or `NO_WINDOW`."""
    added: Partial = None
    removed: Partial = None
    read: Read | None = None
    """The record itself, if it is written to a topic in case it is late."""


def merged(aggregates: Aggregates, start_ms: int | None, parts: Sequence[WindowPartials]) -> WindowPartials:
    """Combine Parts, in order, into one for the given window. Their keys may repeat."""
    numbers: dict[bytes, int] = {}
    groups = [number_keys(numbers, part.keys) for part in parts]

    def combined(sides: list[Columns | None]) -> Columns | None:
        present = [side for side in sides if side is not None]
        if not present:
            return None
        own = list(chain.from_iterable([group for group, side in zip(groups, sides, strict=True) if side]))
        columns = [list(chain.from_iterable(pieces)) for pieces in zip(*present, strict=True)]
        return aggregates.combined(own, len(numbers), columns)

    added, removed = combined([part.added for part in parts]), combined([part.removed for part in parts])
    return WindowPartials(
        start_ms, list(numbers), added or [], max(part.newest_ms for part in parts), removed
    )


def part_of(aggregates: Aggregates, start_ms: int | None, singles: Sequence[RowPartial]) -> WindowPartials:
    """Combine the Singles of one window, in order."""
    removed = [single.removed for single in singles]
    part = WindowPartials(
        start_ms,
        [single.key for single in singles],
        aggregates.as_columns([single.added for single in singles]),
        max([single.timestamp for single in singles]),
        aggregates.as_columns(removed) if any(partial is not None for partial in removed) else None,
    )
    return part if len(singles) == 1 else merged(aggregates, start_ms, [part])


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[list[int | None], Any, Any, Read | None]).decode


def send_partials(aggregates: Aggregates, task: Task, topic: str) -> Operate:
    """Return a function that writes partials to a repartition topic, under their keys."""
    packer = partial_codec.PartialCodec(aggregates)

    def packed(partials: list[Any]) -> list[Any]:
        return (
            partials
            if packer.are_plain(aggregates.as_columns(partials))
            else list(map(packer.packed, partials))
        )

    def of_singles(singles: Sequence[RowPartial]) -> Bytes:
        added, removed = (
            packed([single.added for single in singles]),
            packed([single.removed for single in singles]),
        )
        starts, reads = [single.starts for single in singles], [single.read for single in singles]
        return list(map(_encode, zip(starts, added, removed, reads, strict=True)))

    def of_part(part: WindowPartials) -> tuple[list[Any], Bytes]:
        starts, added = (part.start_ms,), aggregates.as_rows(part.added)
        removed = [None] * len(added) if part.removed is None else aggregates.as_rows(part.removed)
        if packer.are_plain([*part.added, *(part.removed or ())]):
            whole = list(map(_encode, zip(repeat(starts), added, removed, repeat(None))))
            if max(map(len, whole)) <= partial_codec.PARTIAL_BYTES_MAX:
                return part.keys, [*whole]
        keys, values = [], []
        for key, new, old in zip(part.keys, added, removed, strict=True):
            additions, retractions = packer.pieces(new), packer.pieces(old)
            # Retractions come last, because they may refer to values that the same batch has added.
            sides = [
                *zip(additions[:-1], repeat(None)),
                (additions[-1], retractions[0]),
                *zip(repeat(None), retractions[1:]),
            ]
            keys += [key] * len(sides)
            values += [_encode((starts, *both, None)) for both in sides]
        return keys, [*values]

    def send(given: Sequence[Any]) -> None:
        if isinstance(given[0], RowPartial):
            times = [single.timestamp for single in given]
            task.sends.append(
                OutputRecords(topic, [single.key for single in given], of_singles(given), times)
            )
            return
        keys: list[Any] = []
        values: Bytes = []
        timestamps: list[int] = []
        for part in given:
            own_keys, own_values = of_part(part)
            keys += own_keys
            values += own_values
            timestamps += [part.newest_ms] * len(own_keys)
        task.sends.append(OutputRecords(topic, keys, values, timestamps))

    return send


def receive_partials(aggregates: Aggregates, task: Task) -> Operate:
    """Return a function that reads the records of a repartition topic as Singles."""
    unpacked = partial_codec.PartialCodec(aggregates).unpacked

    def conversions(order: int) -> list[Callable[[Partial], Partial]]:
        tp, offset = task.origin(order)
        earlier = aggregates.earlier_partials.get(tp, ())
        return [convert for end, convert in earlier if offset < end]

    def receive(rows: RowBatch) -> list[RowPartial]:
        encoded: list[Any] = rows.encoded or []
        starts, added, removed, reads = zip(*map(_decode, encoded), strict=True)
        if aggregates.earlier_partials and any(conversions(order) for order in task.origin.lowest_offsets()):
            each = list(map(conversions, rows.order))
            added, removed = tuple(map(unpacked, added, each)), tuple(map(unpacked, removed, each))
        elif aggregates.sent_typed or msgspec.msgpack.Ext in set(map(type, chain(added, removed))):
            added, removed = tuple(map(unpacked, added)), tuple(map(unpacked, removed))
        keys = [key or b"" for key in rows.keys]
        return list(map(RowPartial, keys, rows.timestamps, rows.order, starts, added, removed, reads))

    return receive
