"""`Program`: the definition of an application, and its engine while it runs.

    Streams, Stream, Table --add steps--> Program --is run by--> Engine

`Streams` is the public interface. The rest of the package works with the program.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from copy import copy
from typing import TYPE_CHECKING

from streamlog.backends.connecting import connect
from streamlog.client import serde
from streamlog.client.cluster.internals import runtime_of
from streamlog.client.cluster.private import open_private
from streamlog.client.cluster.registry import MEMORY
from streamlog.errors import ConfigError, TopologyChangedError
from streamlog.runtime import Runtime, ThreadedRuntime
from streamlog.streams.grouped import Grouped
from streamlog.streams.rows.expressions import ColumnFunction, Expression
from streamlog.streams.rows.formats import Format, computed_keys, format_of, uses_registry
from streamlog.streams.rows.topology import Node, SourceNode, StoreSpec, Topology, changelog_topic
from streamlog.streams.rows.typedefs import (
    AggregateState,
    AnyStream,
    AnyTable,
    ComputeColumn,
    OnError,
    StreamOrTable,
    Value,
)
from streamlog.streams.stream import Stream
from streamlog.streams.table import Table

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Collection, Iterator

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.hooks import Hooks
    from streamlog.streams.rows.schema_formats import SchemaFormat
    from streamlog.streams.rows.windows import Windows
    from streamlog.streams.running.engine import Engine
    from streamlog.streams.running.main_loop import ThreadedRun
    from streamlog.streams.running.profiler import Profile
    from streamlog.streams.steps.aggregates import Aggregates
    from streamlog.streams.steps.joins.global_table import GlobalTable
    from streamlog.streams.tasks.disk import Disks


class Program:
    """The steps and options of an application. See `Streams` for the options.

    If `cluster` is None, a private in-memory cluster is opened on first use. A process can have only a
    limited number of clusters open, and an application that `TopologyDriver` runs never needs its own.
    """

    process_id = 0
    """The process that created `engine`."""
    substitute: Program | None = None
    """The copy that is running in this program's place; see `substituted`."""
    schema_formats: tuple[SchemaFormat, ...] = ()
    """The formats of its steps that use the schema registry."""

    def __init__(
        self,
        name: str,
        cluster: Cluster | None,
        hooks: Hooks,
        *,
        exactly_once: bool,
        on_error: OnError,
        dead_letters: str | None,
        commit_interval_ms: int,
        commit_records: int,
        on_disk: bool,
        state_dir: str | None,
        session_timeout_ms: int,
        idle_timeout_ms: int | None,
        input_delay_ms: int,
    ) -> None:
        self.name, self._cluster, self.hooks = name, cluster, hooks
        self.runtime: Runtime = ThreadedRuntime() if cluster is None else runtime_of(cluster)
        self._opening = self.runtime.lock()
        self.exactly_once = exactly_once
        self.isolation_level = "read_committed" if exactly_once else "read_uncommitted"
        self.on_error, self.dead_letters = on_error, dead_letters
        self.commit_interval_ms, self.commit_records = commit_interval_ms, commit_records
        self.on_disk, self.state_dir = on_disk, state_dir
        self.session_timeout_ms = session_timeout_ms
        self.idle_timeout_ms = idle_timeout_ms
        """None selects the default."""
        self.input_delay_ms = input_delay_ms
        self.topology = Topology()
        self.settled_streams: dict[Node, Node] = {}
        """The repartition step after each step whose keys have changed, which all later steps share."""
        self.outputs: dict[str, int | None] = {} if dead_letters is None else {dead_letters: None}
        """The topics to create if missing, and their partition counts (None: as the widest input)."""
        self.table_inputs: set[str] = set()
        self.table_stores: dict[str, str] = {}
        self.id_headers: dict[str, set[str]] = {}
        self.global_tables: list[GlobalTable] = []
        self.aggregates: dict[str, Aggregates] = {}
        """The aggregates of each store that holds any."""
        self.results: dict[str, ComputeColumn] = {}
        """The function that converts a store's states to results, if the two differ."""
        self.engine: Engine | None = None
        self.last_engine: Engine | None = None
        """The engine of the current or most recent run. Its stores remain readable after the run."""
        self.log_ids: dict[str, str] = {}
        """The ID of each topic from which `last_engine` restores a store."""
        self.profile: Profile | None = None
        """The measurements of the current or most recent run."""
        self.disks: Disks | None = None
        """The files of `last_engine`'s stores."""
        self.is_started = False
        """Whether a run has begun or may be about to. A store that has no changelog yet is empty then."""
        self.failure: BaseException | None = None
        """The exception that ended the most recent run, if that ran in the background."""
        self._nonce = f"{self.runtime.random.getrandbits(128):032x}"

    @property
    def cluster(self) -> Cluster:
        """The cluster that holds the application's topics."""
        if self._cluster is None:
            with self._opening:
                if self._cluster is None:
                    self._cluster = open_private(lambda: connect(MEMORY))
        return self._cluster

    @property
    def has_cluster(self) -> bool:
        """Whether `cluster` has been opened."""
        return self._cluster is not None

    # -- definition ------------------------------------------------------------------------------------------

    def add(self, node: Node) -> Node:
        """Add a step. Raise ConfigError if the application is running."""
        self.check_not_running(repr(node))
        if isinstance(node, SourceNode) and node.topic and node.format:
            self.declare_input(node.topic, id_headers=node.format.id_headers)
        return self.topology.add(node)

    def declare_input(
        self,
        topic: str,
        *,
        id_headers: Collection[str] = (),
        is_table: bool = False,
        store: str | None = None,
    ) -> None:
        """Record facts about an input that its steps do not show.

        Args:
            topic: The name of the input.
            id_headers: The headers that may hold the schema ids of its keys and values.
            is_table: Whether it is a table although no store keeps it, so that each key's order still matters.
            store: A store that keeps its latest rows under their stored keys.
        """
        if id_headers:
            self.id_headers.setdefault(topic, set()).update(id_headers)
        if is_table:
            self.table_inputs.add(topic)
        if store is not None:
            self.table_stores[store] = topic

    def check_not_running(self, step: str) -> None:
        """Raise ConfigError if it is too late to add a step."""
        if self.engine is not None:
            raise ConfigError(
                f"cannot add {step}: application {self.name!r} is already running; define all steps "
                "before run()",
                option="topology",
                value=step,
                allowed="before run()",
            )

    def stream(
        self, node: Node, key_format: Format, value_format: Format | None, is_moved: bool = False
    ) -> AnyStream:
        """Wrap a node's output in a `Stream`."""
        return Stream(self, node, key_format, value_format, is_moved)

    def table(
        self,
        node: Node,
        key_format: Format,
        value_format: Format | None,
        windows: Windows | None = None,
        results: ComputeColumn | None = None,
    ) -> AnyTable:
        """Wrap the output of a node that emits table updates in a `Table`."""
        key_format.compare()
        return Table(self, node, key_format, value_format, windows, results)

    def grouped(
        self, of: StreamOrTable, key: ColumnFunction | None, key_format: Format
    ) -> Grouped[Value, Value]:
        """Group a stream or table by `key`, or by the record key if that is None."""
        key_format.compare()
        return Grouped(of, key, key_format)

    def format(self, given: object, option: str, topic: str | None = None) -> Format:
        """Return the format that an argument selects, or raise ConfigError. `topic` is the input that it reads."""
        if uses_registry(given):
            from streamlog.streams.rows.schema_formats import SchemaFormat

            codec = given if isinstance(given, serde.SchemaSerde) else serde.SCHEMA
            format = SchemaFormat(
                codec, option == "key", self.name, lambda: (self.substitute or self).cluster, topic
            )
            self.schema_formats += (format,)
            return format
        return format_of(given, option, self._nonce)

    def key_format(self, given: object) -> Format:
        """Return the format of the keys that a step computes. The default is "str"."""
        if isinstance(given, Expression):
            raise ConfigError(
                f"unexpected second expression {given!r}: expected one function or expression; for a key of "
                "several fields, use lambda value: [value.one, value.other]",
                option="key",
                value=repr(given),
                allowed="one function or expression",
            )
        return computed_keys(self.format("str" if given is None else given, "key"))

    # -- stores ----------------------------------------------------------------------------------------------

    def changelog(self, store: str) -> str | None:
        """Return a store's changelog topic, or None if the store is restored from its source topic."""
        spec = self.topology.stores[store][0]
        return None if spec.source_topic is not None else changelog_topic(self.name, store)

    def log_topic(self, spec: StoreSpec) -> str:
        """Return the topic from which a store is restored."""
        return spec.source_topic or changelog_topic(self.name, spec.name)

    def results_of(self, spec: StoreSpec) -> ComputeColumn:
        """Return the function that converts a store's states to results."""
        return self.results.get(spec.name, _unchanged)

    # -- running ---------------------------------------------------------------------------------------------

    @contextmanager
    def substituted(self, cluster: Cluster, state_dir: str) -> Iterator[Program]:
        """Yield a program that runs the same steps on another cluster, without using this one's state.

        The two share their topology, so only one may run at a time. Steps may hold views of this program's
        stores, so those read the copy's stores until the block ends. Likewise, formats use its schema registry.
        """
        other = copy(self)
        other._cluster, other.runtime = cluster, runtime_of(cluster)
        other.state_dir = None if self.state_dir is None else state_dir
        other.last_engine = other.profile = other.disks = None
        other.is_started, other.failure = True, None
        try:
            self._set_substitute(other)
            yield other
        finally:
            self._set_substitute(None)

    def _set_substitute(self, other: Program | None) -> None:
        self.substitute = other
        for format in self.schema_formats:
            format.reset()

    def open_engine(self) -> Engine:
        """Return the engine, first creating it on the application's own cluster if there is none."""
        from streamlog.streams.running.flow import publish_error, publish_flow

        if self.engine is not None:
            return self.engine
        try:
            engine = self.create_engine(self.cluster)
        except TopologyChangedError as error:
            publish_error(self, str(error))
            raise
        try:
            publish_flow(self, engine.plans)
        except BaseException:
            self.close_engine()
            raise
        return engine

    def create_engine(self, cluster: Cluster) -> Engine:
        """Create an engine on the given cluster, and make it the application's engine."""
        from streamlog.streams.running.engine import Engine
        from streamlog.streams.running.main_loop import claim, give_back

        claim(self, cluster)
        self.last_engine = None  # a new engine deletes the files of the previous one's stores
        try:
            self.process_id = os.getpid()
            engine = self.engine = Engine(self, cluster)
        except BaseException:
            give_back(self, cluster)
            raise
        try:
            topics = {self.log_topic(spec) for spec, _ in self.topology.stores.values()}
            self.log_ids = {topic: cluster.topic(topic).topic_id for topic in topics}
        except BaseException:
            self.close_engine()
            raise
        self.last_engine, self.is_started, self.failure = engine, True, None
        return engine

    def close_engine(self) -> None:
        """Close the engine, if there is one. Its stores remain readable."""
        engine, self.engine = self.engine, None
        if engine is not None:
            from streamlog.streams.running.main_loop import give_back

            try:
                engine.close()
            finally:
                give_back(self, engine.cluster)

    def threaded_run(self, stop_at_end: bool) -> ThreadedRun:
        """Prepare a run for a thread that the caller provides. The caller must report any failure."""
        from streamlog.streams.running.main_loop import ThreadedRun

        return ThreadedRun(self, stop_at_end)

    def background_run(self, stop_at_end: bool, loop: AbstractEventLoop) -> ThreadedRun:
        """Like `threaded_run`, for a run that reports its own failure and runs async steps on `loop`."""
        from streamlog.streams.running.background import BackgroundRun

        return BackgroundRun(self, stop_at_end, loop)

    def stop(self) -> None:
        """Stop the run after it has committed its current batch. Any thread may call this."""
        if (engine := self.engine) is not None:
            engine.stop()


def _unchanged(states: list[AggregateState]) -> list[Value]:
    return states
