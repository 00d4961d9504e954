"""Find the queries that are chained by topics, so that watermarks pass from one to the next.

A query is linked to the writers of its inputs if it uses event time or looks rows up in a table that a query writes,
or if a query downstream does. Other queries have no links, and so do not pay for them. The links follow from
the catalogue alone, because a query can be planned only where its functions are registered.

The records of a terminated query stay interleaved in its topic, so the catalogue keeps a note of that:

    key: status:topic:clicks     value: the ID of the topic
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from streamlog.client.services.derived_topics import readable_config
from streamlog.errors import AuthorizationError, SqlError, UnknownTopicOrPartitionError
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.entries import STATUS_PREFIX
from streamlog.sql.persistent.catalogue.log import EMPTY
from streamlog.sql.persistent.planner import is_flat, query_of, sources_of, spelled
from streamlog.streams.for_sql.programs import reached
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.formats.event_time import EventTime
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration
lazy from streamlog.sql.persistent.catalogue.entries import Catalogue, CatalogueEntry
lazy from streamlog.sql.persistent.common.inputs import event_time_of
lazy from streamlog.sql.persistent.common.lookups import looked_up
lazy from streamlog.sql.persistent.planner import Planner
lazy from streamlog.streams.for_sql.programs import NO_LINKS, Feed, Inputs, Links, OutputClock

INTERLEAVED: Final = STATUS_PREFIX + "topic:"
"""The key prefix of the notes. The status key of a query is uppercase after `STATUS_PREFIX`."""


class _Source(NamedTuple):
    """A topic as one query reads it."""

    topic: str
    declared: "Declaration | None"
    event_time: "EventTime | None"

    @property
    def clock(self) -> str:
        """The name of this event time in the progress of the topic's writers."""
        time = self.event_time
        return f"to {self.topic}" if time is None else f"to {self.topic} by {time.column} {time.pattern}"


class _Query(NamedTuple):
    """The inputs and output of a query.

    Attributes:
        uses_time: Whether it may have a step with a stream time.
        keeps_order: Whether it owns its topic, and writes results in the order of its only source.
        event_time: The column that it copies to the timestamps of its results.
        tables: The topics of the tables that it joins with a stream.
    """

    sources: dict[str, _Source]
    output: str
    uses_time: bool
    keeps_order: bool
    event_time: "EventTime | None"
    tables: frozenset[str]


class Chains:
    """The links of all queries, as of the current catalogue. Any thread may use it."""

    def __init__(self, cluster: Cluster, catalogue: Catalogue, planner: Planner) -> None:
        self._cluster, self._catalogue, self._planner = cluster, catalogue, planner
        self._latest = EMPTY, _Graph(cluster, planner, {}, {})

    def links(self, name: str) -> Links:
        """Return the links of a query. This is cheap while the catalogue does not change."""
        return self._graph(name).links(name)

    def remember_output(self, entry: CatalogueEntry) -> None:
        """Keep the watermark of a query's output topic after the query is terminated.

        Its readers would otherwise close windows before they have read all records that it has written.
        """
        graph = self._graph(entry.name)
        query = graph.queries.get(entry.name)
        if query is not None and not graph.is_ordered(query.output):
            with suppress(UnknownTopicOrPartitionError):
                topic = self._cluster.topic(query.output)
                if any(partition.high_watermark for partition in topic):
                    self._catalogue.log.update(INTERLEAVED + topic.name, lambda _: topic.topic_id.encode())

    def forget(self, topic: str) -> None:
        """Remove the note of a topic that has been deleted."""
        self._catalogue.log.update(INTERLEAVED + topic, lambda _: None)

    def _graph(self, name: str) -> _Graph:
        """Return a graph that is current for one query."""
        (seen, graph), snapshot = self._latest, self._catalogue.log.read()
        is_outgrown = graph.is_outgrown(name)
        if snapshot is not seen or is_outgrown:
            values = _without_statuses(snapshot.values)
            if is_outgrown or values != _without_statuses(seen.values):
                graph = _Graph(self._cluster, self._planner, self._catalogue.entries(snapshot), values)
            self._latest = snapshot, graph
        return graph


def _without_statuses(values: Mapping[str, bytes]) -> dict[str, bytes]:
    return {
        key: value
        for key, value in values.items()
        if key.startswith(INTERLEAVED) or not key.startswith(STATUS_PREFIX)
    }


