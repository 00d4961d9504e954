"""The topology of an application: a graph of steps, and its plan for the partitions of its topics.

    clicks --> filter --> combine --> | move | --> aggregate --> sink
    \\_________ subtopology 0 _______/   topic   \\__ subtopology 1 __/

A `Node` describes a step and can open it for a task. Records change partitions only at a `RepartitionNode`, which writes
them to a repartition topic and so separates two subtopologies. With one partition on both sides, a move does
nothing. A task runs one subtopology for one partition number.

Requirements flow upstream. Each node `asks` for the columns that it needs, and `passes` on requirements of
later nodes, so that values are decoded and old values are kept only if a step uses them.

Invariants:
 1. Nodes are in the order in which the program declared them, so parents come before their children.
 2. The names of stores and topics come from the program or from their contents, never from a counter.
"""

import itertools
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final
from zlib import crc32

import msgspec

from streamlog.errors import ConfigError
lazy from streamlog.columns import Columns
lazy from streamlog.streams.rows.event_time import TimeRule
lazy from streamlog.streams.rows.expressions import ColumnFunction
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.rows.lateness import choose_limits
lazy from streamlog.streams.rows.windows import Windows
lazy from streamlog.streams.tasks.disk import DiskRegion
lazy from streamlog.streams.tasks.task import Task
lazy from streamlog.streams.tasks.typedefs import AnyStore

VALUES: Final = "values"
"""Requirement: the decoded values."""
OLDS: Final = "olds"
"""Requirement: the previous value for each update of a table."""
FIELD: Final = "."
"""Requirement, followed by a name: only that field of the values."""
EACH: Final = "each change"
"""Requirement: every update of a table in order, instead of the last one for each key in a batch."""
ALL: Final = frozenset({VALUES, OLDS, EACH})
THEN: Final = " → "
"""The separator between the steps in `Node.meaning`. No expression contains it."""
_ADDRESS: Final = re.compile(" at 0x[0-9a-f]+")
"""The address in an object's default `repr`, which differs between processes."""
PROCESS: Final = "process"
EVERY: Final = "every"
"""The kinds of nodes that can share a store: a `process` step and its timers."""
HAVING: Final = "having"
"""The kind of node that filters the groups of a simple SQL query."""
CLOCK: Final = "processing_time"
"""The kind of node that replaces timestamps with wall-clock times."""


type Operate = Callable[..., Any]
"""An open step. It takes each parent's output for the batch, or None, and returns its own output."""


def handed_on[T](rows: T) -> T:
    """Return the rows unchanged."""
    return rows


class StoreSpec(msgspec.Struct, frozen=True, eq=False):
    """The declaration of a state store."""

    name: str
    format: "Format"
    key_format: "Format"
    windows: "Windows | None" = None
    make: "Callable[[], AnyStore] | None" = None
    """Creates the store, if it is not a plain `store.Store`."""
    source_topic: str | None = None
    """For a table, the topic that it is restored from. Other stores have a changelog."""
    table_topic: str | None = None
    """For `app.table`, its topic, even if it has a changelog."""
    join_ms: int | None = None
    """For a stream join, how long records are kept."""
    keys_in: Callable[[bytes, bytes], Iterable[bytes]] | None = None
    """For a stream join, returns the keys in a changelog record, which has many records of the input."""
    is_internal: bool = False
    """Whether it holds something other than the rows of its step's table, so that joins cannot read it."""
    make_on_disk: "Callable[[DiskRegion], AnyStore] | None" = None
    """Replaces `make` if the application keeps its state on disk."""
    is_lasting: bool = False
    """Whether its windows are kept as long as their input, instead of for `keep_ms`. See `lateness.py`."""
    is_unlimited: bool = False
    """Whether, in addition, all later steps can take an update of any of its windows."""
    accepting: "Windows | None" = None
    """Its windows, with the grace period that applies."""

    @property
    def keep_ms(self) -> int | None:
        """The retention of a change, in stream time. None means indefinitely."""
        return self.join_ms if self.windows is None else self.windows.keep_ms


