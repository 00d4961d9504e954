"""Sample what topics contain: the format of their newest record, and their pending dead letters."""

import re
from collections.abc import Sequence
from itertools import islice
from typing import Final

import msgspec

from streamlog import Record, connectors
from streamlog.client.services.letters import ERROR_HEADER
from streamlog.errors import StreamlogError
from streamlog.runtime import Runtime
from streamlog.ui.browsing.values import decode, preview
from streamlog.ui.formatting import visible
from streamlog.ui.sampling.components import ComponentsProbe
from streamlog.ui.sampling.partitions import PartitionsProbe, TopicSample
from streamlog.ui.sampling.probe import Budget, Probe
from streamlog.ui.sampling.queues import QueuesProbe
lazy from streamlog import Cluster

FORMATS_MAX: Final = 50
"""The number of topics whose format one sample detects."""
FORMAT_MS: Final = 60_000
LETTERS_MAX: Final = 10_000
EXAMPLES_MAX: Final = 10
FACT_BYTES_MAX: Final = 16_000
"""Enough for streamlog's tracebacks. Other programs may write longer ones."""
_CONNECT_NAMES: Final = {
    "exception.class.name": "exception",
    "exception.message": "message",
    "exception.stacktrace": "stacktrace",
}
_VARIABLE: Final = re.compile(r"\b[0-9a-f-]{16,}\b|\d+(?:\.\d+)?")
"""The parts of an error message that differ between records with the same problem: ids and numbers."""


class Letter(msgspec.Struct, frozen=True):
    """A dead letter. `origin` is the topic and position of the record that failed."""

    partition: int
    offset: int
    timestamp: int
    origin: str | None
    message: str
    key: str
    value: str
    attempts: int | None
    failed_ms: int | None


class LetterGroup(msgspec.Struct):
    """The pending dead letters of one reader with the same error, apart from numbers."""

    error: str
    pattern: str
    reader: str
    """The group or queue that has failed, if the letters name it. Several can share a dead-letter topic."""
    positions: list[tuple[int, int]] = []
    examples: list[Letter] = []
    newest_ms: int = 0
    traceback: str = ""
    """The traceback of the first example that has one."""


class Letters(msgspec.Struct, frozen=True):
    """The pending dead letters of one topic. If there are too many, only the first are included."""

    topic: str
    count: int | None
    is_complete: bool = True
    groups: list[LetterGroup] = []
    error: str | None = None
    topic_id: str = ""


class ContentsSample(msgspec.Struct, frozen=True):
    """The format of each topic that has been inspected, and the letters of each dead-letter topic."""

    formats: dict[str, str] = {}
    letters: dict[str, Letters] = {}


def error_facts(record: Record) -> dict[str, str]:
    """Return the error headers of a dead letter, under the names that streams applications give them."""
    matches = ((ERROR_HEADER.fullmatch(name), value) for name, value in record.headers)
    return {
        _CONNECT_NAMES.get(match[1], match[1]): (value or b"")[:FACT_BYTES_MAX].decode(errors="replace")
        for match, value in matches
        if match
    }


def traceback_of(record: Record) -> str:
    """Return a dead letter's traceback for a page, or an empty string if it has none."""
    text = error_facts(record).get("stacktrace", "")
    return visible(connectors.without_passwords(text), FACT_BYTES_MAX)


def read_letters(cluster: Cluster, topic: str) -> Letters:
    """Group the pending dead letters of a topic by their error, largest group first."""
    groups: dict[tuple[str, str, str], LetterGroup] = {}
    pending, count = iter(connectors.pending_letters(cluster, topic)), 0
    for record in islice(pending, LETTERS_MAX):
        facts = error_facts(record)
        error = visible(facts.get("exception", "Unknown error").rpartition(".")[2], 80)
        message = visible(connectors.without_passwords(facts.get("message", "")[:2_000]), 400)
        kind = error, _VARIABLE.sub("…", message), facts.get("group", "")
        group = groups.get(kind) or groups.setdefault(kind, LetterGroup(*kind))
        group.positions.append((record.partition, record.offset))
        group.newest_ms = max(group.newest_ms, record.timestamp)
        if len(group.examples) < EXAMPLES_MAX:
            group.examples.append(_letter(cluster, record, facts, message))
            group.traceback = group.traceback or traceback_of(record)
        count += 1
    ordered = sorted(groups.values(), key=lambda group: -len(group.positions))
    return Letters(topic, count, next(pending, None) is None, ordered)


