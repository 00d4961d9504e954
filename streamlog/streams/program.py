"""`Program`: the definition of an application.

    Streams, Stream, Table --add steps--> Program --is run by--> Engine

`Streams` is the public interface. The rest of the package works with the program. What SQL changes about it is
in `hooks`, and what changes when it runs is in `running.run_state`.
"""

from __future__ import annotations

from contextlib import contextmanager
from copy import copy
from typing import TYPE_CHECKING

from msgspec import Struct

from streamlog.backends.connecting import connect, connect_or_join
from streamlog.client import serde
from streamlog.client.cluster.private import open_private
from streamlog.client.cluster.registry import MEMORY
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.services.internals import runtime_of
from streamlog.errors import ConfigError
from streamlog.runtime import Runtime, ThreadedRuntime
from streamlog.streams.grouped import Grouped
from streamlog.streams.rows.declared import with_declared
from streamlog.streams.rows.expressions import ColumnFunction, Expression
from streamlog.streams.rows.formats import Format, computed_keys, format_of, key_argument, uses_registry
from streamlog.streams.rows.topology import Node, SourceNode, StoreSpec, Topology, changelog_topic
from streamlog.streams.rows.typedefs import (
    AnyStream,
    AnyTable,
    ComputeColumn,
    OnError,
    StreamOrTable,
    Value,
)
from streamlog.streams.running.run_state import RunState
from streamlog.streams.stream import Stream
from streamlog.streams.table import Table

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Callable, Collection, Iterator

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.hooks import Hooks
    from streamlog.streams.rows.schema_formats import SchemaFormat
    from streamlog.streams.rows.windows import Windows
    from streamlog.streams.running.main_loop import ThreadedRun
    from streamlog.streams.steps.aggregates import Aggregates
    from streamlog.streams.steps.joins.global_table import GlobalTable
    from streamlog.values.descriptions import Description, Encoding
    from streamlog.values.output_types import OutputTypes


class Options(Struct, frozen=True, kw_only=True):
    """The validated options of an application. See `Streams` for their meanings."""

    exactly_once: bool
    isolation_level: str
    on_error: OnError
    dead_letters: str | None
    commit_interval_ms: int
    commit_records: int
    on_disk: bool
    state_dir: str | None
    session_timeout_ms: int
    idle_timeout_ms: int | None
    input_delay_ms: int
    skip_idle_partitions: bool | None
    output_acks: str = "all"
    """The `acks` of outputs and repartition topics without `exactly_once`. Only a benchmark changes it."""


