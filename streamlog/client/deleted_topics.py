"""Find the deleted topics among those for which an object keeps state, since it is told of no deletion."""

from collections.abc import Callable, Collection, Container
from typing import Final

VISITS_PER_TOPIC: Final = 16
"""The average number of known topics that are checked for each one that is added."""


class DeletedTopics:
    """The schedule of one object's searches. The more topics it knows, the more additions share a search."""

    def __init__(self) -> None:
        self._additions_to_skip = 0

    def among(self, known: Collection[str], existing: Callable[[], Container[str]]) -> list[str]:
        """Count a topic that is about to be added. If a search is due, return the known ones that are gone."""
        if self._additions_to_skip > 0 or not known:
            self._additions_to_skip -= bool(known)
            return []
        names, topics = list(known), existing()
        deleted = [name for name in names if name not in topics]
        self._additions_to_skip = (len(names) - len(deleted)) // VISITS_PER_TOPIC
        return deleted