def _letter(cluster: Cluster, record: Record, facts: dict[str, str], message: str) -> Letter:
    origin = facts.get("topic")
    if origin is not None and "offset" in facts:
        origin = f"{origin}-{facts.get('partition', '?')}@{facts['offset']}"
    key, value = preview(decode(cluster, record, is_key=True)), preview(decode(cluster, record))
    shown = None if origin is None else visible(origin)
    attempts, failed_ms = _number(facts.get("attempts", "")), _number(facts.get("time", ""))
    return Letter(
        record.partition, record.offset, record.timestamp, shown, message, key, value, attempts, failed_ms
    )


def _number(text: str) -> int | None:
    return int(text) if text.isdecimal() and len(text) < 19 else None


class ContentsProbe(Probe[ContentsSample]):
    """Reads a few records of each topic, starting with the topics that a page is showing."""

    name = "contents"
    share = 0.1
    interval_ms_min = 2_000

    def __init__(
        self,
        cluster: Cluster,
        runtime: Runtime,
        budget: Budget,
        partitions: PartitionsProbe,
        components: ComponentsProbe,
        queues: QueuesProbe,
    ) -> None:
        super().__init__(cluster, runtime, budget, ContentsSample())
        self._partitions, self._components, self._queues = partitions, components, queues
        self._wanted: Sequence[str] = ()
        self._inspected: dict[str, tuple[int, int | None, str]] = {}
        """The time at which each topic's format was detected, and its number of records and its id then."""
        self._with_errors: set[str] = set()
        self._letters_of: dict[str, TopicSample] = {}

    def want(self, topics: Sequence[str]) -> None:
        """Detect the formats of these topics first."""
        self._wanted = topics

    def sample(self, now_ms: int) -> ContentsSample:
        topics, components = self._partitions.result.topics, self._components.result
        formats = {name: found for name, found in self.result.formats.items() if name in topics}
        self._inspected = {name: inspected for name, inspected in self._inspected.items() if name in formats}
        self._with_errors &= topics.keys()
        names = [name for name in dict.fromkeys([*self._wanted, *topics]) if name in topics]
        for name in islice((name for name in names if self._is_due(topics[name], now_ms)), FORMATS_MAX):
            if (found := self._format(topics[name])) is not None:
                formats[name], self._inspected[name] = (
                    found,
                    (now_ms, topics[name].records, topics[name].topic_id),
                )
        targets = {
            components.nodes[edge.target].name for edge in components.edges if edge.kind == "dead_letters"
        }
        targets.update(report.dead_letters for report in self._queues.result if report.dead_letters)
        dead = sorted((targets | self._with_errors) & topics.keys())
        letters = {name: self._letters(topics[name]) for name in dead}
        self._letters_of = {name: topics[name] for name in dead}
        return ContentsSample(formats, letters)

    def _is_due(self, topic: TopicSample, now_ms: int) -> bool:
        if topic.records is None or topic.name not in self._inspected:
            return topic.records is not None
        inspected_ms, records, topic_id = self._inspected[topic.name]
        if topic_id != topic.topic_id:
            return True
        return records != topic.records and (not records or now_ms - inspected_ms > FORMAT_MS)

    def _format(self, topic: TopicSample) -> str | None:
        filled = [
            partition
            for partition in topic.partitions
            if partition.high_watermark != partition.log_start_offset
        ]
        if not filled:
            return "Empty"
        number, start, end = filled[0].number, filled[0].log_start_offset or 0, filled[0].high_watermark or 0
        try:
            partition = self.cluster.topic(topic.name)[number]
            records = partition.read(max(start, end - 4), 4) or partition.read(start, 4)
        except StreamlogError:
            return None
        record = next((record for record in reversed(records) if record.value), None)
        if any(map(error_facts, records)):
            self._with_errors.add(topic.name)
        return "No values" if record is None else decode(self.cluster, record).format

    def _letters(self, topic: TopicSample) -> Letters:
        before = self.result.letters.get(topic.name)
        if topic.records is None:
            return Letters(topic.name, None, error="a partition has no leader")
        if not topic.records:
            return Letters(topic.name, 0)
        try:
            if before is not None and before.error is None and self._letters_of.get(topic.name) == topic:
                is_resent = connectors.resent_filter(self.cluster, topic.name)
                if not any(is_resent(*position) for group in before.groups for position in group.positions):
                    return before
            return msgspec.structs.replace(read_letters(self.cluster, topic.name), topic_id=topic.topic_id)
        except StreamlogError as error:
            return Letters(topic.name, None, error=str(error))