class Node:
    """One step of a program."""

    def __init__(
        self,
        kind: str,
        parents: Sequence[Node],
        open: Callable[[Task], Operate],
        *,
        detail: object = "",
        asks: Iterable[str] = (),
        passes: Iterable[str] = (),
        store: StoreSpec | None = None,
        topic: str | None = None,
        format: Format | None = None,
        is_table: bool = False,
        ticks: bool = False,
        meets: bool = False,
        is_by_row: bool = False,
        takes_values: bool = True,
        delay_ms: int = 0,
        modifies: bool = False,
        shares: bool | None = None,
        reuses_bytes: bool = False,
        arguments: str = "",
        functions: Sequence[object] = (),
    ) -> None:
        self.kind = kind
        self.parents = tuple(parents)
        self.open = open
        self.detail = _ADDRESS.sub("", str(detail))
        self.functions = functions or [detail]
        """The functions that `detail` names, in order, or wrappers that have them as `given`. Only reports use this."""
        self.arguments = _ADDRESS.sub("", arguments)
        """The arguments that affect its results or state and that `detail` leaves out, except for functions."""
        self.asks = frozenset(asks)
        self.passes = frozenset(passes)
        self.store = store
        self.topic = topic
        """For a source, the topic that it reads."""
        self.output: str | None = None
        """For a sink, the topic that it writes, unless a function chooses that."""
        self.format = format
        """For a source or a sink, the format of the values."""
        self.key_format: Format | None = None
        """For a source or a sink, the format of the keys."""
        self.is_table = is_table
        self.ticks = ticks
        """Whether it runs even in batches that give it no rows."""
        self.meets = meets
        """Whether its parents must be co-partitioned."""
        self.is_by_row = is_by_row
        """Whether it can take its first parent's rows in chunks, once the other parents have finished."""
        self.takes_values = takes_values
        """Whether it reads the values of its rows or, unless it is a source, passes them on."""
        self.delay_ms = delay_ms
        """The longest stream time for which it holds a result back."""
        self.shift_ms = 0
        """The largest amount by which it changes a timestamp, if that is known."""
        self.reach_ms = 0
        """For a stream join, the part of `delay_ms` that is not a grace period."""
        self.holds_results = delay_ms > 0
        """Whether results wait for stream time. Even without a delay, they can wait for the watermark."""
        self.modifies = modifies
        """Whether it gives its first parent's values to a function that may change them; see `tasks/ownership.py`."""
        self.shares = not self.passes >= ALL if shares is None else shares
        """Whether its results can refer to its state or to each other. Rows that are only passed on do not."""
        self.reuses_bytes = reuses_bytes
        """Whether it relies on the values of its rows being equal to the bytes that they were read from."""
        self.has_stream_time = store is not None and store.keep_ms is not None
        """Whether stream time decides which records it accepts."""
        self.has_grace = True
        """Whether the program has chosen which records are late, and so may drop them."""
        self.can_wait = True
        """Whether its default limit is extended for the records that exist at the first start."""
        self.only_expires = False
        """Whether its stream time only expires state, unless it holds results."""
        self.idle_ms: int | None = None
        """For final results, how long the input must be idle before all windows close."""
        self.wanted: frozenset[str] = frozenset()
        """The requirements of later nodes. This is set when the topology is planned."""
        self.wrap: Callable[[Operate], Operate] | None = None
        """Extends its operator during a run that deletes stale rows; see `deployment/outdated_outputs.py`."""
        self.omits_none_in: str | None = None
        """The application in which it drops the keys that are None, unlike a rebuild; see `deployment/none_groups.py`."""

    def __repr__(self) -> str:
        return f"{self.kind}({self.detail})" if self.detail else self.kind

    @property
    def drops_late(self) -> bool:
        """Whether a record can be too late for it."""
        return self.has_stream_time and (self.holds_results or not self.only_expires)

    @property
    def time_parents(self) -> tuple[Node, ...]:
        """The parents whose timestamps its results have. A table that a stream looks up is not among them."""
        return self.parents[:1] if self.meets and self.is_by_row else self.parents

    @property
    def meaning(self) -> str:
        """A description of all steps up to this one. It names functions, and omits steps that change no value."""
        before = " + ".join(parent.meaning for parent in self.parents)
        if self.kind in ("peek", "convert_keys"):
            return before
        return f"{before}{THEN}{self!r}" if before else repr(self)


