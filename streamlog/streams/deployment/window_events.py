"""Correct the outputs of `to_stream(windows=True)`, whose keys do not name their windows.

During a rebuild, a header tells the sinks which window a record comes from. Among the records that a topic already
has, those of a window are recognized by their timestamps.
"""

from bisect import bisect_left
from collections.abc import Callable
from itertools import count
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from streamlog.record import Record
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.topology import Node, Operate
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.deployment.incomplete_windows import Cutoff
lazy from streamlog.streams.tasks.task import Task

HEADER: Final = "__streamlog.window"


class _Window(NamedTuple):
    """A window of one key. Its results have timestamps from `start_ms` to before `end_ms`."""

    start_ms: int
    end_ms: int
    key: bytes


class WindowEvents:
    """The records that the latest update of each window has produced in each topic."""

    def __init__(self) -> None:
        self._updates = count()
        self.results: dict[str, dict[tuple[_Window, Node], tuple[bytes, list[Record]]]] = {}
        """For each topic, window and sink, the number of an update and its records."""

    def marking(self, node: Node) -> Callable[[Task], Operate]:
        """Return a replacement for the `open` of a `to_stream` step."""
        open_step = node.open

        def open(task: Task) -> Operate:
            convert = open_step(task)

            def operate(rows: RowBatch) -> RowBatch:
                events: RowBatch = convert(rows)
                # The keys of sessions and sliding windows have an end, which is inclusive.
                is_inclusive = b"-" in (rows.keys[0] or b"").rpartition(b"@")[2]
                events.headers = [
                    (
                        (
                            HEADER,
                            b"%d %d %d %b"
                            % (next(self._updates), start_ms, end_ms + is_inclusive, key or b""),
                        ),
                    )
                    for key, (start_ms, end_ms, _) in zip(rows.keys, events.shown, strict=True)
                ]
                return events

            return operate

        return open

    def add(self, sink: Node, record: Record) -> bool:
        """Keep a record that a sink has produced. Return False if its window is unknown."""
        if (mark := dict(record.headers).get(HEADER)) is None:
            return False
        update, start, end, key = mark.split(b" ", 3)
        results, place = self.results.setdefault(record.topic, {}), (_Window(int(start), int(end), key), sink)
        if place not in results or results[place][0] != update:
            results[place] = update, []
        results[place][1].append(
            replace(record, headers=tuple(each for each in record.headers if each[0] != HEADER))
        )
        return True

    def corrections(self, cluster: Cluster, topic: str, cutoff: Cutoff | None) -> tuple[list[Record], bool]:
        """Return the records of the windows that differ, and whether the topic has windows without a result."""
        written: dict[bytes | None, list[tuple[int, int, bytes | None]]] = {}
        for part in read_committed(cluster, topic, {}, ("key", "value", "timestamp")):
            rows = zip(part.timestamps or (), part.offsets, part.values or (), strict=True)
            for key, row in zip(part.keys or (), rows, strict=True):
                written.setdefault(key, []).append(row)
        for own in written.values():
            own.sort(key=itemgetter(0))
        stale = {
            (key, time)
            for key, own in written.items()
            for time, _, _ in own
            if not cutoff or time >= cutoff.end_ms
        }
        corrections = []
        results = self.results.get(topic, {})
        current = {
            (each.key, each.timestamp, each.value) for _, records in results.values() for each in records
        }
        for (window, _), (_, records) in sorted(results.items(), key=lambda item: item[0][0]):
            for key in dict.fromkeys(record.key for record in records):
                own, new = written.get(key, []), [record for record in records if record.key == key]
                old = own[bisect_left(own, (window.start_ms,)) : bisect_left(own, (window.end_ms,))]
                stale.difference_update((key, time) for time, _, _ in old)
                old.sort(key=itemgetter(1))
                values = [record.value for record in new]
                while old and old[-1][2] not in values and (key, old[-1][0], old[-1][2]) in current:
                    old.pop()  # the result of an overlapping window
                is_kept = cutoff is not None and window.start_ms <= cutoff.start_ms
                if not is_kept and [value for _, _, value in old[-len(new) :]] != values:
                    corrections += new
        return corrections, bool(stale)
