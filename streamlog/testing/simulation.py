"""A deterministic runtime with virtual time and cooperative threads. The same seed gives the same trace.

    actor waits --> scheduler: is any actor ready? --yes--> pick one at random and run it
                                      |
                                      +--no--> advance the clock to the earliest deadline

Actors are real threads that run one at a time. The running actor holds the "baton", and passes it on only
where streamlog blocks (on a `Waiter`, in a join or in `sleep`). Code between two waits is therefore atomic,
the seed determines the order of all events, and timeouts cost no real time. The production code runs
unchanged: it gets its locks, waiters, threads and time from a `Runtime`, which `Simulation` implements.

Invariants:
 1. Exactly one actor has the baton. Only that actor changes the simulation's state, so no lock is needed.
 2. The next actor is chosen by the seeded generator from a list ordered by when the actors became ready.
 3. The clock advances only when no actor is ready, or by 1 ms after IDLE_SWITCHES_MAX switches.
 4. Waiting for a lock that another actor holds also passes the baton on.
 5. `Simulation.checks` run at every actor switch and after every broker turn (one round of request
    processing), so they see every state between turns.
 6. An actor's exception is raised by its `result()` or, if that is never called, when the last cluster is
    closed.

Sources: FoundationDB's and TigerBeetle's simulators (one thread, one seed); etcd raft's deterministic tests.
Not implemented: preemption between waits; event loops (`streamlog.aio` runs its turns in a thread pool).
"""

import random
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any, Final, SupportsFloat, SupportsIndex
from zlib import crc32

from streamlog.errors import (
    ClosedError,
    ForeignThreadError,
    IllegalStateError,
    SimulationStalledError,
)
from streamlog.errors.wording import invalid_argument
from streamlog.runtime import Lock, TurnLock, Waiter
from streamlog.runtime.clock import ManualClock
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.simulation_actors import Actor, SimulatedLock, SimulatedTask, SimulatedWaiter

EPOCH_MS: Final = 1_700_000_000_000
"""The initial wall-clock time. It is fixed so that runs do not depend on the current date."""

TRACE_LINES_MAX: Final = 10_000
IDLE_SWITCHES_MAX: Final = 1_000
"""After this many switches at one instant the clock advances 1 ms, so a `poll(0)` loop cannot freeze it."""

_real_sleep = time.sleep
_in_use: dict[Simulation, None] = {}  # simulations with an open cluster; their actors cannot use `time.sleep`


