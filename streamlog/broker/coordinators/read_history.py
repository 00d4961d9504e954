"""The topics that each group's members have subscribed to, and where they started to read.

A group without members keeps only its commits. If its last member failed before the first commit of a partition,
only this history shows `testing.settle` that work remains. It is kept in memory, and covers the consumers of this
process and the clients of its listeners. Any thread may use it.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

lazy from streamlog.core.cluster.cluster_image import TopicImage

GROUPS_MAX: Final = 1_000


class Start(NamedTuple):
    """The offset at which a group's work on a partition begins, if it has no commit there."""

    offset: int
    has_fetched: bool
    """Whether a member has received records from there."""


class ReadHistory:
    """The history of one cluster's most recent groups."""

    def __init__(self) -> None:
        self._groups: dict[str, dict[str, tuple[str, dict[int, Start]]]] = {}
        """For each group and topic: the topic's ID, and the starts by partition."""

    def add_topics(self, group_id: str, names: Iterable[str], topics: Mapping[str, TopicImage]) -> None:
        """Record a subscription to those of the named topics that exist."""
        for topic in filter(None, map(topics.get, names)):
            self._starts(group_id, topic.name, topic.topic_id)

    def add_start(self, group_id: str, partition: tuple[str, int], topic_id: str, start: Start) -> None:
        """Record a start. Fetched records remain to be committed, even if a later member starts after them."""
        name, number = partition
        starts = self._starts(group_id, name, topic_id)
        if number not in starts or not starts[number].has_fetched:
            starts[number] = start

    def remove(self, group_id: str) -> None:
        """Remove the history of a group."""
        self._groups.pop(group_id, None)

    def starts(self, group_id: str, topics: Mapping[str, TopicImage]) -> dict[str, dict[int, Start]]:
        """Return the known starts in each of a group's topics, omitting deleted and recreated topics."""
        return {
            name: starts.copy()
            for name, (topic_id, starts) in self._groups.get(group_id, {}).copy().items()
            if (topic := topics.get(name)) is not None and topic.topic_id == topic_id
        }

    def _starts(self, group_id: str, name: str, topic_id: str) -> dict[int, Start]:
        topics = self._groups.setdefault(group_id, {})
        if len(self._groups) > GROUPS_MAX:
            self.remove(next(iter(self._groups.copy())))
        if topics.setdefault(name, (topic_id, {}))[0] != topic_id:
            topics[name] = topic_id, {}
        return topics[name][1]


_histories: Final[WeakKeyDictionary[object, ReadHistory]] = WeakKeyDictionary()


def history_of(backend: object) -> ReadHistory:
    """Return the history of a cluster's backend. Consumers know only its guest or its connection to Kafka."""
    own = getattr(backend, "guest", None) or getattr(backend, "current_connection", backend)
    return _histories.setdefault(own, ReadHistory())