class SourceNode(Node):
    """A step that reads an input topic."""

    time_rule: TimeRule | None = None
    inspect: Callable[[Columns], None] | None = None
    """Receives the records of each batch before any step does."""
    drives_time = False
    """Whether the stream time of later steps follows this input even if none of its records reach them."""


class RepartitionNode(Node):
    """A step that sends each row to the partition of its key, through a repartition topic."""

    def __init__(
        self,
        parent: Node,
        name: str,
        *,
        send: Callable[[Task, str], Operate],
        receive: Callable[[Task], Operate],
        partitions: int | None = None,
        is_commutative: bool = False,
    ) -> None:
        super().__init__("move", [parent], lambda task: lambda rows: rows, detail=name, passes=ALL)
        self.name = name
        """The name of its topic. It differs from the name in `meaning` if an earlier step has that one."""
        self.namesakes: list[RepartitionNode] = []
        """The later steps that asked for the same name. See `deployment.old_forms`."""
        self.send = send
        self.receive = receive
        self.asked_partitions = partitions
        """The partition count that the program specifies, if any."""
        self.known_partitions: int | None = None
        """The same, or else the partition count of its existing topic."""
        self.partitions = 1
        """The planned partition count."""
        self.is_inline = False
        """Whether there is one partition on both sides, so that no topic is needed."""
        self.is_commutative = is_commutative
        """Whether the next step's state does not depend on the order in which the rows arrive."""
        self.is_automatic = False
        """Whether it was inserted at the start because an input is not co-partitioned."""

    @property
    def meaning(self) -> str:
        return self.parents[0].meaning if self.is_automatic else super().meaning


def reads_values(nodes: Sequence[Node]) -> bool:
    """Return whether a program needs the input values, or only needs to know which are null."""
    sources = {node for node in nodes if node.topic is not None}
    return any(
        node.takes_values or any(need == VALUES or need.startswith(FIELD) for need in node.wanted)
        if node in sources
        else isinstance(node, RepartitionNode) or (node.takes_values and not sources.isdisjoint(node.parents))
        for node in nodes
    )


class Subtopology(msgspec.Struct, eq=False):
    """The nodes that one task runs."""

    number: int
    partitions: int
    nodes: list[Node]
    sources: dict[str, list[Node]]
    """The nodes that read each topic."""
    sends: dict[RepartitionNode, str]
    """The moves that start here, and the topic that each one writes to."""


