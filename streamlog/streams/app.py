"""`Streams`, the public class that defines and runs a stream processing application."""

from contextlib import nullcontext
from os import PathLike, fspath
from typing import Any, Literal, NoReturn, overload
lazy import asyncio
lazy from collections.abc import Callable

from streamlog.backends.connecting import connect_or_join, deferred_directory
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.registry import MEMORY
from streamlog.client.groups.error_policy import check_on_error
from streamlog.client.handles import OMITTED, Handle, name_of, selection
from streamlog.client.services.internals import AsyncCluster, blocking_of
from streamlog.client.suggestions import unknown_argument
from streamlog.config.durations import Duration, duration_ms, in_unit_of
from streamlog.errors import ConfigError, IllegalStateError
from streamlog.errors.wording import invalid_argument
from streamlog.runtime import is_main_thread
from streamlog.streams import table as tables  # hints such as `Streams.Table` would hide the classes
from streamlog.streams.hooks import Hooks
from streamlog.streams.program import Options
from streamlog.streams.rows.aliases import SuggestsNames
from streamlog.streams.rows.declared import with_declared
from streamlog.streams.rows.expressions import ColumnFunction, Selector
from streamlog.streams.rows.topology import StoreSpec
from streamlog.streams.running.runnable import RunnableProgram
from streamlog.streams.steps.source import source
from streamlog.streams.stream import Stream
lazy from streamlog.client.report import Report
lazy from streamlog.client.serde import Serde
lazy from streamlog.streams.deployment.findings import Plan
lazy from streamlog.streams.running.background import ContextRun, reporting_failure
lazy from streamlog.streams.running.description import Description, describe
lazy from streamlog.streams.running.engine import Engine
lazy from streamlog.streams.running.main_loop import run, run_feeding_queries
lazy from streamlog.streams.running.pending_edits import start_edited
lazy from streamlog.streams.running.planning import deployment_of
lazy from streamlog.streams.running.reset import accept_finding, check_include_late, check_no_loss, reset
lazy from streamlog.streams.running.views import StoreView
lazy from streamlog.streams.steps.equal_keys import table_identities, with_equal_keys
lazy from streamlog.streams.steps.joins import global_table as global_tables
lazy from streamlog.streams.steps.materialize import kept
lazy from streamlog.streams.steps.processor import every


