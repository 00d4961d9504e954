"""The consumer of a read-only cluster."""

from typing import NoReturn, cast

from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.cluster.readonly.reader import ClusterReader


class ReaderConsumer(Consumer):
    """A consumer of a read-only cluster.

    It reads the partitions given to `assign`. A `group_id` only selects the committed offsets to start from.
    """

    def subscribe(self, topics: object, **_: object) -> NoReturn:
        """Raise `ReadOnlyError`, because a read-only cluster cannot join groups. Use `assign` instead."""
        engine_of(self).check_usable()
        _backend_of(self).refuse_write("joining a group (use assign() to read without one)")

    def commit(self, *_: object, **__: object) -> NoReturn:
        """Raise `ReadOnlyError`, because a read-only cluster cannot commit offsets."""
        engine_of(self).check_usable()
        _backend_of(self).refuse_write("committing offsets")


def _backend_of(consumer: Consumer) -> ClusterReader:
    return cast(ClusterReader, engine_of(consumer).cluster)