class Topology:
    """All nodes of a program."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []
        self.stores: dict[str, tuple[StoreSpec, Node]] = {}
        self._writes_each = False
        self.logged_tables: set[str] = set()
        """The tables that need a changelog because of their topics; see `running/table_logs.py`."""
        self.generated_names: set[str] = set()
        """The store names that were derived from the program, because it gave none."""
        self.rebuilt: Collection[str] = ()
        """The stores whose changelogs the latest rebuild replaces. It runs those before them too."""

    def generated_name(self, text: str) -> str:
        """Return a store name for a description of its contents."""
        self.generated_names.add(name := plain_name(text))
        return name

    def name_move(self, move: RepartitionNode) -> None:
        """Give a new repartition step a topic of its own."""
        taken = {node.name: node for node in self.nodes if isinstance(node, RepartitionNode)}
        if (first := taken.get(move.name)) is not None:
            first.namesakes.append(move)
            move.name = next(
                name for number in itertools.count(2) if (name := f"{first.name}-{number}") not in taken
            )

    def add(self, node: Node) -> Node:
        """Add a node. Raise ConfigError if the name of its store is in use."""
        if isinstance(node, RepartitionNode):
            self.name_move(node)
        self.nodes.append(node)
        if node.store is not None:
            _, owner = self.stores.get(node.store.name, (None, None))
            if owner is not None and owner.kind == EVERY and node.kind == PROCESS:
                self._attach_timer(owner, node)
            elif owner is not None:
                is_same_table = owner.kind == "table" and repr(owner) == repr(node)
                hint = " with store=..., or call table() once and reuse its result" if is_same_table else ""
                raise ConfigError(
                    f"two stores are called {node.store.name!r}: {owner!r} and {node!r}; "
                    f"give one of them another name{hint}",
                    option="store",
                    value=node.store.name,
                    allowed="a name of its own for each store",
                )
            self.stores[node.store.name] = (node.store, node)
        return node

    def _attach_timer(self, timer: Node, parent: Node) -> None:
        """Move a timer after the `process` step whose store it uses, because it was declared first."""
        downstream = reached([timer], children_of(self.nodes).__getitem__)
        if parent in downstream:
            raise ConfigError(
                f"{parent!r} reads the output of {timer!r} and cannot share its store; use another store name",
                option="store",
                value=repr(parent),
                allowed="another store",
            )
        timer.store = None
        timer.parents = (parent,)
        self.nodes.sort(key=downstream.__contains__)

    @property
    def inputs(self) -> list[str]:
        """The topics that its sources read."""
        return topics_of(self.nodes)

    @property
    def move_names(self) -> list[str]:
        return [node.name for node in self.nodes if isinstance(node, RepartitionNode)]

    def plan(self, application: str, partitions_of: Mapping[str, int]) -> list[Subtopology]:
        """Split the topology into subtopologies, given the current partition count of each topic."""
        for node in self.nodes:
            if isinstance(node, RepartitionNode):
                there = partitions_of.get(repartition_topic(application, node.name))
                node.known_partitions = node.asked_partitions or there
        self.choose_table_logs()
        counts = self._count(partitions_of)
        groups = self._group()
        plans = []
        for number, nodes in enumerate(groups):
            sources: dict[str, list[Node]] = {}
            sends = {}
            for node in nodes:
                if node.topic is not None:
                    sources.setdefault(node.topic, []).append(node)
                if isinstance(node, RepartitionNode) and not node.is_inline:
                    sources.setdefault(repartition_topic(application, node.name), []).append(node)
            for node in self.nodes:
                if isinstance(node, RepartitionNode) and not node.is_inline and node.parents[0] in nodes:
                    sends[node] = repartition_topic(application, node.name)
            partitions = max(counts[node] for node in nodes)
            plans.append(Subtopology(number, partitions, nodes, sources, sends))
        return plans

    def choose_table_logs(self) -> None:
        """Set the requirements and limits of all nodes, and decide which tables are restored from their topic.

        A table needs a changelog if it is repartitioned, or if its old values are used. Compaction removes those
        from its topic while the application is stopped.
        """
        self._demand()
        choose_limits(self.nodes, children_of(self.nodes))
        for spec, node in self.stores.values():
            if spec.table_topic is not None:
                topic = (
                    None if OLDS in node.wanted or spec.name in self.logged_tables else node.parents[0].topic
                )
                # In place, because store views that were obtained before the run refer to the same spec.
                msgspec.structs.force_setattr(spec, "source_topic", topic)

    def write_each_change(self, is_wanted: bool) -> None:
        """Choose whether the sinks get every update of a table, because another application looks it up."""
        self._writes_each = is_wanted
        self._demand()

    def _demand(self) -> None:
        children = children_of(self.nodes)
        for node in reversed(self.nodes):
            node.wanted = frozenset().union(
                *(
                    child.asks | (child.wanted if child.passes >= ALL else child.passes & child.wanted)
                    for child in children[node]
                )
            )
            if self._writes_each and any(child.kind == "to" for child in children[node]):
                node.wanted |= {EACH}

    def _count(self, partitions_of: Mapping[str, int]) -> dict[Node, int]:
        """Return the partition count of each node's output."""
        agreed: dict[Node, int] = {}
        for node in self.nodes:
            if node.meets:
                self._agree(node, partitions_of, agreed)
        counts: dict[Node, int] = {}
        for node in self.nodes:
            if node.topic is not None:
                counts[node] = partitions_of[node.topic]
                continue
            before = max((counts[parent] for parent in node.parents), default=1)
            if isinstance(node, RepartitionNode):
                node.partitions = agreed.get(node) or node.known_partitions or before
                node.is_inline = before == node.partitions == 1
                before = node.partitions
            counts[node] = before
        return counts

    def _agree(self, node: Node, partitions_of: Mapping[str, int], agreed: dict[Node, int]) -> None:
        """Give the moves before a join the partition count of its other inputs, or raise ConfigError."""
        origins = [origin for parent in node.parents for origin in origins_of(parent)]
        counts = {
            (origin.topic or origin.detail): partitions_of[origin.topic]
            if origin.topic is not None
            else agreed.get(origin) or getattr(origin, "asked_partitions", None)
            for origin in origins
        }
        fixed = {count for count in counts.values() if count is not None}
        if len(fixed) > 1:
            listing = " and ".join(
                f"{name!r} has {count}" for name, count in counts.items() if count is not None
            )
            raise ConfigError(
                f"{node!r} needs topics with equally many partitions, but {listing}, so equal keys would be in "
                f"different tasks. Call .repartition({max(fixed)}) on the smaller one; for a table, use "
                f"app.stream(topic, ...).repartition({max(fixed)}).to_table()",
                option="partitions",
                value=listing,
                allowed="equally many partitions",
                partition_counts=tuple(sorted(fixed)),
            )
        if not fixed:  # all inputs are repartitioned: keep their count, or use the highest of their sources
            known = (origin.known_partitions for origin in origins if isinstance(origin, RepartitionNode))
            widest = max((partitions_of[topic] for topic in topics_of(upstream_of([node]))), default=1)
            fixed = {max(filter(None, known), default=widest)}
        for origin in origins:
            if isinstance(origin, RepartitionNode):
                agreed[origin] = min(fixed)

    def _group(self) -> list[list[Node]]:
        """Group the nodes that are connected without a repartition topic, or that read the same topic."""
        group = {node: node for node in self.nodes}

        def root(node: Node) -> Node:
            while group[node] is not node:
                node = group[node]
            return node

        readers: dict[str, Node] = {}
        for node in self.nodes:
            if not isinstance(node, RepartitionNode) or node.is_inline:
                for parent in node.parents:
                    group[root(node)] = root(parent)
            if node.topic is not None:
                group[root(node)] = root(readers.setdefault(node.topic, node))
        members: dict[Node, list[Node]] = {}
        for node in self.nodes:
            members.setdefault(root(node), []).append(node)
        return list(members.values())