class Simulation:
    """A deterministic runtime that runs a cluster and its clients in virtual time.

    Pass it to `streamlog.open` as `runtime`. The threads of a simulation, called actors, run one at a time
    and switch only where they would block. When all of them are waiting, the clock jumps to the next
    deadline, so timeouts cost no real time. Running again with the same seed reproduces the run.

    The thread that creates the simulation is its main actor. Start others with `spawn`. Any other thread that
    uses the cluster gets `ForeignThreadError`. An actor that calls `time.sleep` gets `IllegalStateError`, and
    should call `Simulation.sleep` instead.

    Args:
        seed: The seed for all random choices: scheduling, partitioning, ids and probabilistic faults.
        stall_max_ms: If nothing but timers has fired for this many virtual milliseconds, the main actor gets
            a `SimulationStalledError` that lists what each actor is waiting for.

    Attributes:
        seed: The seed of this simulation.
        clock: The virtual clock.
        random: The seeded random number generator that streamlog uses.
        switches: The number of times that the scheduler has chosen an actor.
        trace: The last 10,000 lines of the event trace.

    Raises:
        ConfigError: An argument is not an integer.

    Example:
        ```python
        simulation = Simulation(seed=7)
        with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
            cluster.brokers[0].crash()
            simulation.sleep(60)  # takes a minute of virtual time
        ```
    """

    wakes_cost = False

    def __init__(self, seed: int = 0, *, stall_max_ms: int = 600_000) -> None:
        for name, given in (("seed", seed), ("stall_max_ms", stall_max_ms)):
            if isinstance(given, bool) or not isinstance(given, int):
                raise invalid_argument(name, given, "an integer", allowed="an int", call="Simulation")
        self.seed = seed
        self.clock = ManualClock()
        self.clock.set_wall_ms(EPOCH_MS)
        self.random = random.Random(seed)
        self.stall_max_ms = stall_max_ms
        self.switches = 0
        self.digest = 0
        """A checksum of the trace so far. Runs of the same program with the same seed have equal digests."""
        self.trace: deque[str] = deque(maxlen=TRACE_LINES_MAX)
        self.checks: list[Callable[[], object]] = []
        """Functions that are called after each round of request processing and each switch between actors.

        If one raises an exception, checking stops and the exception is raised in the main actor.
        """
        self._scheduler_random = random.Random(f"scheduler {seed}")
        self._ready: list[Actor] = []
        self._waiting: dict[Actor, None] = {}
        self._progress_ms = 0
        self._idle_switches = 0
        self._spawned = 0
        self._violation: BaseException | None = None
        self._failed: list[Actor] = []
        self._clusters: dict[object, None] = {}
        self._main = Actor("main", is_daemon=False)
        self._baton = self._main
        self._by_thread = {threading.get_ident(): self._main}
        self._next: Actor | None = None  # overrides the random choice of the next actor
        self._has_ended = False

    def __repr__(self) -> str:
        return f"<Simulation seed={self.seed} at {self.now_ms} ms, {self.switches} switches>"

    # -- public methods --------------------------------------------------------------------------------------

    @property
    def now_ms(self) -> int:
        """The virtual time since the start of the simulation, in milliseconds."""
        return self.clock.monotonic_ms()

    def sleep(self, seconds: float) -> None:
        """Suspend the calling actor for a period of virtual time while the other actors run.

        Args:
            seconds: The virtual time to sleep.

        Raises:
            ForeignThreadError: The calling thread is not an actor of this simulation.
        """
        actor = self._running()
        deadline_ms = self.now_ms + max(0, round(seconds * 1000))
        actor.is_sleeping = True
        try:
            self._sleep_until(actor, deadline_ms)
        finally:
            actor.is_sleeping = False

    def _sleep_until(self, actor: Actor, deadline_ms: int) -> None:
        while True:
            self._switch(actor, deadline_ms - self.now_ms, "sleeping")
            self._progress_ms = self.now_ms
            if self.now_ms >= deadline_ms:
                return

    def jump_wall_clock(self, ms: int) -> None:
        """Move the wall clock, as an administrator or NTP would. Deadlines are not affected.

        Args:
            ms: The number of milliseconds to add. A negative value sets the clock back.
        """
        self.clock.set_wall_ms(self.clock.wall_ms() + ms)

    def note(self, text: str) -> None:
        """Add a line to the trace, prefixed with the virtual time and the name of the running actor.

        Args:
            text: The text of the line.
        """
        line = f"{self.now_ms:>8} {self._baton.name}: {text}"
        self.trace.append(line)
        self.digest = crc32(line.encode(), self.digest)

    def end_actors(self) -> None:
        """Terminate all other actors at the points where they are waiting.

        Call this last, from the main actor, after closing the clusters. Otherwise an actor that waits forever
        keeps its thread and all the objects that it references.
        """
        self._has_ended = True
        left = [*self._waiting, *self._ready]
        for actor in left:
            self._wake(actor)
        while self._ready:
            self._ready.append(self._main)
            if self._pass_baton(self._main):
                self._main.gate.acquire()
        for actor in left:
            if actor.thread is not None:
                actor.thread.join()

    # -- the Runtime interface -------------------------------------------------------------------------------

    def lock(self) -> Lock:
        """Create a lock that cooperates with the scheduler. Part of the runtime interface."""
        return SimulatedLock(self)

    def turn_lock(self) -> TurnLock:
        """Create a broker's lock. Releasing it runs `checks`. Part of the runtime interface."""
        return SimulatedLock(self, is_turn_lock=True)

    def waiter(self) -> Waiter:
        """Create a latch whose timeouts use virtual time. Part of the runtime interface."""
        return SimulatedWaiter(self)

    def caller(self) -> int:
        """Return the id of the calling thread. Part of the runtime interface.

        Raises:
            ForeignThreadError: The calling thread is not an actor of this simulation.
        """
        self._running()
        return threading.get_ident()

    def spawn(self, name: str | Callable[[], Any], run: Callable[[], Any] | None = None) -> SimulatedTask:
        """Start a new actor.

        Tests call `spawn(function)`. streamlog calls `spawn(name, function)` for its background threads.

        Args:
            name: The function to run, or the actor's name if `run` is given.
            run: The function to run, if `name` is a string.

        Returns:
            A task. Its `join()` waits for the actor to finish, and its `result()` also raises the actor's
            exception, if there was one.

        Raises:
            ForeignThreadError: The calling thread is not an actor of this simulation.
        """
        is_daemon = run is not None
        if callable(name):
            run, name = name, getattr(name, "__name__", "actor")
        assert run is not None and isinstance(name, str)
        self._running()
        self._spawned += 1
        actor = Actor(f"{name}#{self._spawned}", is_daemon)
        body = run
        actor.thread = threading.Thread(
            target=lambda: self._run_actor(actor, body), name=actor.name, daemon=True
        )
        actor.thread.start()
        self._ready.append(actor)
        self._progress_ms = self.now_ms
        return SimulatedTask(self, actor)

    def attach(self, cluster: object) -> None:
        """Register a cluster that was opened with this runtime. Part of the runtime interface.

        While a cluster is registered, actors cannot call `time.sleep`.

        Args:
            cluster: The cluster that was opened.
        """
        self._clusters[cluster] = None
        _in_use[self] = None
        time.sleep = _guarded_sleep

    def detach(self, cluster: object) -> None:
        """Unregister a cluster that was closed. Part of the runtime interface.

        After the last cluster is closed, actors can call `time.sleep` again. If an actor has failed and its
        `result()` was never called, its exception is raised then, so that failed assertions are not lost.

        Args:
            cluster: The cluster that was closed.
        """
        self._clusters.pop(cluster, None)
        if not self._clusters:
            _in_use.pop(self, None)
        if not _in_use:
            time.sleep = _real_sleep
        if not self._clusters:
            failed, self._failed = self._failed, []
            for actor in failed:
                if not actor.is_reported and actor.failure is not None:
                    raise actor.failure

    def may_help(self) -> bool:
        """Return whether a thread that is waiting for other brokers may run their work itself.

        Part of the runtime interface. streamlog must be correct either way, so the result is random.
        """
        return self._scheduler_random.random() < 0.5

    def give_way(self) -> None:
        """Do nothing, because actors never run concurrently. Part of the runtime interface."""

    # -- the scheduler ---------------------------------------------------------------------------------------

    def _running(self) -> Actor:
        """Return the current thread's actor. Raises ForeignThreadError if the thread is not an actor."""
        actor = self._by_thread.get(threading.get_ident())
        if actor is None:
            name = threading.current_thread().name
            raise ForeignThreadError(
                f"thread {name!r} is not part of this simulation, so the operating system would schedule it "
                "nondeterministically; start it with simulation.spawn(function)",
                thread=name,
            )
        assert actor is self._baton, (actor, self._baton)
        return actor

    def _run_actor(self, actor: Actor, run: Callable[[], Any]) -> None:
        actor.gate.acquire()
        self._by_thread[threading.get_ident()] = actor
        try:
            if not self._has_ended:
                run()
        except _SimulationEndedError:
            pass
        except BaseException as error:
            actor.failure = error
            if not _is_caused_by_close(error):
                self._failed.append(actor)
            self.note(f"failed: {type(error).__name__}: {error}")
            if isinstance(error, InvariantViolatedError):
                self._end_checks(error)  # report it now, while the trace still ends with the cause
        finally:
            actor.is_done = True
            self._progress_ms = self.now_ms
            for waiter in actor.joiners:
                waiter.set()
            del self._by_thread[threading.get_ident()]
            self._pass_baton(actor)

    def _wake(self, actor: Actor) -> None:
        if actor in self._waiting:
            del self._waiting[actor]
            actor.woken = True
            self._ready.append(actor)

    def _switch(self, actor: Actor, timeout_ms: int | None, what: str) -> None:
        """Give up the baton until the actor is woken or the timeout expires."""
        self._check_not_ended(actor)
        actor.waiting_for = what
        actor.woken = False
        if timeout_ms is not None and timeout_ms <= 0:
            actor.deadline_ms = None
            self._ready.append(actor)
        else:
            actor.deadline_ms = None if timeout_ms is None else self.now_ms + timeout_ms
            self._waiting[actor] = None
        if self._pass_baton(actor):
            actor.gate.acquire()
        actor.waiting_for = ""
        self._check_not_ended(actor)
        if self._violation is not None and actor is self._main:
            violation, self._violation = self._violation, None
            raise violation

    def _check_not_ended(self, actor: Actor) -> None:
        if self._has_ended and actor is not self._main:
            raise _SimulationEndedError

    def _pass_baton(self, actor: Actor) -> bool:
        """Choose the next actor and pass it the baton. Return False if it is the same actor."""
        self._run_checks()
        chosen = self._choose()
        if chosen.woken or (not chosen.is_daemon and chosen.waiting_for == ""):
            self._progress_ms = self.now_ms
        self.switches += 1
        self._baton = chosen
        self.note("runs")
        if chosen is actor:
            return False
        chosen.gate.release()
        return True

    def _run_checks(self) -> None:
        try:
            for check in self.checks:
                check()
        except BaseException as violation:
            self._end_checks(violation)

    def _end_checks(self, violation: BaseException) -> None:
        self.checks.clear()  # one violation is enough; the rest of the run is shutdown
        self._fail(violation)

    def _fail(self, violation: BaseException) -> None:
        """Schedule the main actor next and have it raise the violation."""
        self._violation = violation
        self._next = self._main

    def _choose(self) -> Actor:
        self._idle_switches += 1
        if self._idle_switches > IDLE_SWITCHES_MAX:
            self._advance_clock(self.now_ms + 1)
        if not self._ready and self._next is None:
            earliest_ms = min(
                [a.deadline_ms for a in self._waiting if a.deadline_ms is not None], default=None
            )
            if earliest_ms is None:
                self._fail(self._stalled("all actors are blocked"))
            elif earliest_ms - self._progress_ms > self.stall_max_ms and not any(
                a.is_sleeping for a in self._waiting
            ):
                self._progress_ms = self.now_ms
                self._fail(self._stalled(f"only timers have fired for {self.stall_max_ms} ms"))
            else:
                self._advance_clock(earliest_ms)
        if self._next is not None:
            chosen, self._next = self._next, None
            self._waiting.pop(chosen, None)
            if chosen in self._ready:
                self._ready.remove(chosen)
            return chosen
        return self._ready.pop(self._scheduler_random.randrange(len(self._ready)))

    def _advance_clock(self, to_ms: int) -> None:
        self.clock.advance(max(0, to_ms - self.now_ms))
        self._idle_switches = 0
        now_ms = self.now_ms
        for actor in [a for a in self._waiting if a.deadline_ms is not None and a.deadline_ms <= now_ms]:
            del self._waiting[actor]
            self._ready.append(actor)

    def _stalled(self, why: str) -> SimulationStalledError:
        waiting = "; ".join(map(repr, self._waiting)) or "no actor is waiting"
        return SimulationStalledError(
            f"simulation with seed {self.seed} stalled at {self.now_ms} ms: {why} ({waiting}); if this is an "
            "endless loop over a consumer, use stop_at_end=True or poll with a timeout",
            seed=self.seed,
            now_ms=self.now_ms,
            waiting=[actor.name for actor in self._waiting],
        )


class _SimulationEndedError(BaseException):
    """Raised in an actor to unwind it when the simulation ends. Other code must not catch it."""


def _is_caused_by_close(error: BaseException | None) -> bool:
    """Return whether an actor failed because an object that it was using was closed."""
    while error is not None:
        if isinstance(error, ClosedError):
            return True
        error = error.__cause__
    return False


def _guarded_sleep(seconds: SupportsFloat | SupportsIndex) -> None:
    """Reject calls from actors. Replaces `time.sleep` while a simulated cluster is open."""
    if any(threading.get_ident() in simulation._by_thread for simulation in _in_use):
        raise IllegalStateError(
            f"time.sleep({seconds}) inside a simulation would block all actors without advancing virtual time; "
            "use simulation.sleep(seconds)",
            seconds=seconds,
        )
    _real_sleep(seconds)


def report_violation(simulation: Simulation, violation: BaseException) -> None:
    """Fail a simulation from code whose exceptions would be caught, such as a handler."""
    simulation._end_checks(violation)
