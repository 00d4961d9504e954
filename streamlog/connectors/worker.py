"""The worker, which runs each named connector in its own thread.

Its operations correspond to those of the Kafka Connect REST API.

    with streamlog.open("data/") as cluster, connectors.Worker(cluster) as worker:
        worker.source("logs", connectors.files("logs/*.log"), to="lines")
        worker.sink("report", connectors.sql("sqlite:///report.db"), ["lines"])
        worker.run()

In a shared directory, one worker runs each connector, and the others that have it stand by. Elsewhere,
workers that run the same sink form a consumer group and share the partitions. The same applies to a
partitioned source. Any other source runs on one worker, and a newer worker fences the older one.
"""

import os
from collections.abc import Callable, Iterable
from datetime import timedelta
from inspect import isasyncgenfunction, iscoroutinefunction
from typing import Any, Final, Self

import msgspec

from streamlog.client.cluster.cluster import Cluster
from streamlog.client.handles import Handle, TopicList, listed, name_of
from streamlog.client.services.flow_registry import publish
from streamlog.client.services.internals import AsyncCluster, blocking_of, is_shared, runtime_of
from streamlog.config.durations import Seconds, duration_ms
from streamlog.connectors.files.earlier_reads import EarlierReads
from streamlog.connectors.files.file_source import FileSource
from streamlog.connectors.mirror.mirror_connector import MirrorSource
from streamlog.connectors.running.connector import FAILED, FINISHED, PAUSED, RUNNING, Connector
from streamlog.connectors.running.describing import component_of
from streamlog.connectors.running.destination import create_topic
from streamlog.connectors.running.options import Options, parsed
from streamlog.connectors.running.positions import check_positions_topic, keep_paused, paused_connectors
from streamlog.connectors.running.requests import ask_workers, handle_requests
from streamlog.connectors.running.source import as_source
from streamlog.connectors.running.source_connector import SourceConnector
from streamlog.connectors.running.standby import Standby, runner_of
from streamlog.errors import ConfigError, ConnectorError, IllegalStateError, UnknownTopicOrPartitionError
from streamlog.runtime import WARNING, Logger
from streamlog.runtime.hooks.signals import ended_by_sigterm
lazy from streamlog.client.groups.consumer_group import check_letters_unread
lazy from streamlog.client.services.letters import make_topic
lazy from streamlog.connectors.running.log_columns import LogColumns
lazy from streamlog.connectors.running.resending import resend
lazy from streamlog.connectors.running.sink_connector import SinkConnector
lazy from streamlog.connectors.running.source_tasks import SharedSourceConnector

POLL_MS: Final = 50
SETTLE_POLLS: Final = 100
"""Maximum number of state checks after a pause or resume. A connector finishes its current batch first."""


class Status(msgspec.Struct, frozen=True):
    """The status of a connector.

    Attributes:
        name: The connector's name.
        kind: `"source"` or `"sink"`.
        state: `"RUNNING"`, `"PAUSED"`, `"RETRYING"`, `"FAILED"`, `"STOPPED"` or `"FINISHED"`, or
            `"STANDBY"` while another worker of a shared directory runs the connector.
        records: The number of records processed since the connector was added.
        refused: The number of records rejected since the connector was added.
        error: The error that caused the current retry or failure, if any.
        topics: The topics that a source writes to or a sink reads from.
        details: The result of the source's or sink's optional `details()` method, a dict of JSON values.
            The file source lists the files that it has skipped under `"skipped"`.
        missed: The number of records that were deleted from a sink's topics before it read them.
    """

    name: str
    kind: str
    state: str
    records: int
    refused: int
    error: str | None
    topics: list[str] = []
    details: dict[str, Any] = {}
    missed: int = 0


