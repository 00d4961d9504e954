"""Static analysis of event time: where each step's time comes from, and which inputs must be ordered.

Two mechanisms make results independent of partitions, processes and batches:

* Ordering. Where the order of records matters, a task merges its inputs by time, and waits for input that
  has been written but not yet read or repartitioned. It never waits for input that does not exist yet.
* Watermarks. Windows and stream joins close only when every input partition has passed their end, or has
  been idle for a while.

This module decides where each mechanism is needed, so that other programs do not pay for it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from streamlog.errors import ConfigError
from streamlog.streams.rows.event_time import TimeRule
from streamlog.streams.rows.links import NO_LINKS, Links
from streamlog.streams.rows.topology import (
    CLOCK,
    EACH,
    EVERY,
    PROCESS,
    Node,
    SourceNode,
    Subtopology,
    reached,
    reads_values,
    upstream_of,
)


class Lineage(NamedTuple):
    """The origin of the timestamps that reach a step, within its task.

    Attributes:
        topics: The task's input topics that the records come from.
        moves: Those of `topics` in which several writers interleave, such as repartition topics.
        delay_ms: How long earlier steps can hold a record back, in stream time.
        is_mixed: Whether the records can be less ordered than a single input partition.
        is_retimed: Whether an earlier step can assign other timestamps.
        is_foreign: Whether some timestamps are unrelated to the inputs' time, as those of a timer are.
        drivers: Those of `topics` that advance stream time even if none of their records arrive.
        is_driven: Whether a source that drives time is among the origins, in this task or an earlier one.
        held: Those of `topics` whose results an earlier step holds back until their own time advances. They
            are not skipped when they are idle, because those results would then be late.
        holds_results: Whether an earlier step holds records back, if only until its watermark reaches them.
        is_rekeyed: Whether `rekey` has changed the keys, so that other tasks can have records with the same ones.
    """

    topics: frozenset[str]
    moves: frozenset[str] = frozenset()
    delay_ms: int = 0
    is_mixed: bool = False
    is_retimed: bool = False
    is_foreign: bool = False
    drivers: frozenset[str] = frozenset()
    is_driven: bool = False
    held: frozenset[str] = frozenset()
    holds_results: bool = False
    is_rekeyed: bool = False

    @property
    def has_watermark(self) -> bool:
        """Whether a watermark limits the stream time of the step."""
        return self.is_mixed and not self.is_foreign


class Timing:
    """The event-time properties of a planned topology.

    Attributes:
        lineages: The lineage of each step's input.
        senders: For each repartition topic, the lineage of the records written to it, and the plan that
            writes them. A topic comes after those that it depends on.
        rules: The rule that extracts event time, for the input topics that have one.
        ordered: The repartition topics whose records are sorted by time when they are read.
        awaited: Those of `ordered` whose readers wait for all writers. A task cannot wait for records that
            depend on its own progress, so topics on a cycle are not included.
        watermarked: The repartition topics, and inputs that other applications write, that need a watermark.
        followed: The inputs whose writers in other applications can hold stream time back.
        outputs: The lineage of each output clock that other applications follow.
        holding: The steps whose stream time decides when results that are held back appear.
        skipping: The inputs whose idle partitions follow the time of their other partitions.
    """

    def __init__(
        self,
        nodes: Sequence[Node],
        plans: Sequence[Subtopology],
        links: Links = NO_LINKS,
        sorted_topics: Iterable[str] = (),
        skips_idle: bool = False,
        output_partitions: Mapping[str, int] | None = None,
    ) -> None:
        """Analyze a plan. `sorted_topics` are repartition topics that an earlier plan has partly read by time."""
        self.plans, self.links = plans, links
        self._output_partitions = output_partitions or {}
        self.reads_values = reads_values(nodes)
        self.readers = {topic: plan for plan in plans for topic in plan.sources}
        self.moves = {topic: move for plan in plans for move, topic in plan.sends.items()}
        self.rules: dict[str, TimeRule] = {}
        self.lineages: dict[Node, Lineage] = {}
        self.senders: dict[str, tuple[Lineage, Subtopology]] = {}
        self.skips_idle = skips_idle and any(node.holds_results for node in nodes)
        self.skipping: set[str] = set()
        self._choose_rules(nodes)
        self._trace(nodes)
        if self.skips_idle:  # the first pass finds these inputs, and the second gives their steps a watermark
            topics = {topic for node in nodes if node.holds_results for topic in self.lineages[node].topics}
            self.skipping = {
                topic for topic in topics - self.moves.keys() if self.readers[topic].partitions > 1
            }
            self._trace(nodes)
        self.ordered = {
            topic for topic, move in self.moves.items() if not move.is_commutative or EACH in move.wanted
        }
        self.awaited = {topic for topic in self.ordered if not self._is_on_cycle(topic)}
        self.ordered |= self.moves.keys() & sorted_topics
        self.watermarked: set[str] = set()
        self.holding: set[Node] = set()
        self.followed: set[str] = set()
        self.outputs: dict[str, Lineage] = {}
        self._place_watermarks(nodes)
        self._note_window_zones(nodes)
        self.watched = self.awaited | self.watermarked.intersection(self.moves)
        """The repartition topics whose readers follow the progress of the writers."""
        self.rekeying = set(filter(self._mixes_keys, plans))
        """The plans whose tasks write to the same partitions of an output, and so are merged by time."""
        self.merged = {plan for plan in plans if plan in self.rekeying or self._is_merged(plan)}
        """The plans whose input partitions are merged by time."""
        self.tracked = {plan for plan in plans if self.outputs or plan in self.merged or self._has_time(plan)}
        """The plans that commit their progress in event time together with their offsets."""
        followed = set(self.watched)
        for topic, (lineage, plan) in reversed(self.senders.items()):
            if topic in followed:  # its progress depends on that of all earlier writers
                self.tracked.add(plan)
                followed |= lineage.moves
        self.needs_polling = bool(self.watched or self.outputs) or any(map(self._waits_for_idle, nodes))
        """Whether the passing of time, or another process, can release results without any new record."""
        extracted = set(self.rules)
        for topic, (lineage, _) in self.senders.items():
            if not extracted.isdisjoint(lineage.topics):
                extracted.add(topic)
        untimed = self.readers.keys() - extracted - (self.moves.keys() - self.awaited)
        self.replayed = {
            table: stream
            for node in nodes
            if node.meets and node.is_by_row
            for stream in self.lineages[node].topics & extracted
            for table in self.lineages[node.parents[1]].topics & untimed
        }
        """For each table without an event time of its own, a stream with one that looks rows up in it."""
        self.ranks = {
            topic: number
            for plan in plans
            for number, topic in enumerate(sorted(plan.sources, key=lambda topic: not _is_table(plan, topic)))
        }
        """The order of a plan's topics at equal times."""

    def _choose_rules(self, nodes: Sequence[Node]) -> None:
        """Choose the event time by which each topic is ordered, or raise ConfigError if it needs two."""
        merged = upstream_of(node for node in nodes if node.meets or node.kind == "merge")
        for topic, plan in self.readers.items():
            sources = [node for node in plan.sources[topic] if isinstance(node, SourceNode)]
            needed = [node.time_rule for node in sources if node in merged]
            if any(rule != needed[0] for rule in needed):
                raise ConfigError(
                    f"topic {topic!r} reaches joins or merges with more than one event time, but can be ordered by "
                    "only one, so they would miss records. Write one of the streams to a topic of its own, and read "
                    "that. If the times are the same, pass the same function as timestamp=",
                    option="timestamp",
                    value=topic,
                    allowed="one event time for each topic",
                )
            if (
                rule := needed[0]
                if needed
                else next(filter(None, (node.time_rule for node in sources)), None)
            ):
                self.rules[topic] = rule

    def _trace(self, nodes: Sequence[Node]) -> None:
        topics = {node: topic for plan in self.plans for topic, some in plan.sources.items() for node in some}
        plans = {node: plan for plan in self.plans for node in plan.nodes}
        outputs: dict[Node, Lineage] = {}
        for node in nodes:
            topic = topics.get(node)
            if topic is None:
                lineage = _combined([outputs[parent] for parent in node.time_parents])
            elif isinstance(node, SourceNode):
                feed = self.links.feeds.get(topic)
                is_interleaved = feed is not None and not feed.is_ordered
                lineage = Lineage(
                    frozenset({topic}),
                    frozenset({topic} if is_interleaved else ()),
                    is_mixed=node.drives_time or is_interleaved or topic in self.skipping,
                    is_foreign=node.time_rule != self.rules.get(topic),
                    drivers=frozenset({topic} if node.drives_time else ()),
                    is_driven=node.drives_time,
                )
            else:
                self.senders[topic] = outputs[node.parents[0]], plans[node.parents[0]]
                own, sender = frozenset({topic}), outputs[node.parents[0]]
                held = own if sender.is_driven and (sender.delay_ms or sender.held) else frozenset()
                lineage = Lineage(own, own, is_mixed=True, drivers=own, is_driven=sender.is_driven, held=held)
            self.lineages[node] = lineage
            outputs[node] = lineage._replace(
                delay_ms=lineage.delay_ms + node.delay_ms,
                holds_results=lineage.holds_results or node.holds_results,
                is_mixed=lineage.is_mixed or (node.meets and node.holds_results),
                is_retimed=lineage.is_retimed or node.kind in (PROCESS, EVERY, CLOCK),
                is_foreign=lineage.is_foreign or node.kind in (EVERY, CLOCK),
                is_rekeyed=lineage.is_rekeyed or node.kind == "rekey",
            )

    def _note_window_zones(self, nodes: Sequence[Node]) -> None:
        """Give each rule the time zone of the windows that use its times, so that it can check them."""
        for node in nodes:
            windows = None if node.store is None else node.store.windows
            if windows is not None and windows.calendar is not None and windows.calendar.zone != "UTC":
                for source in reached([node], lambda step: step.time_parents):
                    if isinstance(source, SourceNode) and (rule := source.time_rule) is not None:
                        shared = self.rules.get(source.topic or "", rule)
                        (shared if shared == rule else rule).window_zone = windows.calendar.zone

    def _place_watermarks(self, nodes: Sequence[Node]) -> None:
        """Determine `watermarked`, `followed`, `holding` and `outputs`, from the last step to the first."""
        topics: dict[Node, str] = {move: topic for topic, move in self.moves.items()}
        for node in reversed(nodes):
            lineage = self.lineages[node]
            if node.kind == "to" and self.links.clocks:
                for name, clock in self.links.clocks.items():
                    self.outputs[name] = lineage._replace(is_retimed=lineage.is_retimed or bool(clock.rule))
                self._require_watermark(lineage)
                if any(other.holds_results for other in nodes):  # readers wait for those that it releases
                    self.holding.add(node)
            if node.holds_results or node in self.holding:
                self.holding.update((node, *node.time_parents))
            if node.has_stream_time and lineage.has_watermark:
                self._require_watermark(lineage)
            elif topics.get(node) in self.watermarked:
                self._require_watermark(self.senders[topics[node]][0])

    def _require_watermark(self, lineage: Lineage) -> None:
        if not lineage.is_foreign:
            self.watermarked |= lineage.moves
            self.followed |= lineage.topics.intersection(self.links.feeds)

    def is_holding(self, topic: str) -> bool:
        """Return whether a topic's watermark decides when results that are held back appear."""
        return not self.holding.isdisjoint(self.readers[topic].sources[topic])

    def _is_on_cycle(self, topic: str) -> bool:
        later = reached(
            [self.readers[topic]], lambda plan: [self.readers[sent] for sent in plan.sends.values()]
        )
        return self.senders[topic][1] in later

    def _is_merged(self, plan: Subtopology) -> bool:
        topics = {*plan.sources, *plan.sends.values()}
        return len(plan.sources) > 1 or not topics.isdisjoint(self.ordered | self.watermarked)

    def _mixes_keys(self, plan: Subtopology) -> bool:
        sinks = (node for node in plan.nodes if node.kind == "to")
        return plan.partitions > 1 and any(
            self.lineages[node].is_rekeyed
            or self._output_partitions.get(node.output or "", 0) % plan.partitions
            for node in sinks
        )

    def _has_time(self, plan: Subtopology) -> bool:
        return any(
            node.kind in (PROCESS, EVERY, "final") or self._waits_for_idle(node) for node in plan.nodes
        )

    def _waits_for_idle(self, node: Node) -> bool:
        return node.idle_ms is not None or (node.has_stream_time and self.lineages[node].has_watermark)


