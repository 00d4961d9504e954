"""A clock for tests with real threads, which runs in real time and can also jump ahead.

A frozen clock would keep timed waits from ever ending; use the simulation for fully virtual time. After a
jump, threads that sleep until a deadline are woken, so retention, transaction timeouts and offset expiry take
effect.

A jump moves the time of data, and connections stay in real time (`runtime.clock.connection_clock`). So it closes no
idle connection, and ends no session of a group member or a healthy broker. The skipped time does count against a
broker that is paused, crashed or cut off from the controller, and toward the delay of a slow disk or link.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import cast

from streamlog.config.durations import Seconds, parse_duration
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.errors import ConfigError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import SystemClock
lazy from streamlog.client.scheduling.mover import wake_movers
lazy from streamlog.cluster.cluster import BrokerCluster


class MovingClock:
    """A clock that follows the system clock and that a test can move ahead.

    Use it to test retention, transaction timeouts, offset expiry and scheduled jobs without waiting.
    Connections stay in real time, so advancing the clock neither closes them nor evicts members from groups. It does
    expire the session of a crashed, paused or isolated broker.

    Example:
        ```python
        clock = MovingClock()
        with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
            clock.advance(7 * 24 * 3600)  # one week later
        ```
    """

    def __init__(self) -> None:
        self.real = SystemClock()
        """The clock of connections, which is never moved. For internal use."""
        self._ahead_ns = 0
        self._wall_ahead_ns = 0
        self.clusters: list[BrokerCluster] = []
        """The open clusters that use this clock."""

    def __repr__(self) -> str:
        return f"<MovingClock {self._ahead_ns / 1e9:g} s ahead>"

    def monotonic_ns(self) -> int:
        """Return the monotonic time in nanoseconds. It never decreases, and its origin is arbitrary."""
        return self.real.monotonic_ns() + self._ahead_ns

    def monotonic_us(self) -> int:
        """Return the monotonic time in microseconds."""
        return self.monotonic_ns() // 1_000

    def monotonic_ms(self) -> int:
        """Return the monotonic time in milliseconds."""
        return self.monotonic_ns() // 1_000_000

    def wall_ns(self) -> int:
        """Return the wall-clock time, used for record timestamps, in nanoseconds since the epoch."""
        return self.real.wall_ns() + self._ahead_ns + self._wall_ahead_ns

    def wall_ms(self) -> int:
        """Return the wall-clock time in milliseconds since the epoch."""
        return self.wall_ns() // 1_000_000

    def skipped_ms(self) -> int:
        """Return the total time that `advance` has skipped. For internal use."""
        return self._ahead_ns // 1_000_000

    @property
    def wall_ahead_ms(self) -> int:
        """The lead of the wall-clock time over the system's. For internal use."""
        return (self._ahead_ns + self._wall_ahead_ns) // 1_000_000

    def advance(self, seconds: Seconds) -> None:
        """Move the monotonic and wall-clock times ahead immediately, and wake the clusters' timers.

        Args:
            seconds: The time to skip, as seconds, a `timedelta` or a string such as `"8d"`.

        Raises:
            ConfigError: `seconds` is negative or not a number.
        """
        if (ms := parse_duration(seconds)) is not None:
            seconds = ms / 1000
        if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not seconds >= 0:
            raise ConfigError(
                f"invalid seconds={seconds!r} for advance(): expected a number >= 0; "
                "use set_wall_ms() to set the wall clock back",
                option="seconds",
                value=seconds,
                allowed="a number >= 0",
            )
        for cluster in list(self.clusters):
            cluster.housekeeping.note_stalls()
        skipped_ns = int(seconds * 1_000_000_000)
        self._ahead_ns += skipped_ns
        for cluster in list(self.clusters):
            # A lone broker has no lease, and accessing its controller would make it need one.
            if cluster.is_replicated and cluster.peers.has_members:
                cluster.peers.skip_sessions(skipped_ns // 1_000_000)
        for cluster in list(self.clusters):
            _wake(cluster)
        self._wake_queues()

    def set_wall_ms(self, wall_ms: int) -> None:
        """Set the wall-clock time, forward or back, without affecting monotonic time or deadlines.

        Args:
            wall_ms: The new time, in milliseconds since the epoch.
        """
        self._wall_ahead_ns += (wall_ms - self.wall_ms()) * 1_000_000
        self._wake_queues()

    def _wake_queues(self) -> None:
        """Wake the movers of scheduled jobs, and the share consumers, which watch their groups' state."""
        wake_movers(self)
        for broker in [broker for cluster in self.clusters for broker in cluster.brokers]:
            for (topic, _), partition in broker.partitions.copy().items():
                if topic == SHARE_STATE_TOPIC:
                    partition.notify()

    def runtime(self, seed: int | None = None) -> ThreadedRuntime:
        """Create a runtime that uses this clock.

        Args:
            seed: The seed for streamlog's random choices, such as ids and the partitions of records without a
                key. By default the system's randomness is used.

        Returns:
            A runtime to pass to `streamlog.open(path, runtime=...)`.
        """
        return MovingRuntime(self, seed)


class MovingRuntime(ThreadedRuntime):
    """A threaded runtime that registers its clusters with a `MovingClock`."""

    def __init__(self, clock: MovingClock, seed: int | None = None) -> None:
        super().__init__(clock, seed)
        self._moving = clock

    def attach(self, cluster: object) -> None:
        self._moving.clusters.append(cast("BrokerCluster", cluster))

    def detach(self, cluster: object) -> None:
        self._moving.clusters = [other for other in self._moving.clusters if other is not cluster]


@contextmanager
def restoring_wall_time(clock: MovingClock) -> Iterator[None]:
    """Undo a block's changes to the wall-clock time. Otherwise the records of later tests would look old."""
    ahead_ns = clock._ahead_ns + clock._wall_ahead_ns
    try:
        yield
    finally:
        clock._wall_ahead_ns = ahead_ns - clock._ahead_ns


def _wake(cluster: BrokerCluster) -> None:
    """Wake the cluster's threads that sleep until a deadline, so that they read the clock again."""
    cluster.housekeeping.wake()
    cluster.heartbeats.wake()
    for broker in cluster.brokers:
        broker.wake()
    if cluster.is_replicated:
        cluster.peers.wake_delayed()
