"""Source connectors, which copy records from a source into a topic exactly once.

A source is a function that takes its last stored position, or `None` on the first run. It yields pairs of a
list of records and the position after them. An empty list means that no data is available. The source is then
polled again after a short delay, unless the connector was asked to stop at the end of the data.
`source.py` has the full interface.

See `source_tasks.py` for partitioned sources, which consist of several such functions.
"""

from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any, Final

from streamlog.client.handles import Handle, name_of
from streamlog.connectors.running.connector import Connector
from streamlog.connectors.running.positions import Position, Positions
from streamlog.connectors.running.request_retries import REQUEST_RETRIES, RequestRetries
from streamlog.connectors.running.source import Source, SourceFunction, as_source
from streamlog.connectors.running.source_part import SourcePart
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.running.options import Options

POLL_MS: Final = 100
"""The minimum delay after an empty poll. It grows so that slow polls take at most a tenth of the time.

A source that sets `has_own_schedule` decides itself when to do any work, and always gets the minimum.
"""


class SourceConnector(Connector):
    """A connector that copies into a topic from one source, or from several in round-robin order."""

    kind = "source"

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        options: Options,
        source: Any,
        topic: str | Handle,
        sources: Mapping[str, SourceFunction] | None = None,
    ) -> None:
        """Create the connector. `sources` maps position names to sources, and defaults to `source` alone."""
        super().__init__(cluster, name, options, source, [name_of(topic)])
        self._topic = topic
        self.sources = {name: source} if sources is None else sources
        self._parts: list[SourcePart] = []
        self._is_backing_off = False

    def check_complete(self) -> None:
        if isinstance(self.subject, Source):
            self.subject.check_complete()

    def offsets(self) -> Position | None:
        """Return the stored position."""
        return Positions(self.cluster, self.name, self.topics[0]).read()

    def alter_offsets(self, position: Position | None) -> None:
        """Replace the stored position. `None` resets the source to the beginning."""
        with SourcePart(self.cluster, self.name, self._topic, self.refusals, lambda _: ()) as part:
            part.replace_position(position)

    def _work_with_retries(self) -> None:
        REQUEST_RETRIES.set(RequestRetries(self._back_off, lambda: self.succeed(0)))
        super()._work_with_retries()

    def _back_off(self, error: Exception) -> bool:
        """Wait inside the source until it may repeat a request, and return whether the connector continues."""
        if self.is_stopping:
            return False
        self._is_backing_off = True
        try:
            self._sleep(self._pause_after(error))
            return self.should_continue()
        finally:
            self._is_backing_off = False

    def _work(self) -> None:
        is_transformed = self._options.transform is not None
        with ExitStack() as stack:
            # Fence all parts before any reads its position, so that none waits for another's transaction.
            self._parts = [
                stack.enter_context(
                    SourcePart(self.cluster, name, self._topic, self.refusals, source, is_transformed)
                )
                for name, source in self.sources.items()
            ]
            self._copy(self._parts)

    def _while_paused(self) -> None:
        if not self._is_backing_off:  # a generator cannot be closed while it runs
            for part in self._parts:
                part.suspend()
        super()._while_paused()

    def _copy(self, parts: list[SourcePart]) -> None:
        clock = self._runtime.clock
        source = as_source(self.subject)
        is_waiting = False
        while parts and self.should_continue():
            is_last_poll = self.is_ending  # read before polling, or newly arrived data could be missed
            began_ms = clock.monotonic_ms()
            has_records = False
            for part in [*parts]:
                count = None if self.is_stopping else part.copy()
                if count is None:
                    parts.remove(part)
                else:
                    self.records += count
                    if not source.is_provisional:
                        self.succeed(0)
                    has_records = has_records or count > 0
            if parts and not has_records:
                is_waiting = is_last_poll and source.expects_more()
                for part in () if is_waiting else parts:
                    part.on_caught_up()
                if is_last_poll and not is_waiting:
                    source.report_unread()
                    return
                poll_ms = 0 if source.has_own_schedule else clock.monotonic_ms() - began_ms
                if is_waiting:  # files age in real time, whatever the cluster's clock
                    self._waiter.wait(POLL_MS)
                else:
                    self._sleep(max(POLL_MS, 9 * poll_ms))
        if is_waiting:
            source.report_unread()
