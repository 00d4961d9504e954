"""Warn if a lookup on Apache Kafka misses a write of its own process, because it stops at an open transaction."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of
from streamlog.client.reading.log_follower import LogFollower
from streamlog.errors import StreamlogError
from streamlog.record import Record

if TYPE_CHECKING:
    from streamlog.client.backend import RemoteBackend
    from streamlog.client.reading.record_decoder import Spelling
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.core.replica.replica import ReplicaState

WRITES_MAX: Final = 1_000
"""The number of this process's writes after which those that have become visible are dropped."""


class HiddenWrites:
    """The recent writes of this process to one table. It takes no lock, so a write never waits for a lookup."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._writes: dict[tuple[int, int], bytes] = {}
        """The key at each partition and offset."""
        self._writes_max = WRITES_MAX
        self._unstable: tuple[object, set[bytes]] = None, set()
        """The offsets of the partitions with the name of a spelling, and the keys after an open transaction."""

    def note(self, key: bytes, partition: int, offset: int) -> None:
        """Remember a call of `write`."""
        self._writes[partition, offset] = key
        if len(self._writes) > self._writes_max:
            with suppress(StreamlogError):  # the write has succeeded
                self._hidden(LogFollower(self._cluster, self._topic).views()[1])
            self._writes_max = 2 * len(self._writes) + WRITES_MAX

    def note_commits(self) -> None:
        """Remember the transactions that have committed. A lookup calls this before it gets the offsets."""
        connection = cast("RemoteBackend", backend_of(self._cluster))
        for _, partition, offset, key in connection.own_commits.take_rows(self._topic):
            self._writes[partition, offset] = key

    def check(
        self, views: Sequence[ReplicaState], keys: Collection[bytes | None] | None, spelling: Spelling
    ) -> None:
        """Warn if a write of one of some canonical keys is hidden, or any write if `keys` is None."""
        hidden = (spelling.identify(Record(self._topic, key=key)) for key in self._hidden(views))
        if any(keys is None or key in keys for key in hidden):
            self._warn("this process")

    def check_output(self, views: Sequence[ReplicaState], key: bytes | None, spelling: Spelling) -> None:
        """Warn if anyone's change of a key, or of any key, is hidden from a handler that writes to the table."""
        version, keys = self._unstable
        if version != (views, spelling.name):
            keys = {
                spelling.identify(record)
                for number, view in enumerate(views)
                if (count := view.high_watermark - view.last_stable_offset)
                for record in self._cluster.topic(self._topic)[number].read(
                    view.last_stable_offset, count, isolation_level="read_uncommitted"
                )
            }
            self._unstable = (views, spelling.name), keys
        if key in keys or (key is None and keys):
            self._warn("a key in the output of this process() handler")

    def _hidden(self, views: Sequence[ReplicaState]) -> set[bytes]:
        """Drop the writes that are visible, and return the keys of those that follow an open transaction."""
        hidden = set()
        for (number, offset), key in self._writes.copy().items():
            if number >= len(views) or offset < views[number].last_stable_offset:
                self._writes.pop((number, offset), None)
            elif offset < views[number].high_watermark:
                hidden.add(key)
        return hidden

    def _warn(self, writer: str) -> None:
        message = (
            f"a lookup misses a write of {writer}, because a transaction is still open in that partition"
        )
        pitfalls.warn("write-hidden-by-transaction", f"topic {self._topic!r}", message)
