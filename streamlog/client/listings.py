"""Describing the topics of a listing while other clients may delete them."""

from collections.abc import Callable, Container, Iterable
from typing import Protocol

from streamlog.errors import UnknownTopicOrPartitionError


class TopicListing(Protocol):
    """A cluster or its backend."""

    @property
    def topics(self) -> Container[str]: ...


def describe_listed[T](cluster: TopicListing, names: Iterable[str], describe: Callable[[str], T]) -> list[T]:
    """Call `describe` for each topic name, omitting the topics that were deleted since they were listed."""
    found = []
    for name in names:
        for is_retry in (False, True):  # The topic may have been deleted and created again.
            try:
                found.append(describe(name))
            except UnknownTopicOrPartitionError:
                if name in cluster.topics:
                    if is_retry:
                        raise
                    continue
            break
    return found
