"""Let a lookup on Apache Kafka wait for the writes of its own process, which an open transaction can hide."""

from collections.abc import Callable, Collection, Sequence
from typing import cast

from streamlog.client.cluster_core import backend_of, runtime_of
from streamlog.client.groups.row_claims import pause
from streamlog.client.retrying import DEFAULT_TIMEOUT_MS
from streamlog.errors import StreamlogTimeoutError
from streamlog.record import Record
lazy from streamlog.client.backend import RemoteBackend
lazy from streamlog.client.reading.record_decoder import Spelling
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.replica.replica import ReplicaState

type _Writes = dict[tuple[int, int], bytes | None]
"""The key at each partition and offset. None represents any key."""


class HiddenWrites:
    """The writes of this process to one table that no lookup has seen yet. Thread-safe."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._connection = cast("RemoteBackend", backend_of(cluster))
        self._runtime = runtime_of(cluster)
        self._topic = topic
        self._writes: _Writes = {}

    def collect(self) -> None:
        """Take over the writes that have finished. A lookup calls this before it requests the offsets."""
        for _, partition, offset, key in self._connection.own_commits.take_rows(self._topic):
            self._writes[partition, offset] = key

    def wait(
        self,
        request: Callable[[], Sequence[ReplicaState]],
        keys: Collection[bytes | None] | None,
        spelling: Spelling,
    ) -> None:
        """Request the offsets until they show the earlier writes of some canonical keys, or of all if `keys` is None."""
        deadline_ms = self._runtime.clock.monotonic_ms() + DEFAULT_TIMEOUT_MS
        views = request()
        awaited = {
            place: key
            for place, key in self._hidden(self._writes.copy(), views).items()
            if keys is None or key is None or spelling.identify(Record(self._topic, key=key)) in keys
        }
        waited_ms = 0
        while awaited:
            if self._runtime.clock.monotonic_ms() >= deadline_ms:
                raise StreamlogTimeoutError(
                    f"a row that this process has written to {self._topic!r} did not become readable within "
                    f"{DEFAULT_TIMEOUT_MS} ms, because an earlier transaction in its partition is still open",
                    topic=self._topic,
                    timeout_ms=DEFAULT_TIMEOUT_MS,
                    indefinite=False,
                )
            waited_ms += pause(self._runtime, waited_ms)
            awaited = self._hidden(awaited, request())

    def _hidden(self, writes: _Writes, views: Sequence[ReplicaState]) -> _Writes:
        """Return those of some writes that follow an open transaction, and discard the visible ones."""
        hidden = {}
        for (number, offset), key in writes.items():
            if number >= len(views) or offset < views[number].last_stable_offset:
                self._writes.pop((number, offset), None)
            elif offset < views[number].high_watermark:  # otherwise it is more recent than the views
                hidden[number, offset] = key
        return hidden
