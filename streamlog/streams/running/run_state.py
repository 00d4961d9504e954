"""The state of an application's current or most recent run, and the opening and closing of its engine."""

from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary
lazy from collections.abc import Iterable

from msgspec import Struct

from streamlog.client.services.internals import backend_of
from streamlog.errors import (
    IllegalStateError,
    StreamProcessingError,
    TopologyChangedError,
    UnknownTopicOrPartitionError,
)
from streamlog.runtime.hooks import forks
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.deployment.lifecycle import PendingEdits
lazy from streamlog.streams.running.engine import Engine
lazy from streamlog.streams.running.flow import publish_error, publish_flow
lazy from streamlog.streams.running.profiler import Profile
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.tasks.disk_files import Disks

_running: Final[WeakKeyDictionary[object, dict[str, RunnableProgram]]] = WeakKeyDictionary()
"""The applications that are running in this process, by cluster and name."""

forks.in_child(_running.clear)  # a child inherits no running threads


class RunState(Struct):
    """Everything about a program that changes when it runs.

    Attributes:
        engine: The engine, while it is open.
        last_engine: The engine of the current or most recent run. Its stores remain readable after the run.
        log_ids: The ID of each topic from which `last_engine` restores a store.
        log_epochs: The leader epochs of those topics' partitions when the run began, where they are known.
        disks: The files of `last_engine`'s stores.
        profile: The measurements of the current or most recent run.
        is_started: Whether a run has begun or may be about to. A store that has no changelog yet is empty then.
        applies_edits: Whether the engine is being created by `pending_edits.start_edited`.
        failure: The exception that ended the most recent run, if that ran in the background.
    """

    engine: "Engine | None" = None
    last_engine: "Engine | None" = None
    log_ids: dict[str, str] = {}
    log_epochs: dict[tuple[str, int], int] = {}
    disks: "Disks | None" = None
    profile: "Profile | None" = None
    is_started: bool = False
    applies_edits: bool = False
    failure: BaseException | None = None

    def note_logs(self, cluster: Cluster, topics: Iterable[str]) -> None:
        """Record the versions of the topics from which a new engine restores its stores."""
        logs = [backend_of(cluster).topic(topic) for topic in topics]
        self.log_ids = {log.name: log.topic_id for log in logs}
        self.log_epochs = {
            (log.name, number): partition.leader_epoch
            for log in logs
            for number, partition in enumerate(log.partitions)
            if partition.leader_epoch >= 0
        }

    def wake(self) -> None:
        """Interrupt the run's wait for records. Any thread may call this."""
        if (engine := self.engine) is not None:
            engine.wake()

    def stop(self) -> None:
        """Stop the run after it has committed its current batch. Any thread may call this."""
        if (engine := self.engine) is not None:
            engine.stop()


def open_engine(program: RunnableProgram) -> Engine:
    """Return the engine, first creating it on the application's own cluster if there is none."""
    if program.run.engine is not None:
        return program.run.engine
    try:
        engine = create_engine(program, program.cluster)
    except (TopologyChangedError, StreamProcessingError) as error:
        publish_error(program, str(error))
        raise
    try:
        publish_flow(program, engine.plans)
    except BaseException:
        close_engine(program)
        raise
    return engine


def create_engine(program: RunnableProgram, cluster: Cluster) -> Engine:
    """Create an engine on the given cluster, and make it the application's engine."""
    if try_claim(program, cluster) is not program:
        raise name_in_use(program)
    run = program.run
    run.last_engine = None  # a new engine takes over the file of the previous one's stores
    try:
        engine = None
        try:
            with suppress(PendingEdits):
                engine = Engine(program, cluster)
        except UnknownTopicOrPartitionError as error:  # another process may be replacing a changelog
            if not str(error.facts.get("topic")).endswith("-changelog"):
                raise
        if engine is None:
            assert program.start_edited is not None
            engine = program.start_edited(program, cluster)
        run.engine = engine
    except BaseException:
        give_back(program, cluster)
        raise
    run.last_engine, run.is_started, run.failure = engine, True, None
    return engine


def close_engine(program: RunnableProgram) -> None:
    """Close the engine, if there is one. Its stores remain readable."""
    engine, program.run.engine = program.run.engine, None
    if engine is not None:
        try:
            engine.close()
        finally:
            give_back(program, engine.cluster)


def try_claim(program: RunnableProgram, cluster: Cluster) -> RunnableProgram:
    """Reserve the application's name if it is free, and return the application that has it.

    Two applications with the same name would take over each other's partitions and transactions.
    """
    return _running.setdefault(backend_of(cluster), {}).setdefault(program.name, program)


def name_in_use(program: RunnableProgram) -> IllegalStateError:
    """Build the error for two applications with the same name in one process."""
    return IllegalStateError(
        f"another application called {program.name!r} runs in this process; give each a unique name. To "
        "share one application's work, use more processes: streamlog streams run PROGRAM --workers 4"
    )


def claimant(name: str, cluster: Cluster) -> RunnableProgram | None:
    """Return the application that has reserved a name in this process, if any."""
    return _running.get(backend_of(cluster), {}).get(name)


def give_back(program: RunnableProgram, cluster: Cluster) -> None:
    """Release the name that `try_claim` reserved."""
    names = _running.get(backend_of(cluster), {})
    if names.get(program.name) is program:
        del names[program.name]
