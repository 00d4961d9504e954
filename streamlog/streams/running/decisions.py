"""Decisions that all processes of an application must share, stored in its stores topic.

The latest record of a key is its value. If several processes propose a value concurrently, the first record
wins. The others write the winning value again, so that it is also the one that compaction keeps.
`app.reset()` deletes the topic, and with it all decisions.
"""

from typing import Final
lazy from collections.abc import Mapping

from streamlog.streams.rows.topology import stores_topic
from streamlog.streams.running.topics import input_topics
from streamlog.streams.tasks.store_signatures import note_meanings
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram

RECORDS_MAX: Final = 2**31 - 1


class Decisions:
    """One process's view of the decisions. Keys contain a colon, so that they differ from store names."""

    def __init__(self, program: RunnableProgram, cluster: Cluster) -> None:
        self._program, self._cluster = program, cluster
        self._next_offset = 0
        self.values: dict[str, str] = {}
        self.catch_up()

    def propose(self, proposals: Mapping[str, str]) -> None:
        """Set each key, unless another process has set it since the last read. `values` has the outcome."""
        if not proposals:
            return
        taken = self.catch_up()
        remaining = {key: value for key, value in proposals.items() if key not in taken}
        if remaining:
            self._write(remaining)
            first = self.catch_up()
            self.values |= first
            self._write({key: first[key] for key, value in remaining.items() if first[key] != value})

    def set(self, key: str, value: str) -> None:
        """Replace a value that no other process may change at this time."""
        self._write({key: value})
        self.values[key] = value

    def _write(self, entries: Mapping[str, str]) -> None:
        note_meanings(self._cluster, self._program.name, entries, input_topics(self._program))

    def catch_up(self) -> dict[str, str]:
        """Apply the new records, and return the first value of each key among them."""
        first: dict[str, str] = {}
        topic = stores_topic(self._program.name)
        if topic in self._cluster.topics:
            partition = self._cluster.topic(topic)[0]
            for record in partition.read(self._next_offset, RECORDS_MAX, isolation_level="read_uncommitted"):
                self._next_offset = record.offset + 1
                if record.key and b":" in record.key and record.value is not None:
                    key = record.key.decode()
                    self.values[key] = record.value.decode()
                    first.setdefault(key, self.values[key])
        return first