class Worker:
    """Run connectors on a cluster.

    A connector starts when it is added and stops when the `with` block exits. Other processes can control
    connectors with `cluster.connectors`, `streamlog connect pause` and related commands.

    If several processes of a shared directory add a connector with the same name, one runs it, and another
    takes over when it ends or its process dies.

    Args:
        cluster: A cluster returned by `streamlog.open` or `streamlog.connect`.

    Raises:
        ConfigError: `cluster` is not an open cluster.
    """

    def __init__(self, cluster: Cluster | AsyncCluster) -> None:
        cluster = blocking_of(cluster)
        if not isinstance(cluster, Cluster):
            raise ConfigError(
                f"Worker({cluster!r:.80}): expected a cluster from streamlog.open or streamlog.connect",
                option="cluster",
            )
        self._cluster = cluster
        self._waiter = runtime_of(cluster).waiter()
        self._connectors: dict[str, Connector] = {}
        self._is_ending = False
        self._changing = runtime_of(cluster).lock()
        """Held while starting or stopping connectors. Requests from other processes use a separate thread."""
        self._stop_answering: Callable[[], None] | None = None
        self._held: set[str] = set()
        """Connectors that another process stopped and may restart. `run` keeps waiting for them."""
        self._is_detached = False
        """Whether `close` should return without waiting, after `leave` or an interrupted `close`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def source(self, name: str, source: Any, to: str | Handle | None = None, **options: Any) -> None:
        """Add and start a connector that copies from a source into a topic.

        Args:
            name: A unique name of letters, digits, `.`, `_` and `-`.
            source: A function that takes a position and yields `(records, next_position)` pairs, an object
                whose `partitions()` method returns such functions by name, or a `mirror`.
            to: The destination topic. It is created if it does not exist. Optional for a `mirror`, which can
                select its own topics. With the handle of a declared topic, a function yields typed records.
            **options: `transform`, `predicate`, `errors_tolerance`, `errors_deadletterqueue_topic_name`,
                `errors_retry_timeout`, `errors_retry_delay_max_ms` and `tasks_max`. They are described in
                `running/options.py`.

        Raises:
            ConfigError: An argument is invalid, or the name is already in use.
        """
        if options.get("parse_logs"):
            raise ConfigError(f"connector {name!r}: parse_logs is an option of sinks", option="parse_logs")
        destination, to = to, name_of(to)
        if isinstance(source, MirrorSource):
            self._check(name, source.connector)
            self._add(source.connector(self._cluster, name, parsed(name, options), to))
            return
        if to is None or destination is None:
            raise ConfigError(f"connector {name!r} needs a destination topic; pass it as to=...", option="to")
        is_partitioned = hasattr(source, "partitions")
        self._check(name, source.partitions if is_partitioned else source)
        checked = parsed(name, options)
        create_topic(self._cluster, to, as_source(source).topic_config)
        _make_dead_letters(self._cluster, checked, [to])
        check_positions_topic(self._cluster)
        if isinstance(source, FileSource):
            is_filtered = checked.transform is not None or checked.predicate is not None
            source.earlier_reads = EarlierReads(self._cluster, name, to, is_filtered)
            for other in self._connectors.values():
                if isinstance(other.subject, FileSource) and other.topics == [to]:
                    source.earlier_reads.add_sibling(other.subject.earlier_reads, other.subject.listing)
        kind = SharedSourceConnector if is_partitioned else SourceConnector
        self._add(kind(self._cluster, name, checked, source, destination))

    def sink(self, name: str, sink: Any, topics: TopicList, **options: Any) -> None:
        """Add and start a connector that copies from topics into a sink.

        Args:
            name: A unique name of letters, digits, `.`, `_` and `-`.
            sink: A built-in sink, or a function that takes a list of records and returns once they are
                durably stored.
            topics: The topic or topics to read. If a source of this worker creates its own topics, as with
                `topic_per_table`, the sink waits for them. Given the handle of a declared topic, a function
                receives keys and values of its types.
            **options: The options of `source`, `max_poll_records` and `parse_logs`.

        Raises:
            ConfigError: An argument is invalid, or the name is already in use.
            UnknownTopicOrPartitionError: A topic does not exist, or `topics` is empty.
        """
        self._check(name, sink if callable(sink) else getattr(sink, "write", None))
        checked = parsed(name, options)
        given = list(listed(topics))
        names = [name_of(topic) for topic in given]
        existing = [topic for topic in names if topic in self._cluster.topics]
        missing = [topic for topic in names if topic not in existing and not self._may_create_topics()]
        if missing or not names:
            problem = f"no such topic: {', '.join(missing)}" if missing else "no topic to read"
            raise UnknownTopicOrPartitionError(
                f"connector {name!r}: {problem}; available topics: {', '.join(self._cluster.topics) or 'none'}",
                topic=missing[0] if missing else "",
            )
        check_letters_unread(f"connector {name!r}", tuple(names), checked.errors_deadletterqueue_topic_name)
        _make_dead_letters(self._cluster, checked, existing)
        start_batch = None
        if checked.parse_logs:
            columns = LogColumns(self._cluster, sink, checked.transform)
            start_batch = columns.start_batch
            checked = msgspec.structs.replace(checked, transform=columns)
        self._add(SinkConnector(self._cluster, name, checked, sink, given, start_batch))

    def _may_create_topics(self) -> bool:
        """Return whether a source of this worker chooses its topics while it runs."""
        return any(
            as_source(connector.subject).names_topics or isinstance(connector.subject, MirrorSource)
            for connector in self._connectors.values()
        )

    @property
    def copied(self) -> int:
        """The number of records processed by the sinks, or by the sources if there are no sinks."""
        kind = (
            "sink" if any(connector.kind == "sink" for connector in self._connectors.values()) else "source"
        )
        return sum(connector.records for connector in self._connectors.values() if connector.kind == kind)

    # -- Kafka Connect operations ----------------------------------------------------------------------------

    def status(self) -> list[Status]:
        """Return the status of each connector, in the order in which they were added."""
        return [self._status(connector) for connector in [*self._connectors.values()]]

    def pause(self, name: str) -> None:
        """Pause a connector until `resume` is called.

        The paused state persists across restarts. A paused sink keeps its partition assignment. In a shared
        directory, the connector is paused in every process.
        """
        self._set_paused(self._named(name), True)
        self._notify_others("pause", name)

    def resume(self, name: str) -> None:
        """Resume a paused connector."""
        self._set_paused(self._named(name), False)
        self._notify_others("resume", name)

    def _set_paused(self, connector: Connector, is_paused: bool) -> None:
        connector.pause() if is_paused else connector.resume()
        keep_paused(self._cluster, connector.name, is_paused)

    def _notify_others(self, verb: str, name: str) -> None:
        if is_shared(self._cluster):
            ask_workers(self._cluster, {"verb": verb, "name": name, "is_notification": True})

    def stop(self, name: str) -> None:
        """Stop a connector after its current batch."""
        self._named(name).stop()

    def restart(self, name: str) -> None:
        """Restart a running, stopped or failed connector from its last stored position."""
        connector = self._named(name)
        with self._changing:
            connector.stop()
            self._start(connector)

    def offsets(self, name: str) -> Any:
        """Return a source's stored position, or a sink's next offset for each partition."""
        return self._named(name).offsets()

    def alter_offsets(self, name: str, offsets: Any = None) -> None:
        """Change the position from which a stopped connector resumes.

        Args:
            name: The connector's name.
            offsets: The new position, in the form that `offsets` returns. `None` resets the connector to the
                beginning.

        Raises:
            IllegalStateError: The connector is still running, here or in another process, or is a mirror.
        """
        connector = self._named(name)
        if not connector.has_ended:
            raise IllegalStateError(
                f"connector {name!r} is running; call stop({name!r}) before altering its offsets"
            )
        if connector.standby is not None and not connector.standby.lock.acquire():
            raise IllegalStateError(
                f"connector {name!r} is running in {runner_of(self._cluster, name) or 'another process'}; call "
                f"cluster.connectors.stop({name!r}) before altering its offsets"
            )
        try:
            connector.alter_offsets(offsets)
        finally:
            if connector.standby is not None:
                connector.standby.lock.release()

    # -- running ---------------------------------------------------------------------------------------------

    def run(self, stop_at_end: bool = False) -> None:
        """Block until Ctrl-C, SIGTERM or the end of all connectors, then close the worker.

        The current batches are finished first. After SIGTERM, this raises SystemExit.

        Args:
            stop_at_end: Stop once all available data has been copied. A standby first waits for the process
                that runs the connector, and fails if that process runs it indefinitely.

        Raises:
            ConnectorError: A connector failed, or skipped a file. This is raised after the others have ended.
        """
        if stop_at_end:
            self.end()
        terminated = runtime_of(self._cluster).waiter()
        with ended_by_sigterm(terminated.set):
            try:
                while not (self.wait(0) or terminated.wait(POLL_MS)):
                    pass
            except KeyboardInterrupt:
                pass
            self.close()
            self.check()

    def end(self) -> None:
        """Ask connectors to finish once they have copied all available data: sources first, then sinks.

        Paused connectors finish immediately without copying anything.
        """
        for connector in self._connectors.values():
            connector.is_ending = connector.kind == "source"
        self._is_ending = True

    def wait(self, timeout: Seconds | None) -> bool:
        """Block until all connectors have ended.

        Args:
            timeout: Maximum time to wait, in seconds. `None` waits indefinitely.

        Returns:
            `True` if all connectors have ended, or `False` if the timeout expired.
        """
        clock = runtime_of(self._cluster).clock
        if isinstance(timeout, (str, timedelta)):
            timeout = duration_ms(timeout, "timeout") / 1000
        until_ms = None if timeout is None else clock.monotonic_ms() + int(timeout * 1000)
        while True:
            running = [connector for connector in self._connectors.values() if not connector.has_ended]
            if not running and (self._is_ending or not self._held):
                return True
            if self._is_ending and not any(connector.kind == "source" for connector in running):
                for unfinished in running:
                    unfinished.ask_to_end()
            if until_ms is not None and clock.monotonic_ms() >= until_ms:
                return False
            self._waiter.wait(POLL_MS)

    @property
    def failures(self) -> dict[str, ConnectorError]:
        """The error of each failed connector, by connector name."""
        return {
            connector.name: connector.failure
            for connector in [*self._connectors.values()]
            if connector.state == FAILED and connector.failure is not None
        }

    def check(self) -> None:
        """Raise `ConnectorError` if any connector has failed, or has finished with an incomplete copy."""
        for failure in self.failures.values():
            raise failure
        for connector in self._connectors.values():
            if connector.state == FINISHED:
                connector.check_complete()

    def close(self) -> None:
        """Stop each connector after its current batch, and wait for all of them.

        If this call is interrupted, later calls return immediately.
        """
        if self._is_detached:
            return
        self._is_detached = True
        for connector in self._connectors.values():
            connector.ask_to_stop()
        with self._changing:
            if self._stop_answering is not None:
                self._stop_answering()
                self._stop_answering = None
            self._held.clear()
            for connector in self._connectors.values():
                connector.ask_to_stop()
            for connector in self._connectors.values():
                connector.stop()
        self._is_detached = False

    def leave(self) -> None:
        """Ask all connectors to stop, without waiting for them here or when the `with` block exits."""
        self._is_detached = True
        for connector in self._connectors.values():
            connector.ask_to_stop()

    def _check(self, name: object, function: object) -> None:
        if (
            not isinstance(name, str)
            or not name
            or not all(character.isalnum() or character in "._-" for character in name)
        ):
            raise ConfigError(
                f"invalid connector name {name!r}: expected letters, digits, '.', '_' and '-'",
                option="name",
                value=repr(name),
                allowed="letters, digits, '.', '_', '-'",
            )
        if name in self._connectors:
            raise ConfigError(f"a connector named {name!r} already exists", option="name", value=name)
        if not callable(function):
            raise ConfigError(f"connector {name!r}: {function!r:.80} is not callable", option="function")
        if iscoroutinefunction(function) or isasyncgenfunction(function):
            raise ConfigError(
                f"connector {name!r}: {function!r:.80} is asynchronous, but connectors run in threads. Pass a "
                "function that calls asyncio.run_coroutine_threadsafe(..., loop).result()",
                option="function",
            )

    def _add(self, connector: Any) -> None:
        if is_shared(self._cluster):
            connector.standby = Standby(self._cluster, connector.name)
        self._connectors[connector.name] = connector
        if connector.name in paused_connectors(self._cluster):
            connector.is_paused = True
            message = (
                "connector %s is paused and copies nothing; run `streamlog connect resume %s` to resume it"
            )
            Logger("streamlog.connectors").log(WARNING, message, connector.name, connector.name)
        publish(self._cluster, component_of(connector))
        with self._changing:
            self._start(connector)

    def _start(self, connector: Any) -> None:
        self._is_detached = False
        self._held.discard(connector.name)
        if connector.kind == "sink":
            connector.is_ending = False  # `wait` sets it again once all sources have ended
        if self._stop_answering is None:
            self._stop_answering = handle_requests(self._cluster, self._answer)
        connector.start()

    def _answer(self, request: dict[str, Any]) -> Any:
        """Handle a request from `cluster.connectors` or a command, in this process or another.

        For a request about one connector, return its resulting status, or `None` if this worker does not run
        it.
        """
        verb = request.get("verb")
        connector = self._connectors.get(request.get("name", ""))
        if verb == "status":
            return [self._report(connector) for connector in [*self._connectors.values()]]
        if verb == "resend":
            return resend(self._cluster, request["topic"], request["to"], skip=request["skip"])
        if connector is None:
            return None
        if verb == "runs_indefinitely":
            return connector.standby is not None and connector.standby.lock.is_held and not self._is_ending
        if request.get("is_notification"):
            return connector.pause() if verb == "pause" else connector.resume()
        if verb in ("pause", "resume"):
            self._set_paused(connector, verb == "pause")
            before = RUNNING if verb == "pause" else PAUSED
            waiter = runtime_of(self._cluster).waiter()
            for _ in range(SETTLE_POLLS):
                if connector.state != before or waiter.wait(POLL_MS):
                    break
        elif verb == "delete" and connector.has_ended:
            with self._changing:  # other threads may be iterating over the old dict
                self._connectors = {
                    name: other for name, other in self._connectors.items() if other is not connector
                }
                self._held.discard(connector.name)
        elif verb in ("stop", "restart"):
            with self._changing:
                if self._stop_answering is None:
                    return None  # the worker is closing
                self._held.add(connector.name)
                connector.stop()
                if verb == "restart":
                    connector.start()
                    self._held.discard(connector.name)
        return self._report(connector)

    def _report(self, connector: Connector) -> dict[str, Any]:
        status = msgspec.structs.asdict(self._status(connector))
        return {**status, "pid": os.getpid(), "dead_letters": connector.dead_letters}

    @staticmethod
    def _status(connector: Any) -> Status:
        return Status(
            name=connector.name,
            kind=connector.kind,
            state=connector.state,
            records=connector.records,
            refused=connector.refusals.count,
            error=connector.error,
            topics=connector.topics,
            details=connector.details(),
            missed=connector.missed,
        )

    def _named(self, name: str) -> Any:
        found = self._connectors.get(name)
        if found is None:
            known = ", ".join(self._connectors) or "none"
            raise ConfigError(
                f"no connector {name!r}; available connectors: {known}", option="name", value=name
            )
        return found


def _make_dead_letters(cluster: Cluster, options: Options, inputs: Iterable[str]) -> None:
    if options.errors_deadletterqueue_topic_name is not None:
        make_topic(cluster, options.errors_deadletterqueue_topic_name, inputs)
