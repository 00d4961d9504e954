"""Combines the output of a batch's chunks and tasks, because each call of the producer syncs the disk."""

from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from streamlog.streams.rows.batch import running_max
from streamlog.streams.rows.records import OutputRecords
lazy from streamlog.record import Headers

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


def merged_by_time(
    tasks: Iterable[list[OutputRecords]], unsorted: Collection[str]
) -> Iterator[OutputRecords]:
    """Merge the output of several tasks by time, except in `unsorted` topics. Each task's records keep their order."""
    parts: dict[str, list[OutputRecords]] = {}
    times: dict[str, list[int]] = {}
    for sends in tasks:
        newest_ms: dict[str, int] = {}
        for send in sends:
            if send.topic in unsorted:
                yield send
            elif send.values:
                own = times.setdefault(send.topic, [])
                own += running_max(_timestamps(send), newest_ms.get(send.topic, -1))
                newest_ms[send.topic] = own[-1]
                parts.setdefault(send.topic, []).append(send)
    for topic, own in times.items():
        send, order = _joined(parts[topic]), sorted(range(len(own)), key=own.__getitem__)
        columns: Any = send.keys, send.values, _timestamps(send), send.headers
        keys, values, timestamps, headers = (some and [some[row] for row in order] for some in columns)
        yield OutputRecords(topic, keys, values, timestamps, None, headers)


def _timestamps(send: OutputRecords) -> list[int]:
    return [send.timestamps] * len(send.values) if isinstance(send.timestamps, int) else send.timestamps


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
        timestamps += _timestamps(part)
        if headers is not None:
            headers += part.headers or [()] * len(part.values)
    return OutputRecords(parts[0].topic, keys, values, timestamps, parts[0].partition, headers)