class Streams(SuggestsNames):
    """A stream processing application, which reads topics, processes their records and writes the results.

    Define the steps with `stream` and `table`. Then call `run`, or use `with app:` or `async with app:` to
    run the application in the background for the duration of a block. Entering the block restores the stores.
    Leaving it commits the current batch and raises the application's error, if there was one.

    If a background application fails, the error is logged immediately to the `streamlog.streams` logger, and
    its stores raise `IllegalStateError` until it is started again.

    Example:
        ```python
        app = Streams("data/", "shop")
        app.stream("lines", value="str").flat_map(str.split).group_by(str.lower).count("words")
        with app:
            print(app.store("words").get("log", 0))
        ```
    """

    _hooks = Hooks()

    def __init__(
        self,
        cluster: Cluster | AsyncCluster | str | PathLike[str],
        name: str,
        *,
        exactly_once: bool = True,
        on_error: Any = "raise",
        dead_letters: str | Handle | None = None,
        commit_interval_ms: Duration = 100,
        commit_records: int = 100_000,
        store: str = "memory",
        state_dir: str | None = None,
        session_timeout_ms: Duration = 10_000,
        idle_timeout: object = None,
        input_delay: object = None,
        skip_idle_partitions: bool | None = None,
    ) -> None:
        """Create an application that has no steps yet.

        Args:
            cluster: An open cluster, or a URL for `streamlog.connect`: a directory, `":memory:"` or
                `"kafka://host:9092"`. A cluster that is opened from a URL is available as `app.cluster`, and
                stays open until you close it or the process exits. A directory is opened on first use, and
                exclusively unless it is already shared. A `":memory:"` cluster is also closed once nothing
                refers to it, to the application or to a view of its stores.
            name: The name of the application. It identifies the application's state and committed offsets.
                Processes that use the same name share the work.
            exactly_once: Whether to commit output, state and offsets in one transaction. If false,
                processing is at-least-once.
            on_error: What to do if a record cannot be decoded or a function raises: `"raise"`, `"skip"`, or
                a function that is called with the record and the exception.
            dead_letters: A topic for the records that are skipped.
            commit_interval_ms: The time after which a batch is committed. It is committed earlier if there
                is nothing more to read.
            commit_records: The maximum number of records in a batch.
            store: `"memory"`, or `"disk"` to keep only recently used state in memory. The records that wait
                in a join of two streams always stay in memory.
            state_dir: The directory for checkpoints, without which a restart reads whole changelogs. By
                default they are stored with an embedded cluster, and disabled on Apache Kafka.
            session_timeout_ms: The time after which the partitions of a process that was killed or hangs are
                reassigned, and its transaction is aborted.
            idle_timeout: How long results wait for an input partition that has no new records, as a
                `timedelta` or a string such as `"30s"`. The default is five seconds. With the default,
                `run(stop_at_end=True)` and `TopologyDriver` do not wait before they emit final results.
            input_delay: How long to hold each new record back wherever several partitions are merged by time,
                so that earlier records can still arrive. By default only existing records are ordered.
            skip_idle_partitions: Whether the records of other partitions release the final results and unmatched
                records of an idle input partition. Older records that it receives afterwards are late. By
                default it waits for records of its own, with a warning, which False turns off.

        Raises:
            ConfigError: An argument is invalid.
        """
        check_on_error(on_error)
        if (
            not isinstance(name, str)
            or not name
            or not all(character.isalnum() or character in "._-" for character in name)
        ):
            raise ConfigError(
                f"invalid application name {name!r}: expected letters, digits, '.', '_' and '-', because it "
                "is used in topic names",
                option="name",
                value=repr(name),
                allowed="letters, digits, '.', '_', '-'",
            )
        _check_store(store)
        if not isinstance(skip_idle_partitions, bool | None):
            raise invalid_argument("skip_idle_partitions", skip_idle_partitions, "True, False or None")
        self.name = name
        options = Options(
            exactly_once=exactly_once,
            on_error=on_error,
            dead_letters=name_of(dead_letters),
            commit_interval_ms=in_unit_of("ms", commit_interval_ms),
            commit_records=commit_records,
            on_disk=store == "disk",
            state_dir=state_dir,
            session_timeout_ms=in_unit_of("ms", session_timeout_ms),
            idle_timeout_ms=None if idle_timeout is None else duration_ms(idle_timeout, "idle_timeout"),
            input_delay_ms=0 if input_delay is None else duration_ms(input_delay, "input_delay"),
            skip_idle_partitions=skip_idle_partitions,
        )
        self.program = RunnableProgram(name, _opened(cluster), options, self._hooks)
        """The application's definition, for internal use."""
        self.program.start_edited = _start_edited
        # After `create_task(cluster.run(app))`, a store can be read before that task has started.
        self.program.run.is_started = isinstance(cluster, AsyncCluster)
        self._sources: dict[tuple[str, ...], Stream[Any, Any]] = {}
        self._views: dict[str, StoreView] = {}
        self._blocks: list[ContextRun] = []

    def __repr__(self) -> str:
        return f"<Streams {self.name!r}, {len(self.program.topology.nodes)} steps>"

    @property
    def cluster(self) -> Cluster:
        """The cluster that holds the application's topics."""
        return self.program.cluster

    # -- sources ---------------------------------------------------------------------------------------------

    @overload
    def stream[K, V](
        self, topic: Handle[K, V], *, timestamp: Selector | None = None, max_ahead: object = None
    ) -> Stream[K, V]: ...
    @overload
    def stream[V](
        self,
        topic: str | Handle,
        *,
        value: type[V],
        key: object = None,
        timestamp: Selector | None = None,
        max_ahead: object = None,
    ) -> Stream[Any, V]: ...
    @overload
    def stream[V](
        self,
        topic: str | Handle,
        *,
        value: Serde[V],
        key: object = None,
        timestamp: Selector | None = None,
        max_ahead: object = None,
    ) -> Stream[Any, V]: ...
    @overload
    def stream(
        self,
        topic: str | Handle,
        *,
        value: Literal["str"],
        key: object = None,
        timestamp: Selector | None = None,
        max_ahead: object = None,
    ) -> Stream[Any, str]: ...
    @overload
    def stream(
        self,
        topic: str | Handle,
        *,
        value: object = None,
        key: object = None,
        timestamp: Selector | None = None,
        max_ahead: object = None,
    ) -> Stream[Any, Any]: ...
    def stream(
        self,
        topic: str | Handle,
        *,
        key: object = None,
        value: object = None,
        timestamp: Selector | None = None,
        max_ahead: object = None,
        **others: NoReturn,
    ) -> Stream[Any, Any]:
        """Read a topic as a stream of records.

        Args:
            topic: The name of the topic, or a declared topic, which brings its formats.
            key: The format of the keys: `"str"`, `"json"`, `"int64"`, `"msgpack"`, a type such as a
                `msgspec.Struct` or dataclass, or a `Serde`. Defaults to bytes.
            value: The format of the values, with the same choices.
            timestamp: An expression or function that extracts the event time from a value, as milliseconds
                since the epoch, an ISO 8601 string or a `datetime`. Defaults to the record's timestamp.
            max_ahead: How far an event time may be ahead of the wall clock, as a `timedelta` or a string such
                as `"1h"`. A record beyond that is an error like any other, and is handled by `on_error` and
                `dead_letters`.

        Returns:
            The stream.

        Raises:
            ConfigError: An argument is invalid, or the application is running.
        """
        if others:
            raise unknown_argument(Streams.stream, others)
        _check_topic(topic)
        identity = (name_of(topic), *map(repr, with_declared(topic, key, value)))
        is_shared = timestamp is None and max_ahead is None
        if is_shared and identity in self._sources:
            return self._sources[identity]
        program = self.program
        format, key_format = program.input_formats(topic, key, value)
        topic = name_of(topic)
        column = None if timestamp is None else ColumnFunction(timestamp, "timestamp")
        max_ahead_ms = None if max_ahead is None else duration_ms(max_ahead, "max_ahead")
        node = program.add(source(topic, format, key_format, column, max_ahead_ms))
        stream = program.stream(node, key_format, format)
        if is_shared:
            self._sources[identity] = stream
        return stream

    @overload
    def table[K, V](
        self, topic: Handle[K, V | None], *, store: str | None = None, versioned: bool | None = None
    ) -> tables.Table[K, V]: ...
    @overload
    def table[V](
        self,
        topic: str | Handle,
        *,
        value: type[V],
        key: object = None,
        store: str | None = None,
        versioned: bool | None = None,
    ) -> tables.Table[Any, V]: ...
    @overload
    def table[V](
        self,
        topic: str | Handle,
        *,
        value: Serde[V],
        key: object = None,
        store: str | None = None,
        versioned: bool | None = None,
    ) -> tables.Table[Any, V]: ...
    @overload
    def table(
        self,
        topic: str | Handle,
        *,
        value: Literal["str"],
        key: object = None,
        store: str | None = None,
        versioned: bool | None = None,
    ) -> tables.Table[Any, str]: ...
    @overload
    def table(
        self,
        topic: str | Handle,
        *,
        value: object = None,
        key: object = None,
        store: str | None = None,
        versioned: bool | None = None,
    ) -> tables.Table[Any, Any]: ...
    def table(
        self,
        topic: str | Handle,
        *,
        key: object = None,
        value: object = None,
        store: str | None = None,
        versioned: bool | None = None,
        **others: NoReturn,
    ) -> tables.Table[Any, Any]:
        """Read a topic as a table that holds the latest value of each key.

        A record without a value deletes its key.

        Args:
            topic: The name of the topic, or a declared topic, which brings its formats.
            key: The format of the keys, as for `stream`.
            value: The format of the values, as for `stream`.
            store: The name of the table's store. Defaults to the name of the topic.
            versioned: By default, a stream's record is joined with the row of its time. With False, a late record
                gets the latest row. With True, a row that the table gets out of time order is always found, and
                a record with an earlier timestamp than its key's first row has no match.

        Returns:
            The table.

        Raises:
            ConfigError: An argument is invalid, or the application is running.
        """
        if others:
            raise unknown_argument(Streams.table, others)
        _check_topic(topic)
        if versioned not in (None, True, False):
            allowed = "True or False; the topic's min_compaction_lag_ms sets how long versions are kept"
            raise invalid_argument("versioned", versioned, allowed)
        program = self.program
        format, key_format = program.input_formats(topic, key, value)
        topic = name_of(topic)
        read = program.add(source(topic, format, key_format, None))
        if identify := table_identities(program, topic, store or topic, key_format):
            program.table_topics.add(topic)
            table = with_equal_keys(program.stream(read, key_format, format), identify).to_table(
                store or topic
            )
            node, key_format = table.node, table.key_format
        else:
            spec = StoreSpec(store or topic, format, key_format, source_topic=topic, table_topic=topic)
            node = program.add(kept(read, spec, "table"))
        if versioned is not None:
            program.versioned_tables[node] = versioned
        return program.table(node, key_format, format)

    def global_table(
        self,
        topic: str | Handle,
        *,
        key: object = None,
        value: object = None,
        store: str | None = None,
        **others: NoReturn,
    ) -> global_tables.GlobalTable:
        """Read a topic as a table of which every process has a complete copy.

        Any stream can be joined with a global table, on any field of its values.

        Args:
            topic: The name of the topic, or a declared topic, which brings its formats.
            key: The format of the keys, as for `stream`.
            value: The format of the values, as for `stream`.
            store: The name of the table's store. Defaults to the name of the topic.

        Returns:
            The global table.

        Raises:
            ConfigError: An argument is invalid, or the application is running.
        """
        if others:
            raise unknown_argument(Streams.global_table, others)
        _check_topic(topic)
        program = self.program
        format, key_format = program.input_formats(topic, key, value)
        topic = name_of(topic)
        spec = StoreSpec(store or topic, format, key_format, source_topic=topic)
        program.check_not_running(f"global_table({topic!r})")
        table = global_tables.GlobalTable(program, spec)
        program.global_tables.append(table)
        return table

    def every(
        self, interval: object, store: str | None = None, time: str = "wall"
    ) -> Callable[[Callable[..., Any]], Stream[Any, Any]]:
        """Return a decorator that makes a function a timer, which is called periodically for each partition.

        The function is called as `function(now_ms)`, or as `function(now_ms, state)` if `store` is given.

        Args:
            interval: The time between calls, as a `timedelta` or a string such as `"10s"`.
            store: The name of a store that `Stream.process` fills.
            time: `"wall"` for the wall clock, or `"stream"` for stream time, which only records advance.

        Returns:
            A decorator that replaces the function with its output stream, as in `silent.to("alarms")`.
        """

        def decorate(function: Callable[..., Any]) -> Stream[Any, Any]:
            return every(self.program, interval, store, time, function)

        return decorate

    # -- running ---------------------------------------------------------------------------------------------

    def run(self, stop_at_end: bool = False) -> Report:
        """Run the application in this thread until Ctrl-C, SIGTERM, `stop()` or an error.

        Outside the main thread, this counts as running in the background: an error is also logged, and makes
        the stores raise.

        Args:
            stop_at_end: Whether to return once all records that existed at the start are processed.

        Returns:
            The report of the run, as from `report()`.

        Raises:
            StreamProcessingError: A record failed, and `on_error` is `"raise"`.
            TopologyChangedError: A store holds the results of different steps.
            IllegalStateError: The application is already running, or the call would block an event loop
                forever.
            KeyboardInterrupt: Ctrl-C stopped a run with `stop_at_end`, which has committed its last batch.
            SystemExit: SIGTERM did so, with the status 143, or either signal did in another thread.
        """
        with nullcontext() if is_main_thread() else reporting_failure(self.program):
            run_feeding_queries(self.program, stop_at_end)
            raise_signal = run(self.program, stop_at_end)
        if stop_at_end:
            raise_signal()  # otherwise the caller would continue with incomplete output
        return self.report()

    def report(self) -> Report:
        """Report the performance of the current or most recent run in this process.

        Any thread may call this. While the application runs, the report is as of its last commit.

        Returns:
            The throughput, the latency, the work of each step and the size of each store.

        Raises:
            IllegalStateError: The application has not been started.
        """
        if self.program.run.profile is None:
            raise IllegalStateError(
                f"application {self.name!r} has no report because it has not been started; call app.run(), "
                "or use `with app:`"
            )
        return self.program.run.profile.report()

    def stop(self) -> None:
        """Make the application stop after it has committed its current batch. Any thread may call this."""
        self.program.run.stop()

    @property
    def error(self) -> BaseException | None:
        """The error that the running application is retrying, or that ended its last run in the background."""
        engine = self.program.run.engine
        return (None if engine is None else engine.retries.error) or self.program.run.failure

    def plan(self) -> Plan:
        """Compare the program with what its earlier versions have stored, without changing anything.

        Returns:
            The findings. If `can_run` is false, `run` would raise `TopologyChangedError`.

        Example:
            ```python
            plan = app.plan()
            if not plan.can_run:
                print(plan)
            ```
        """
        engine = self.program.run.engine
        return deployment_of(
            self.program, self.program.cluster, None if engine is None else engine.plans
        ).plan()

    def accept(self, name: str, *, was: str | None = None) -> None:
        """Let the application run despite a finding of `plan`, by keeping a store or accepting a loss.

        The decision is recorded, and covers only the finding as it is now.

        Args:
            name: The store or topic that the finding names. For an input topic without a finding, this accepts
                that `reset` computes stores from the records that the topic still has.
            was: The previous name of a renamed store, whose state it takes over.

        Raises:
            IllegalStateError: The application is running, in this process or another.
            ConfigError: There is no such finding, or it cannot be accepted.
        """
        accept_finding(self.program, name, was)

    def reset(self, store: str = OMITTED, *, publish: bool = True, include_late: bool | None = None) -> None:
        """Delete the application's state and offsets, or rebuild one store.

        A full reset also deletes the rows of the application's tables from their outputs. The next run reads the
        inputs from the beginning and writes all output again.

        Args:
            store: The name of a store to rebuild immediately from all input that has been processed so far,
                together with the stores that depend on it. The old state is kept until the new one is complete.
            publish: Whether to correct the outputs that hold the tables, by writing the rows that differ and
                deleting those that no longer exist. False writes no output.
            include_late: True makes a rebuild count every stored record, however late. Unread input is first
                processed as by `run(stop_at_end=True)`. False applies the current grace period to all records.
                By default, a rebuild keeps the records that this option or a longer grace period has counted.

        Raises:
            IllegalStateError: The application is running, in this process or another.
            ConfigError: The application computes no store with this name, or `include_late` is invalid.
            TopologyChangedError: The store cannot be rebuilt, because input has been deleted, timers change it or
                its lookups find no rows; or a full reset would delete results whose input has been deleted.
        """
        chosen = selection("store", store)
        check_include_late(chosen, include_late)
        if chosen is None:
            check_no_loss(self.program)
        reset(self.program, chosen, publish, include_late)

    def describe(self) -> Description:
        """Describe the application's steps, stores and repartition topics.

        Returns:
            The description, a string. Its `svg` attribute is a diagram.
        """
        return describe(self.program)

    def store(self, name: str) -> StoreView:
        """Return a read-only mapping of a store's committed contents.

        The store can be read from any thread, during and after a run. Partitions that this process does not
        own are read from their changelog, which requires requests to the brokers.

        Args:
            name: The name of the store.

        Returns:
            A live view of the store.

        Raises:
            ConfigError: The application has no store with this name.
        """
        if name in self._views:  # a view is shared because it holds the replicas
            return self._views[name]
        program = self.program
        specs = {name: spec for name, (spec, _) in program.topology.stores.items()}
        global_specs = {table.spec.name: table.spec for table in program.global_tables}
        spec = global_specs.get(name) or specs.get(name)
        if spec is None:
            known = ", ".join(sorted(specs | global_specs)) or "none"
            raise ConfigError(
                f"application {self.name!r} has no store {name!r}; it has {known}",
                option="store",
                value=name,
                allowed=known,
            )
        return self._views.setdefault(name, StoreView(program, spec, name in global_specs))

    def __enter__(self) -> Streams:
        """Start the application in a background thread."""
        block = ContextRun(self.program)
        block.enter()
        self._blocks.append(block)
        return self

    def __exit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        self._blocks.pop().exit(exception)

    async def __aenter__(self) -> Streams:
        """Start the application in a background thread. Its `async def` steps run on the current loop."""
        block = ContextRun(self.program, asyncio.get_running_loop())
        await block.enter_async()
        self._blocks.append(block)
        return self

    async def __aexit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        await self._blocks.pop().exit_async(exception)