class _Graph:
    """The queries of one version of the catalogue."""

    def __init__(
        self,
        cluster: Cluster,
        planner: Planner,
        entries: Mapping[str, CatalogueEntry],
        values: Mapping[str, bytes],
    ) -> None:
        self._cluster, self._planner, self._values = cluster, planner, values
        self.queries: dict[str, _Query] = {}
        self._writers: dict[str, list[str]] = {}
        topics = cluster.topics if any(entry.query for entry in entries.values()) else []
        for entry in entries.values():
            with suppress(SqlError):  # A query that this version cannot parse must not stop the others.
                if entry.query and (query := _described(entry, entries, topics)) is not None:
                    self.queries[entry.name] = query
                    self._writers.setdefault(query.output, []).append(entry.name)
        self._narrow: set[str] = set()
        """The topics that are relied on to have a single partition."""
        self._linked: dict[str, Inputs] = {}
        """The queries that use event time or feed one that does, upstream first."""
        for name, query in self.queries.items():
            if query.uses_time or not query.tables.isdisjoint(self._writers):
                self._link(name, ())
        self._paused = frozenset(entry.name for entry in entries.values() if entry.is_paused)
        self._looked_up = reached(
            [name for query in self.queries.values() for name in self._writers_of(query.tables)],
            lambda name: self._writers_of(self.queries[name].sources),
        )
        """The queries whose every update a lookup can see."""
        self._links: dict[str, Links] = {}

    def _writers_of(self, topics: Iterable[str]) -> list[str]:
        """Return the queries that write some topics."""
        return [name for topic in topics for name in self._writers.get(topic, ())]

    def is_outgrown(self, name: str) -> bool:
        """Return whether a query may rely on the order of a topic that has been given more partitions."""
        return name in self._linked and any(self._partitions(topic) > 1 for topic in list(self._narrow))

    def links(self, name: str) -> Links:
        if name not in self._linked:
            return NO_LINKS
        if name not in self._links:
            upstream = {name}
            for other, inputs in reversed(self._linked.items()):
                if other in upstream:
                    upstream.update(writer for feed in inputs.values() if feed for writer in feed.writers)
            feeds = {topic: feed for topic, feed in self._linked[name].items() if feed is not None}
            tables = self.queries[name].tables.intersection(feeds)
            self._links[name] = Links(
                feeds,
                {other: inputs for other, inputs in self._linked.items() if other in upstream - {name}},
                self._clocks(name),
                tables,
                self._paused.intersection(upstream if tables else ()),
                name in self._looked_up,
            )
        return self._links[name]

    def is_ordered(self, topic: str, path: tuple[str, ...] = ()) -> bool:
        """Return whether no queries have interleaved their records in a topic."""
        queries = [self.queries[name] for name in self._writers.get(topic, ())]
        if len(queries) > 1 or topic in path or self._is_noted(topic):
            return False
        if not queries:
            return True
        source = next(iter(queries[0].sources), "")
        if not queries[0].keeps_order or self._partitions(source) > 1:
            return False
        self._narrow.add(source)
        return self.is_ordered(source, (*path, topic))

    def _link(self, name: str, path: tuple[str, ...]) -> None:
        """Link a query to its writers. Concurrent statements can create a loop, which `path` detects."""
        if name in self._linked:
            return
        inputs: dict[str, Feed | None] = dict.fromkeys(self.queries[name].sources)
        for topic, source in self.queries[name].sources.items():
            writers = tuple(writer for writer in self._writers.get(topic, ()) if writer not in (*path, name))
            if (writers or self._is_noted(topic)) and not self._has_append_time(source):
                for writer in writers:
                    self._link(writer, (*path, name))
                inputs[topic] = Feed(source.clock, writers, self.is_ordered(topic))
        self._linked[name] = inputs

    def _clocks(self, name: str) -> dict[str, OutputClock]:
        """Return the event times by which other queries read a query's output."""
        query, clocks = self.queries[name], {}
        for reader, inputs in self._linked.items():
            if inputs.get(query.output) is None:
                continue
            source = self.queries[reader].sources[query.output]
            if source.event_time in (None, query.event_time):
                clocks[source.clock] = OutputClock(source.topic, None)
            elif source.event_time is not None and source.clock not in clocks:
                with suppress(SqlError, UnknownTopicOrPartitionError):  # The reader cannot run either.
                    rule = self._planner.topic(source.topic, source.declared).time_rule(source.event_time)
                    clocks[source.clock] = OutputClock(source.topic, rule)
        return clocks

    def _has_append_time(self, source: _Source) -> bool:
        """Return whether the event time is assigned by the broker, and so unrelated to that of the writers."""
        with suppress(UnknownTopicOrPartitionError):
            config = {} if source.event_time else readable_config(self._cluster, source.topic)
            return config.get("message.timestamp.type") == "LogAppendTime"
        return False

    def _is_noted(self, topic: str) -> bool:
        with suppress(UnknownTopicOrPartitionError, AuthorizationError):
            noted = self._values.get(INTERLEAVED + topic)
            return noted is not None and noted.decode() == self._cluster.topic(topic).topic_id
        return False

    def _partitions(self, topic: str) -> int:
        with suppress(UnknownTopicOrPartitionError, AuthorizationError):
            return len(self._cluster.topic(topic))
        return 0


def _described(
    entry: CatalogueEntry, entries: Mapping[str, CatalogueEntry], topics: list[str]
) -> _Query | None:
    """Describe a query, or return None if its target has been dropped."""
    query, target = query_of(entry), entry.target(entries.get)
    if target is None or target.create is None:
        return None
    sources: dict[str, _Source] = {}
    streams = 0
    tables: dict[str, str] = {}
    for node in sources_of(query):
        found = entries.get(node.name.upper())
        if found is None or found.create is None:
            source = _Source(spelled(node.name, topics) or node.name, None, None)
        else:
            known = found.declared
            source = _Source(known.topic, known, event_time_of(known, query, entry.key_forms))
        if source.declared is not None and source.declared.kind == "TABLE":
            tables[node.name] = source.topic
        streams += source.declared is None or source.declared.kind != "TABLE"
        if source.topic not in sources or sources[source.topic].event_time is None:
            sources[source.topic] = source
    is_simple = is_flat(query) and query.window is None
    uses_time = (
        query.retention_ms is not None
        or any(isinstance(part, (syntax.Window, syntax.Over)) for part in parts_of(query))
        or (streams > 1 and any(isinstance(part, syntax.Join) for part in parts_of(query)))
    )
    event_time = target.declared.event_time if entry.into is None else None
    keeps_order = is_simple and entry.into is None and not query.joins
    joined = frozenset(
        tables[name] for name in looked_up(query, tables.__contains__, entry.options.follows_tables)
    )
    return _Query(sources, target.declared.topic, uses_time, keeps_order, event_time, joined)
