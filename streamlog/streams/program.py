"""`Program`: the definition of an application.

    Program              the steps, the options and the cluster
    ProgramBuilder       also creates the streams and tables that add steps (`builder.py`)
    RunnableProgram      also has the state of its run (`running/runnable.py`)

Each class extends the one above it, and a module names the first that it needs. `Streams`, the public interface,
holds a `RunnableProgram`. SQL changes how a program runs through its `hooks`.
"""

from typing import Self
lazy from collections.abc import Callable, Collection

from msgspec import Struct

from streamlog.backends.connecting import connect, connect_or_join
from streamlog.client import serde
from streamlog.client.cluster.private import open_private
from streamlog.client.cluster.registry import MEMORY
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.services.internals import runtime_of
from streamlog.errors import ConfigError
from streamlog.runtime import Runtime, ThreadedRuntime
from streamlog.streams.rows.declared import with_declared
from streamlog.streams.rows.expressions import Expression
from streamlog.streams.rows.formats import Format, computed_keys, format_of, key_argument, uses_registry
from streamlog.streams.rows.topology import Node, SourceNode, StoreSpec, Topology, changelog_topic
from streamlog.streams.rows.typedefs import (
    ComputeColumn,
    OnError,
)
from streamlog.values.keys import NULL_KEY
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.hooks import Hooks
lazy from streamlog.streams.rows.schema_formats import SchemaFormat
lazy from streamlog.streams.rows.windows import Windows
lazy from streamlog.values.descriptions import Description, Encoding
lazy from streamlog.values.output_types import OutputTypes


class Options(Struct, frozen=True, kw_only=True):
    """The validated options of an application. See `Streams` for their meanings."""

    exactly_once: bool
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
    max_ahead_ms: int = 3_600_000
    """A record that is further ahead of both the wall clock and stream time does not advance stream time."""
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
        self.substitute: Self | None = None
        """The copy that is running in the program's place; see `RunnableProgram.substituted`."""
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
        self.versioned_tables: dict[Node, bool] = {}
        """The `versioned` argument of each `app.table` that has one."""
        self.table_inputs: set[str] = set()
        self.table_stores: dict[str, str] = {}
        self.id_headers: dict[str, set[str]] = {}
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
    def is_running(self) -> bool:
        """Whether an engine is running the steps. Only a `RunnableProgram` can have one."""
        return False

    @property
    def subject(self) -> str:
        """The subject of warnings about the program, such as "application 'shop'"."""
        return f"{self.hooks.kind} {self.name!r}"

    @property
    def ahead_ms(self) -> int:
        """The option `max_ahead_ms`, or the `max_ahead` of a source if that allows more."""
        rules = [node.time_rule for node in self.topology.nodes if isinstance(node, SourceNode)]
        return max([self.options.max_ahead_ms, *(rule.max_ahead_ms or 0 for rule in rules if rule)])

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
        if self.is_running:
            raise ConfigError(
                f"cannot add {step}: application {self.name!r} is already running; define all steps "
                "before run()",
                option="topology",
                value=step,
                allowed="before run()",
            )

    def format(self, given: object, option: str, topic: str | None = None) -> Format:
        """Return the format that an argument selects, or raise ConfigError. `topic` is the input that it reads."""
        if isinstance(given, Format):  # SQL has its own formats for rows
            return given
        if uses_registry(given):
            codec = given if isinstance(given, serde.SchemaSerde) else serde.SCHEMA
            format = SchemaFormat(codec, option == "key", self.name, self.running_cluster, topic)
            self.schema_formats.append(format)
            return format
        return format_of(given, option, self._nonce)

    def input_formats(self, topic: str | Handle, key: object, value: object) -> tuple[Format, Format]:
        """Return the formats of an input's values and keys."""
        name = name_of(topic)
        (key, value) = with_declared(topic, key, value)
        format = self.format(value, "value", name)
        key_format = self.format(key, "key", name)
        if key_format.is_text:  # Bytes and binary formats can have that key themselves.
            self._decode_null_key(key_format)
        key_format.key_topic = name
        key_format.is_declared = formats_of(topic) is not None
        return format, key_format

    def running_cluster(self) -> Cluster:
        """Return the cluster that the steps run on. Under a test driver, that is not the program's own."""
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
        self._decode_null_key(format)
        format.is_computed = True
        format.is_default = given is None
        return format

    def _decode_null_key(self, format: Format) -> None:
        """Let a format decode the key of the group of None, or of a view's NULL group, as None."""
        if self.hooks.checks_keys:
            decode = format.decode_one
            format.decode_one = lambda key: None if key == NULL_KEY else decode(key)

    # -- stores ----------------------------------------------------------------------------------------------

    def log_topic(self, spec: StoreSpec) -> str:
        """Return the topic from which a store is restored."""
        return spec.source_topic or changelog_topic(self.name, spec.name)
