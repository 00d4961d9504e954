"""Write the results of a rebuild to the outputs that hold tables.

The rebuild runs the steps up to those outputs too, and keeps the latest result of each key in memory. Only what
differs from the topic is then written, so readers see no history, and publishing twice writes nothing more.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.cluster.record_sizes import any_size
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.deployment.upgrade import read_changelog
from streamlog.streams.rows.topology import Node, Operate, changelog_topic
from streamlog.streams.tasks.key_window_store import ENTRY_MARK

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.tasks.task import Task

_WINDOW_START: Final = re.compile(rb"@(\d+)(?:-\d+)?\Z")


class Publication:
    """The latest results that some sinks have produced during a rebuild."""

    def __init__(self) -> None:
        self.results: dict[str, dict[bytes, tuple[bytes | None, int, Any]]] = {}
        """The value, timestamp and headers for each topic and key."""

    def collecting(self, sink: Node) -> Callable[[Task], Operate]:
        """Return a replacement for the `open` of a sink."""
        open_sink = sink.open

        def open(task: Task) -> Operate:
            write = open_sink(task)

            def operate(rows: Any) -> None:
                count = len(task.sends)
                write(rows)
                for topic, keys, values, times, _, headers in task.sends[count:]:
                    timestamps = [times] * len(keys) if isinstance(times, int) else times
                    results = zip(values, timestamps, headers or [()] * len(keys), strict=True)
                    pairs = zip(keys, results, strict=True)
                    self.results.setdefault(topic, {}).update((k, r) for k, r in pairs if k is not None)

            return operate

        return open

    def first_window_ms(self, topic: str) -> int | None:
        """Return the start of the earliest window among a topic's results."""
        return min(_window_starts(self.results.get(topic, {})).values(), default=None)

    def write(
        self, cluster: Cluster, topic: str, deletable: Collection[bytes] | None, since_ms: int | None
    ) -> None:
        """Make a topic agree with the results, and delete its other keys.

        Args:
            deletable: The only keys that may be deleted, or None for all.
            since_ms: If given, the windows that start at or after this time may be deleted too.
        """
        results = self.results.get(topic, {})
        written: dict[bytes | None, tuple[bytes | None, int]] = {}
        for part in read_committed(cluster, topic, {}, ("key", "value", "timestamp")):
            records = zip(part.values or (), part.timestamps or (), strict=True)
            written.update(zip(part.keys or (), records, strict=True))
        if deletable is not None and since_ms is not None:
            starts = _window_starts(written)
            deletable = {*deletable, *(key for key, start_ms in starts.items() if start_ms >= since_ms)}
        with cluster.producer(**any_size(cluster)) as producer:
            for key, (value, timestamp) in written.items():
                is_stale = value is not None and key is not None and key not in results
                if is_stale and (deletable is None or key in deletable):
                    producer.send(topic, None, key=key, timestamp=timestamp)  # must not advance readers' time
            for key, (value, timestamp, headers) in results.items():
                if value != written.get(key, (None, 0))[0]:
                    producer.send(topic, value, key=key, headers=headers, timestamp=timestamp)
            producer.flush()


def _window_starts(keys: Collection[bytes | None]) -> dict[bytes, int]:
    """Return the start time in each key that names a window."""
    return {key: int(match[1]) for key in keys if key and (match := _WINDOW_START.search(key))}


def result_keys(cluster: Cluster, application: str, stores: Collection[str]) -> set[bytes]:
    """Return the keys under which the rows of some stores are written to outputs."""
    topics = {changelog_topic(application, name) for name in stores}.intersection(cluster.topics)
    return {
        key.replace(ENTRY_MARK, b"@")
        for topic in topics
        for entries, _ in read_changelog(cluster, topic).values()
        for key in entries
    }
