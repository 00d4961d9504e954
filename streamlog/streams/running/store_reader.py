"""Find the current contents of every partition of a store, for `StoreView`.

    the engine owns the partition                    the task's store
    it did earlier, and the log has not changed      the task's store
    otherwise                                        a replica (see `replicas.py`)

While the engine owns all partitions, a read takes no lock and makes no request.

Invariant: a read never waits for the engine's thread, which may be waiting for the reader's event loop.
"""

import os
from typing import Final, NamedTuple
lazy from collections.abc import Callable, Sequence

from streamlog.client.services.internals import backend_of, runtime_of
from streamlog.errors import IllegalStateError, StoreForkedError
from streamlog.streams.running.replicas import Replicas
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.rows.topology import StoreSpec
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.tasks.store import Store
lazy from streamlog.streams.tasks.task import Task

REUSE_REMOTE_US: Final = 1_000
REUSE_EMBEDDED_US: Final = 50
"""A read that starts this soon after an update reuses that update.

This keeps a loop over keys from querying the brokers for each key. Both limits are less than the time it takes to
process and commit a record.
"""
SLOW_UPDATE_US: Final = 250_000
"""An update that took longer than this is not reused, because more may have been committed meanwhile."""
_NO_TASKS: Final = ()


class _Update(NamedTuple):
    """The stores of all partitions, the tasks at that time, and the period in which they may be reused."""

    tasks: "Sequence[Task] | None"
    stores: "list[Store]"
    since_us: int = 0
    until_us: int = 0


_NO_UPDATE: Final = _Update(None, [])


class StoreReader:
    """Thread-safe read access to all partitions of one store."""

    def __init__(self, program: RunnableProgram, spec: StoreSpec, is_global: bool) -> None:
        self._program, self._spec, self._is_global = program, spec, is_global
        self._lock = program.runtime.lock()
        self._owned = _NO_UPDATE
        """The stores of the engine's tasks, if they cover all partitions."""
        self._latest = _NO_UPDATE
        self._replicas: Replicas | None = None
        self._substitute: StoreReader | None = None

    def read[T](self, query: Callable[[list[Store]], T]) -> T:
        """Call `query` with one store for each partition, and return its result.

        The query must not return anything that reads the stores later. It is repeated if a rebalance replaced
        the engine's tasks in the meantime, because their stores may have been cleared.
        """
        program, run = self._program, self._program.run
        if (substitute := program.substitute) is not None:
            return self._reader_of(substitute).read(query)
        if (running := run.engine) is not None and running.process_id != os.getpid():
            raise StoreForkedError(
                f"application {program.name!r} was started before this process was forked, so its stores no "
                "longer change here; create and start it after the fork"
            )
        while True:
            if run.failure is not None:
                raise self._failed(run.failure) from run.failure
            engine = run.last_engine
            tasks = _NO_TASKS if engine is None else engine.readable
            is_owner = engine is not None and engine is run.engine and engine.owns_readable
            owned = self._owned
            try:
                if is_owner and owned.tasks is tasks:
                    result = query(owned.stores)
                else:
                    cluster = program.cluster if engine is None else engine.cluster
                    started_us = runtime_of(cluster).clock.monotonic_us()
                    with self._lock:
                        result = query(self._stores(cluster, tasks, is_owner, started_us))
            except Exception:
                if run.last_engine is engine and (engine is None or engine.readable is tasks):
                    raise
            else:
                if run.last_engine is engine and (engine is None or engine.readable is tasks):
                    return result

    def _reader_of(self, substitute: RunnableProgram) -> StoreReader:
        reader = self._substitute
        if reader is None or reader._program is not substitute:
            reader = self._substitute = StoreReader(substitute, self._spec, self._is_global)
        return reader

    def _stores(
        self, cluster: Cluster, tasks: Sequence[Task], is_owner: bool, started_us: int
    ) -> list[Store]:
        latest = self._latest
        if latest.tasks is tasks and latest.since_us < started_us < latest.until_us:
            return latest.stores
        complete = self._complete_stores(tasks)
        if complete is not None and is_owner:
            self._close_replicas()
            self._owned, self._latest = _Update(tasks, complete), _NO_UPDATE
            return complete
        self._owned = _NO_UPDATE
        if complete is not None and cluster.closed:  # the results of a run outlive its cluster
            return latest.stores if latest.tasks is tasks else complete
        replicas, name = self._replicas_on(cluster), self._spec.name
        if not self._program.run.is_started and not replicas.exists():
            raise IllegalStateError(
                f"store {name!r} cannot be read because application {self._program.name!r} has not run yet; "
                "start it with app.run() or `with app:`"
            )
        local = {task.partition: task.folds[name] for task in tasks if name in task.folds}
        self._latest = _NO_UPDATE
        stores = replicas.update({} if self._is_global else local, is_owner)
        now_us = runtime_of(cluster).clock.monotonic_us()
        reuse_us = REUSE_REMOTE_US if backend_of(cluster).own_name else REUSE_EMBEDDED_US
        if now_us - started_us > SLOW_UPDATE_US:
            reuse_us = 0
        self._latest = _Update(tasks, stores, now_us, now_us + reuse_us)
        return stores

    def _complete_stores(self, tasks: Sequence[Task]) -> list[Store] | None:
        """Return the tasks' stores in partition order, or None unless they cover all partitions."""
        if self._is_global:
            return [tasks[0].globals[self._program.log_topic(self._spec)]] if tasks else None
        name = self._spec.name
        holders = sorted((task for task in tasks if name in task.folds), key=lambda task: task.partition)
        if not holders or len(holders) < holders[0].plan.partitions:
            return None
        return [task.folds[name].store for task in holders]

    def _replicas_on(self, cluster: Cluster) -> Replicas:
        """Return the replicas, replacing them if the store's log has moved to another topic or cluster."""
        program, replicas = self._program, self._replicas
        spec = self._spec if self._is_global else program.topology.stores[self._spec.name][0]
        if replicas is None or replicas.cluster is not cluster or replicas.topic != program.log_topic(spec):
            self._close_replicas()
            replicas = self._replicas = Replicas(program, cluster, spec, self._is_global)
        return replicas

    def _close_replicas(self) -> None:
        replicas, self._replicas = self._replicas, None
        if replicas is not None:
            replicas.close()

    def _failed(self, failure: BaseException) -> IllegalStateError:
        return IllegalStateError(
            f"store {self._spec.name!r} is out of date because application {self._program.name!r} has "
            f"failed: {type(failure).__name__}: {failure}"
        )
