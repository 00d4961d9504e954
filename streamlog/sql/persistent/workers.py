"""Run persistent queries, each in its own thread that sleeps until new records arrive.

CREATE ... AS and `run()` start a `Worker`, which steps the query's application until it is stopped or its
cluster is closed. A SELECT waits until the workers that feed its table have processed all existing records.
If a query has no worker, the SELECT processes the records in the calling thread.

A query that fails writes nothing from the failed step, and the error is logged. Requesting its results
restarts it, and raises the error to the caller if it fails again.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from streamlog.client.cluster.internals import runtime_of
from streamlog.record import TopicPartition
from streamlog.runtime import ERROR, Logger, new_lock
from streamlog.streams.running.running import Signals, ThreadedRun, release_results, run, topics_read, wake

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.runtime import Waiter
    from streamlog.sql.persistent.catalogue import Entry
    from streamlog.streams.app import Streams
    from streamlog.streams.running.engine import Engine

SLEEP_MS: Final = 10_000
LOOK_MS: Final = 200
"""The interval at which a waiting thread checks whether a worker has exited."""


class Worker:
    """Runs one query in its own thread."""

    def __init__(self, app: Streams, cluster: Cluster, name: str, ended: Callable[[], None]) -> None:
        """Start the thread. It calls `ended` when it exits."""
        self.name = name
        self.failure: BaseException | None = None
        self.is_over = False
        self.app, self._cluster, self._ended = app, cluster, ended
        self._runtime = runtime_of(cluster)
        self._computed: dict[TopicPartition, int] = {}
        """The offset up to which each input partition has been fully processed."""
        self._asking: dict[Waiter, dict[TopicPartition, int] | None] = {}
        """The callers waiting in `catch_up`, each with the end offsets from when the worker first saw it."""
        self._running = ThreadedRun(app.program, False, self._rest)
        self._task = self._runtime.spawn(f"streamlog-sql-{name}", self._live)

    def _live(self) -> None:
        try:
            self._running.run()
        except BaseException as error:
            self.failure = error
            Logger().log(ERROR, "the query %s has ended: %s", self.name, error)
        finally:
            self.is_over = True
            for waiter in list(self._asking):
                waiter.set()
            self._ended()

    def _rest(self, engine: Engine) -> None:
        """Record progress and wake the callers whose records have been processed. Called when idle."""
        asking = list(self._asking.items())  # first, so that `ends` covers what these callers have written
        ends = engine.ends()
        if asking and engine.can_hold_results:
            release_results(engine)
        if (asking or not engine.can_hold_results) and engine.is_caught_up(ends):
            self._computed = ends
        for waiter, wanted in asking:
            if engine.is_caught_up(wanted or ends):
                del self._asking[waiter]
                waiter.set()
            else:
                self._asking[waiter] = wanted or ends

    def catch_up(self) -> bool:
        """Block until all existing records are processed. Return False if the worker has exited."""
        if self._is_new():
            return not self.is_over
        waiter = self._runtime.waiter()
        self._asking[waiter] = None
        while not self.is_over:
            wake(self.app.program)
            if waiter.wait(LOOK_MS):
                break
        return not self.is_over

    def _is_new(self) -> bool:
        return _is_all(self._cluster, self._computed)

    def stop(self) -> None:
        """Signal the worker to stop after the current step."""
        self._running.stop()

    def join(self) -> None:
        while not self._task.join(LOOK_MS):
            self._running.stop()  # The run may not have started when it was first stopped.


class Finished(NamedTuple):
    """An application that has reached the end of its input and whose stores are still readable."""

    app: Streams
    computed: dict[TopicPartition, int]


def _ends(cluster: Cluster, app: Streams) -> dict[TopicPartition, int]:
    """Return the current end offsets of an application's input partitions."""
    return {
        TopicPartition(topic, number): cluster.topic(topic)[number].high_watermark
        for topic in topics_read(app.program)
        for number in range(len(cluster.topic(topic)))
    }


def _is_all(cluster: Cluster, computed: Mapping[TopicPartition, int]) -> bool:
    """Return whether no records have arrived past the processed offsets."""
    return bool(computed) and all(
        cluster.topic(place.topic)[place.partition].high_watermark <= end for place, end in computed.items()
    )


class Run:
    """A handle for stopping one call of `Workers.run`."""

    def __init__(self, waiter: Waiter) -> None:
        self.stopping = False
        self._waiter = waiter

    def stop(self) -> None:
        self.stopping = True
        self._waiter.set()