class HookedStreams(Streams):
    """An application that SQL builds. Without `hooks`, it differs from others only in its keys."""

    def __init__(self, cluster: Cluster, name: str, hooks: Hooks | None, exactly_once: bool) -> None:
        self._hooks = hooks or Hooks()
        self._hooks.checks_keys = False  # SQL has compared the types, and has its own rules for NULL.
        super().__init__(cluster, name, exactly_once=exactly_once)


def _start_edited(program: RunnableProgram, cluster: Cluster) -> Engine:
    return start_edited(program, cluster)


def _check_store(store: object) -> None:
    if store not in ("memory", "disk"):
        raise ConfigError(
            f"invalid store={store!r}: expected 'memory' or 'disk'",
            option="store",
            value=repr(store),
            allowed="'memory', 'disk'",
        )


def _check_topic(topic: object) -> None:
    if not isinstance(topic, (str, Handle)):
        raise ConfigError(
            f"invalid topic {topic!r:.80}: expected the name of one topic; to read several as one stream, "
            "use app.stream(one).merge(app.stream(other))",
            option="topic",
            value=repr(topic)[:80],
            allowed="the name of a topic",
        )


def _opened(cluster: object) -> Cluster | str | None:
    """Return the cluster that the argument selects or, to open it lazily, its directory (None for a private one)."""
    if isinstance(cluster, AsyncCluster):
        return blocking_of(cluster)
    if isinstance(cluster, Cluster):
        return cluster
    if not isinstance(cluster, (str, PathLike)):
        raise ConfigError(
            f"invalid cluster {cluster!r:.80}: expected an open cluster, a directory, ':memory:' or "
            "kafka://host:port",
            option="cluster",
            value=repr(cluster)[:80],
            allowed="an open cluster, a directory, ':memory:', kafka://host:port",
        )
    url = fspath(cluster)
    return None if url == MEMORY else deferred_directory(url) or connect_or_join(url)
