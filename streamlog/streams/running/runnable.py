"""`RunnableProgram`: a program together with the state of its current or most recent run."""

from contextlib import contextmanager
from copy import copy
from typing import Self
lazy from asyncio import AbstractEventLoop
lazy from collections.abc import Callable, Iterator

from streamlog.client.services.internals import runtime_of
from streamlog.streams.builder import ProgramBuilder
from streamlog.streams.running.run_state import RunState
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.hooks import Hooks
lazy from streamlog.streams.program import Options
lazy from streamlog.streams.running.background import BackgroundRun
lazy from streamlog.streams.running.engine import Engine
lazy from streamlog.streams.running.main_loop import ThreadedRun


class RunnableProgram(ProgramBuilder):
    """A program that an engine can run. Everything that a run changes is in `run`."""

    def __init__(self, name: str, cluster: Cluster | str | None, options: Options, hooks: Hooks) -> None:
        super().__init__(name, cluster, options, hooks)
        self.run = RunState()
        self.start_edited: Callable[[RunnableProgram, Cluster], Engine] | None = None
        """Creates the engine after `PendingEdits`. `Streams` sets it, because a rebuild depends on this class."""

    @property
    def is_running(self) -> bool:
        return self.run.engine is not None

    @contextmanager
    def substituted(self, cluster: Cluster, options: Options) -> Iterator[RunnableProgram]:
        """Yield a program that runs the same steps on another cluster, without using this one's state.

        The two share their topology, so only one may run at a time. Steps may hold views of this program's
        stores, so those read the copy's stores until the block ends. Likewise, formats use its schema registry.
        """
        other = copy(self)
        other._cluster = cluster
        other.runtime = runtime_of(cluster)
        other.options = options
        other.run = RunState(is_started=True)
        try:
            self._set_substitute(other)
            yield other
        finally:
            self._set_substitute(None)

    def _set_substitute(self, other: Self | None) -> None:
        self.substitute = other
        self.use_schemas_of(None if other is None else other.cluster)

    def background_run(self, stop_at_end: bool, loop: AbstractEventLoop) -> ThreadedRun:
        """Prepare a run for `streamlog.aio`, which cannot import this package. Async steps run on `loop`."""
        return BackgroundRun(self, stop_at_end, loop)
