"""A simulated connection that carries one broker's messages to another broker or to the controller.

    send --healthy link, nothing in flight--> delivered immediately
         --link with delay or loss----------> in flight, in order --when due--> delivered or lost

As on a real network, a message in flight still arrives if its sender stops, crashes or learns that its epoch
is stale. Receivers use epochs to detect such stale messages.

Invariants:
 1. Messages arrive at most once and in the order in which they were sent, as over TCP.
 2. On a network without faults, a message is in flight only for as long as delivering it takes.

Not implemented: delays on the way back from the controller. Metadata changes reach brokers immediately.
"""

from collections import deque
from collections.abc import Callable

from streamlog.broker.replication.network import Network, Node, Transit
from streamlog.runtime import Runtime, Service


class MessageLink:
    """A one-way connection from a broker to another node."""

    def __init__(self, runtime: Runtime, network: Network, source: int, target: Node) -> None:
        self._clock = runtime.clock
        self._network = network
        self._link = (source, target)
        self._in_flight: deque[tuple[Transit, Callable[[], object]]] = deque()
        """The messages in flight with their delivery callbacks, in the order in which they were sent."""
        self._service = Service(runtime, f"streamlog-link-{source}-{target}", self.serve)

    def __repr__(self) -> str:
        return f"<MessageLink {self._link[0]} to {self._link[1]}, {len(self._in_flight)} messages in flight>"

    def send(self, deliver: Callable[[], object]) -> None:
        """Call `deliver` when the message arrives, or never if it is lost."""
        network = self._network
        if not self._in_flight and network.is_prompt(*self._link):
            deliver()
            return
        transit = Transit(network, *self._link, self._clock.monotonic_ms())
        self._in_flight.append((transit, deliver))
        self._service.wake()

    def wake(self) -> None:
        """Check the messages in flight again, because the link's delay or the clock has changed."""
        if self._in_flight:
            self._service.wake()

    def close(self) -> None:
        """Close the link and discard the messages in flight."""
        self._service.stop()
        self._in_flight.clear()

    def serve(self, now_ms: int) -> int | None:
        while self._in_flight:
            transit, deliver = self._in_flight[0]
            due_ms = transit.arrival_ms()
            if due_ms > now_ms:
                return due_ms
            if not self._network.loses(*self._link):
                deliver()
            self._in_flight.popleft()  # last, so that a message sent meanwhile cannot overtake it
        return None