def reached[T](starts: Iterable[T], following: Callable[[T], Iterable[T]]) -> set[T]:
    """Return some vertices of a graph, and all that `following` leads to from them."""
    seen: set[T] = set()
    left = list(starts)
    while left:
        vertex = left.pop()
        if vertex not in seen:
            seen.add(vertex)
            left += following(vertex)
    return seen


def upstream_of(nodes: Iterable[Node]) -> set[Node]:
    """Return some nodes and all nodes before them."""
    return reached(nodes, lambda node: node.parents)


def children_of(nodes: Collection[Node]) -> dict[Node, list[Node]]:
    """Return the readers of each node. `nodes` must include the parents of all its members."""
    children: dict[Node, list[Node]] = {node: [] for node in nodes}
    for node in nodes:
        for parent in node.parents:
            children[parent].append(node)
    return children


def topics_of(nodes: Iterable[Node]) -> list[str]:
    """Return the topics that some nodes read, each once."""
    return list(dict.fromkeys(node.topic for node in nodes if node.topic is not None))


def origins_of(node: Node) -> list[Node]:
    """Return the sources and moves that a node's rows come from."""
    if node.topic is not None or isinstance(node, RepartitionNode):
        return [node]
    return [origin for parent in node.parents for origin in origins_of(parent)]


def looks_at(*columns: ColumnFunction | None) -> frozenset[str]:
    """Return the requirements for computing some columns: particular fields, or the whole values."""
    fields = [column.fields for column in columns if column is not None]
    if None in fields:
        return frozenset({VALUES})
    return frozenset(FIELD + name for some in fields if some is not None for name in some)


def plain_name(text: str) -> str:
    """Make a string valid as part of a topic name. Long strings are shortened and end in a checksum."""
    name = "".join(letter if letter.isalnum() or letter in "._-" else "_" for letter in text)
    name = re.sub("__+", "_", name).strip("_")
    return name if len(name) <= 100 else f"{name[:90]}-{crc32(name.encode()):08x}"


def repartition_topic(application: str, name: str) -> str:
    return f"{application}-{name}-repartition"


def stores_topic(application: str) -> str:
    """Return the topic that holds the signatures of an application's stores."""
    return f"{application}-stores"


def changelog_topic(application: str, store: str) -> str:
    return f"{application}-{store}-changelog"