class Workers:
    """Manages the queries of a cluster that run in this process."""

    def __init__(
        self,
        cluster: Cluster,
        application: Callable[[Entry], Streams],
        find: Callable[[str], Entry | None],
    ) -> None:
        """Create the manager without starting any query.

        Args:
            cluster: The cluster that the queries run on.
            application: A function that builds the application for a catalogue entry.
            find: A function that returns the current catalogue entry for a name.
        """
        self._cluster, self._application, self._find = cluster, application, find
        self._workers: dict[str, Worker] = {}
        self._finished: dict[str, Finished] = {}
        self._lock = new_lock()
        """Held while starting, stopping or running a query inline, so that no application runs twice."""
        self._is_closed = False
        self._waiter = runtime_of(cluster).waiter()
        """Wakes `run` when a query exits or a stop is requested."""
        self._run: Run | None = None

    def run(self, entries: Iterable[Entry]) -> None:
        """Run the queries until stopped or until one fails, in which case its exception is re-raised."""
        runs = self._run = Run(self._waiter)
        workers = self.start(entries)
        try:
            with Signals(runs):
                while not runs.stopping and not any(worker.failure for worker in workers):
                    self._waiter.wait(SLEEP_MS)
        except KeyboardInterrupt:
            pass
        finally:
            self.stop()
        for worker in workers:
            if worker.failure is not None:
                raise worker.failure

    def end_run(self) -> None:
        """Make `run` return. This method is thread-safe."""
        if self._run is not None:
            self._run.stop()

    def start(self, entries: Iterable[Entry]) -> list[Worker]:
        """Start the given queries unless they are already running, and return all workers."""
        with self._lock:
            for entry in entries:
                worker = self._workers.get(entry.name)
                if (worker is None or worker.is_over) and not self._is_closed and self._is_wanted(entry):
                    self._finished.pop(entry.name, None)
                    self._workers[entry.name] = Worker(
                        self._application(entry), self._cluster, entry.name, self._waiter.set
                    )
            return list(self._workers.values())

    def stop(self, names: Iterable[str] | None = None) -> None:
        """Stop the named queries, or all of them by default, and wait for their threads."""
        with self._lock:
            for name in list(self._finished if names is None else names):
                self._finished.pop(name, None)
            chosen = [
                self._workers.pop(name, None) for name in list(self._workers if names is None else names)
            ]
            workers = [worker for worker in chosen if worker is not None]
            for worker in workers:
                worker.stop()
            for worker in workers:
                worker.join()

    def close(self) -> None:
        """Stop all queries and prevent new workers from starting."""
        self._is_closed = True
        self.stop()

    def state_of(self, entry: Entry) -> str:
        """Return a query's state for display: "running", "paused", "failed" or "waiting"."""
        worker = self._workers.get(entry.name)
        if entry.is_paused:
            return "paused"
        if worker is None:
            return "waiting"
        return "running" if not worker.is_over else "failed" if worker.failure else "waiting"

    def catch_up(self, entries: Iterable[Entry]) -> None:
        """Block until the given queries, in order, have processed all existing records."""
        for entry in entries:
            worker = self._workers.get(entry.name)
            if entry.is_paused or (worker is not None and (worker.catch_up() or self._again(worker, entry))):
                continue
            with self._lock:
                if self._workers.get(entry.name) not in (None, worker):
                    continue  # Another thread has restarted the query.
                if not self._is_wanted(entry):
                    continue
                finished = self._finished.pop(entry.name, None)
                if finished is None or not _is_all(self._cluster, finished.computed):
                    app = self._application(entry)
                    finished = Finished(app, _ends(self._cluster, app))
                    struck = run(app.program, stop_at_end=True)
                    if struck is not None:  # The results are incomplete, so interrupt the caller too.
                        signal.raise_signal(struck)
                self._finished[entry.name] = finished

    def _is_wanted(self, entry: Entry) -> bool:
        """Return whether a query should still run. It may have been dropped or paused during a wait."""
        now = self._find(entry.name)
        return now is not None and bool(now.query) and not now.is_paused

    def _again(self, ended: Worker, entry: Entry) -> bool:
        """Restart a failed query and wait for it to catch up. Re-raise its exception if it fails again.

        Returns:
            False if the query had not failed or can no longer be started.
        """
        if ended.failure is None:
            return False
        self.start([entry])
        worker = self._workers.get(entry.name, ended)
        if worker is ended or worker.catch_up():
            return worker is not ended
        if worker.failure is not None:
            raise worker.failure
        return False

    def app(self, name: str) -> Streams | None:
        """Return a query's running or last finished application, whose stores are readable, or None."""
        worker, finished = self._workers.get(name), self._finished.get(name)
        if worker is not None and not worker.is_over:
            return worker.app
        return None if finished is None else finished.app
