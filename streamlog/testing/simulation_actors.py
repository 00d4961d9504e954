"""The actors of a simulation, and the primitives that they block on: latch, lock and task.

An actor is a thread, and only one runs at a time. The others block on their `gate`, which is a real lock.
Once an actor has been woken or has timed out, the scheduler can run it by releasing its gate. Only the
running actor modifies these objects.
"""

import math
import threading

lazy from streamlog.testing.simulation import Simulation


class Actor:
    """A thread of the simulation."""

    __slots__ = (
        "deadline_ms", "failure", "gate", "is_daemon", "is_done", "is_reported", "is_sleeping", "joiners",
        "name", "thread", "turns", "waiting_for", "woken",
    )  # fmt: skip

    def __init__(self, name: str, is_daemon: bool) -> None:
        self.name = name
        self.is_daemon = is_daemon  # one of streamlog's background threads
        self.is_sleeping = False
        self.turns = 0  # the number of turn locks that it holds
        self.gate = threading.Lock()
        self.gate.acquire()
        self.deadline_ms: int | None = None
        self.waiting_for = ""
        self.woken = False  # woken by `set`, not by a timeout
        self.is_done = False
        self.joiners: list[SimulatedWaiter] = []
        self.failure: BaseException | None = None
        self.is_reported = False  # `result()` was called, so any failure has been reported
        self.thread: threading.Thread | None = None  # None for the main actor

    def __repr__(self) -> str:
        until = "" if self.deadline_ms is None else f" until {self.deadline_ms} ms"
        return f"{self.name}: " + ("done" if self.is_done else f"{self.waiting_for or 'ready'}{until}")


class SimulatedWaiter:
    """A latch. `set` releases one `wait`, either the current one or the next."""

    __slots__ = ("_actor", "_is_set", "_simulation", "what")

    def __init__(self, simulation: Simulation, what: str = "waiting on a latch") -> None:
        self._simulation = simulation
        self._actor: Actor | None = None
        self._is_set = False
        self.what = what

    def set(self) -> None:
        self._simulation._running()
        self._is_set = True
        if self._actor is not None:
            self._simulation._wake(self._actor)

    def wait(self, timeout_ms: float | None) -> bool:
        simulation = self._simulation
        actor = simulation._running()
        if self._is_set:
            # Yield anyway: real threads could run here, and a loop that wakes itself must let time pass.
            simulation._switch(actor, 0, self.what)
        else:
            self._actor = actor
            try:
                simulation._switch(actor, None if timeout_ms is None else math.ceil(timeout_ms), self.what)
            finally:
                self._actor = None
        was_set, self._is_set = self._is_set, False
        return was_set


class SimulatedLock:
    """A reentrant lock. When an actor releases its last turn lock (a broker's lock), the checks run."""

    __slots__ = ("_count", "_is_turn_lock", "_owner", "_simulation")

    def __init__(self, simulation: Simulation, is_turn_lock: bool = False) -> None:
        self._simulation = simulation
        self._is_turn_lock = is_turn_lock
        self._owner: Actor | None = None
        self._count = 0

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        actor = self._simulation._running()
        if self._owner is not None and self._owner is not actor:
            if not blocking:
                return False
            while self._owner is not None:
                self._simulation._switch(actor, 1, f"waiting for a lock held by {self._owner.name}")
        if self._owner is None:
            self._owner = actor
            actor.turns += self._is_turn_lock
        self._count += 1
        return True

    def release(self) -> None:
        actor = self._simulation._running()
        assert self._owner is actor, (self._owner, "released by an actor that does not hold it")
        self._count -= 1
        if not self._count:
            self._owner = None
            if self._is_turn_lock:
                actor.turns -= 1
                if not actor.turns:
                    self._simulation._run_checks()

    def _is_owned(self) -> bool:
        return self._owner is not None and self._owner is self._simulation._running()

    def _at_fork_reinit(self) -> None:
        self._owner, self._count = None, 0

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, kind: object, error: object, traceback: object, /) -> None:
        self.release()


class SimulatedTask:
    """A handle to an actor, as returned by `Simulation.spawn`."""

    def __init__(self, simulation: Simulation, actor: Actor) -> None:
        self._simulation = simulation
        self._actor = actor

    def __repr__(self) -> str:
        return f"<SimulatedTask {self._actor!r}>"

    def join(self, timeout_ms: int | None = None) -> bool:
        """Wait for the actor to finish.

        Args:
            timeout_ms: Maximum time to wait, in virtual milliseconds. By default there is no limit.

        Returns:
            Whether the actor has finished.
        """
        actor, simulation = self._actor, self._simulation
        if actor is simulation._running():
            return actor.is_done
        if not actor.is_done:
            waiter = SimulatedWaiter(simulation, f"waiting for {actor.name} to finish")
            actor.joiners.append(waiter)
            deadline_ms = None if timeout_ms is None else simulation.clock.monotonic_ms() + timeout_ms
            while not actor.is_done:
                left_ms = None if deadline_ms is None else deadline_ms - simulation.clock.monotonic_ms()
                if left_ms is not None and left_ms <= 0:
                    return False
                waiter.wait(left_ms)
        return True

    def result(self) -> None:
        """Wait for the actor to finish, and raise its exception if it failed."""
        self.join()
        self._actor.is_reported = True
        if self._actor.failure is not None:
            raise self._actor.failure
