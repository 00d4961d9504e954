"""Combines the output of a batch's chunks and tasks, because each call of the producer syncs the disk."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from streamlog.streams.tasks.task import OutputRecords

if TYPE_CHECKING:
    from streamlog.record import Headers

SEND_RECORDS: Final = 10_000
"""The size from which records are sent without waiting for more, while they still fit into the CPU cache."""


def combined(sends: Iterable[OutputRecords]) -> Iterator[OutputRecords]:
    """Concatenate the records for each topic, keeping their order within that topic."""
    waiting: dict[str, tuple[int, list[OutputRecords]]] = {}
    for send in sends:
        count, parts = waiting.get(send.topic) or (0, [])
        if parts and (count >= SEND_RECORDS or parts[0].partition != send.partition):
            yield _joined(parts)
            count, parts = 0, []
        parts.append(send)
        waiting[send.topic] = count + len(send.values), parts
    for _, parts in waiting.values():
        yield _joined(parts)


def _joined(parts: list[OutputRecords]) -> OutputRecords:
    if len(parts) == 1:
        return parts[0]
    keys: list[bytes | None] = []
    values: list[bytes | None] = []
    timestamps: list[int] = []
    headers: list[Headers] | None = [] if any(part.headers for part in parts) else None
    for part in parts:
        keys += part.keys
        values += part.values
        timestamps += (
            [part.timestamps] * len(part.values) if isinstance(part.timestamps, int) else part.timestamps
        )
        if headers is not None:
            headers += part.headers or [()] * len(part.values)
    return OutputRecords(parts[0].topic, keys, values, timestamps, parts[0].partition, headers)
