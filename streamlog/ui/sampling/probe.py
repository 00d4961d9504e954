"""The base class of probes, each of which samples one aspect of the cluster in a thread of its own.

Separate threads keep one unavailable part, such as a group coordinator, from hiding the state of the others.
"""

from typing import Final

from streamlog.errors import StreamlogError
from streamlog.runtime import ERROR, Logger, Runtime, Service, Waiter
from streamlog.runtime.clock import thread_cpu_seconds
from streamlog.ui.sampling.history import History
lazy from streamlog import Cluster

CPU_SHARE: Final = 0.022
"""The share of one core that all probes together may use. Waking threads adds a little."""
STALLED_MS: Final = 10_000


class Budget:
    """Divides CPU time among probes. Each is guaranteed its share, and may use what the others leave."""

    def __init__(self) -> None:
        self._loads: dict[object, float] = {}

    def interval_ms(self, probe: object, cost_ms: float, share: float, interval_ms_min: int) -> float:
        spare = CPU_SHARE - sum(load for other, load in list(self._loads.items()) if other is not probe)
        interval_ms = max(interval_ms_min, cost_ms / max(share * CPU_SHARE, spare))
        self._loads[probe] = cost_ms / interval_ms
        return interval_ms


class Probe[T]:
    """Samples repeatedly. `result` is the last sample, and is replaced but never modified."""

    name = ""
    share = 0.1
    """The guaranteed part of the budget."""
    interval_ms_min = 1_000

    def __init__(self, cluster: Cluster, runtime: Runtime, budget: Budget, empty: T) -> None:
        self.cluster = cluster
        self.clock = runtime.clock
        self.history = History()
        self.result = self._empty = empty
        self.sampled_ms: int | None = None
        """The wall-clock time of `result`, or None if there is no valid sample."""
        self.cost_ms = 0.0
        """The time that the last sample took."""
        self.is_remote = False
        """Whether another process does most of the work, so that elapsed time counts as CPU time."""
        self._error: str | None = None
        self._runtime = runtime
        self._budget = budget
        self._cpu_ms: float | None = None
        self._running_since_ms: int | None = None
        self._waiters: list[Waiter] = []
        self._service = Service(runtime, f"streamlog-ui-{self.name}", self.step)

    def sample(self, now_ms: int) -> T:
        """Read the cluster and return the new result. `now_ms` is the wall-clock time."""
        raise NotImplementedError

    @property
    def problem(self) -> str | None:
        """The reason why the result is missing or outdated, or None if it is current."""
        if self.running_ms > STALLED_MS:
            return f"the cluster has not responded for {self.running_ms // 1000} s"
        return self._error or (None if self.sampled_ms is not None else "waiting for the first sample")

    @property
    def has_failed(self) -> bool:
        return self._error is not None or self.running_ms > STALLED_MS

    @property
    def running_ms(self) -> int:
        since_ms = self._running_since_ms
        return 0 if since_ms is None else self.clock.monotonic_ms() - since_ms

    def request(self) -> Waiter:
        """Sample as soon as possible. The waiter is set when a sample that began after this call ends."""
        waiter = self._runtime.waiter()
        self._waiters.append(waiter)
        self._service.wake()
        return waiter

    def wake(self) -> None:
        self._service.wake()

    def stop(self, timeout_ms: int) -> None:
        self._service.stop(timeout_ms)

    def step(self, now_ms: int) -> int:
        """Take one sample, and return the monotonic time of the next."""
        waiters = [self._waiters.pop() for _ in range(len(self._waiters))]
        self._running_since_ms, cpu_seconds = now_ms, thread_cpu_seconds()
        wall_ms = self.clock.wall_ms()
        try:
            self.result, self.sampled_ms, self._error = self.sample(wall_ms), wall_ms, None
        except Exception as error:
            if not isinstance(error, (StreamlogError, OSError)) and str(error) != self._error:
                Logger().log(ERROR, "the console could not read the %s", self.name, exc_info=error)
            self.result, self.sampled_ms, self._error = self._empty, None, str(error) or repr(error)
            self.history.add(wall_ms, {})
        elapsed_ms, self._running_since_ms = self.running_ms, None
        cpu_ms = max((thread_cpu_seconds() - cpu_seconds) * 1000, min(elapsed_ms, 200) * self.is_remote)
        # The first sample includes imports and loading, so it does not predict the cost of the next.
        self.cost_ms = 0 if self._cpu_ms is None else max(cpu_ms, elapsed_ms)
        self._cpu_ms = 0 if self._cpu_ms is None else cpu_ms
        for waiter in waiters:
            waiter.set()
        interval_ms = self._budget.interval_ms(self, self._cpu_ms, self.share, self.interval_ms_min)
        return now_ms + int(max(interval_ms, elapsed_ms + min(elapsed_ms, 5_000)))