def _combined(lineages: Iterable[Lineage]) -> Lineage:
    first, *others = lineages
    for other in others:
        topics = first.topics | other.topics
        first = Lineage(
            topics,
            first.moves | other.moves,
            max(first.delay_ms, other.delay_ms),
            first.is_mixed or other.is_mixed or len(topics) > 1,
            first.is_retimed or other.is_retimed,
            first.is_foreign or other.is_foreign,
            first.drivers | other.drivers,
            first.is_driven or other.is_driven,
            _held(first, topics) | _held(other, topics),
            first.holds_results or other.holds_results,
            first.is_rekeyed or other.is_rekeyed,
        )
    return first


def _held(lineage: Lineage, topics: frozenset[str]) -> frozenset[str]:
    """Return the topics of one input that a step with more `topics` must not skip."""
    is_held = lineage.is_driven and lineage.delay_ms > 0 and lineage.topics != topics
    return lineage.topics if is_held else lineage.held


def _is_table(plan: Subtopology, topic: str) -> bool:
    """Return whether a topic feeds a table. At equal times, a table's update precedes a stream's lookup."""
    fed = set(plan.sources[topic])
    for node in plan.nodes:
        if fed.intersection(node.parents):
            if node.is_table:
                return True
            if node.is_by_row and len(node.parents) == 1:  # the table may be built from transformed records
                fed.add(node)
    return False