class Program:
    """The steps and options of an application.

    If `cluster` is a directory, or None for a private in-memory cluster, it is opened on first use. An
    application that `TopologyDriver` runs never needs its own, and another process may have locked it.
    """

    def __init__(self, name: str, cluster: Cluster | str | None, options: Options, hooks: Hooks) -> None:
        self._directory = cluster if isinstance(cluster, str) else None
        cluster = None if isinstance(cluster, str) else cluster
        self.name = name
        self._cluster = cluster
        self.options = options
        self.hooks = hooks
        self._schema_cluster: Cluster | None = None
        self.run = RunState()
        self.runtime: Runtime = ThreadedRuntime() if cluster is None else runtime_of(cluster)
        self._opening = self.runtime.lock()
        self.topology = Topology()
        self.settled_streams: dict[Node, Node] = {}
        """The repartition step after each step whose keys have changed, which all later steps share."""
        self.outputs: dict[str, int | None] = (
            {} if options.dead_letters is None else {options.dead_letters: None}
        )
        """The topics to create if missing, and their partition counts (None: as the widest input)."""
        self.table_nodes: dict[Node, Windows | None] = {}
        """The steps that emit table updates, and their windows."""
        self.result_encodings: dict[Node, Callable[[], Encoding | None]] = {}
        """For each aggregation, the function that describes its results."""
        self.result_types: dict[Node, Callable[[], object]] = {}
        """For the steps whose results may have a known Python type, the function that finds it."""
        self.output_types: dict[str, list[Callable[[Cluster], OutputTypes]]] = {}
        """For each sink of an output topic, the function that finds the types of its records."""
        self.output_descriptions: dict[str, list[Description]] = {}
        """For each output, what each of its sinks writes."""
        self.table_topics: set[str] = set()
        """The inputs that SQL has declared as tables."""
        self.versioned_tables: set[Node] = set()
        """The steps of `app.table(..., versioned=True)`."""
        self.table_inputs: set[str] = set()
        self.table_stores: dict[str, str] = {}
        self.id_headers: dict[str, set[str]] = {}
        self.global_tables: list[GlobalTable] = []
        self.aggregates: dict[str, Aggregates] = {}
        """The aggregates of each store that holds any."""
        self.results: dict[str, ComputeColumn] = {}
        """The function that converts a store's states to results, if the two differ."""
        self.schema_formats: list[SchemaFormat] = []
        """The formats of its steps that use the schema registry."""
        self._nonce = f"{self.runtime.random.getrandbits(128):032x}"

    @property
    def cluster(self) -> Cluster:
        """The cluster that holds the application's topics."""
        if self._cluster is None:
            with self._opening:
                if self._cluster is None:
                    path = self._directory
                    self._cluster = connect_or_join(path) if path else open_private(lambda: connect(MEMORY))
        return self._cluster

    @property
    def subject(self) -> str:
        """The subject of warnings about the program, such as "application 'shop'"."""
        return f"{self.hooks.kind} {self.name!r}"

    @property
    def has_cluster(self) -> bool:
        """Whether `cluster` can hold anything, unlike a private one that has not been opened."""
        return self._cluster is not None or self._directory is not None

    @property
    def directory(self) -> str | None:
        """The directory that `cluster` opens on first use, if any."""
        return self._directory

    @property
    def has_unopened_directory(self) -> bool:
        """Whether reading `cluster` would open a directory."""
        return self._cluster is None and self._directory is not None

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
        if self.run.engine is not None:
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
        self.table_nodes[node] = windows
        return Table(self, node, key_format, value_format, windows, results)

    def grouped(
        self, of: StreamOrTable, key: ColumnFunction | None, key_format: Format
    ) -> Grouped[Value, Value]:
        """Group a stream or table by `key`, or by the record key if that is None."""
        key_format.compare()
        return Grouped(of, key, key_format)

    def format(self, given: object, option: str, topic: str | None = None) -> Format:
        """Return the format that an argument selects, or raise ConfigError. `topic` is the input that it reads."""
        if isinstance(given, Format):  # SQL has its own formats for rows
            return given
        if uses_registry(given):
            from streamlog.streams.rows.schema_formats import SchemaFormat

            codec = given if isinstance(given, serde.SchemaSerde) else serde.SCHEMA
            format = SchemaFormat(codec, option == "key", self.name, self._cluster_of_formats, topic)
            self.schema_formats.append(format)
            return format
        return format_of(given, option, self._nonce)

    def input_formats(self, topic: str | Handle, key: object, value: object) -> tuple[Format, Format]:
        """Return the formats of an input's values and keys."""
        name = name_of(topic)
        (key, value) = with_declared(topic, key, value)
        format = self.format(value, "value", name)
        key_format = self.format(key, "key", name)
        key_format.key_topic = name
        key_format.is_declared = formats_of(topic) is not None
        return format, key_format

    def _cluster_of_formats(self) -> Cluster:
        return self._schema_cluster or self.cluster

    def use_schemas_of(self, cluster: Cluster | None) -> None:
        """Make the formats use another cluster's schema registry and topics, or with None, the program's own."""
        self._schema_cluster = cluster
        for format in self.schema_formats:
            format.reset()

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
        format = computed_keys(self.format(key_argument(given), "key"))
        format.is_computed = True
        format.is_default = given is None
        return format

    # -- stores ----------------------------------------------------------------------------------------------

    def log_topic(self, spec: StoreSpec) -> str:
        """Return the topic from which a store is restored."""
        return spec.source_topic or changelog_topic(self.name, spec.name)

    # -- running ---------------------------------------------------------------------------------------------

    @contextmanager
    def substituted(self, cluster: Cluster, options: Options) -> Iterator[Program]:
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

    def _set_substitute(self, other: Program | None) -> None:
        self.run.substitute = other
        self.use_schemas_of(None if other is None else other.cluster)

    def background_run(self, stop_at_end: bool, loop: AbstractEventLoop) -> ThreadedRun:
        """Prepare a run for `streamlog.aio`, which cannot import this package. Async steps run on `loop`."""
        from streamlog.streams.running.background import BackgroundRun

        return BackgroundRun(self, stop_at_end, loop)
