"""The hooks through which tests observe a process's writes, and benchmarks reject some. Other programs set none."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

lazy from streamlog.client.backend import Directory
lazy from streamlog.client.producing.producer import Producer


class WriteObserver(Protocol):
    @property
    def producer_class(self) -> type[Producer]:
        """The class of new producers, which reports their sends."""

    def on_written(
        self, topic_id: str, partition: int, offset: int, count: int = 1, due: tuple[int, ...] = ()
    ) -> None:
        """Note records that were written without a producer, or a scheduled job with its place in the schedule."""


observer: WriteObserver | None = None
guard: Callable[[Directory, str], None] | None = None
"""A function that gets the cluster and the topic of a write which is not on a fast path, and may raise."""


@contextmanager
def unobserved() -> Iterator[None]:
    """Make the producers that are created in a block as fast as they are outside tests."""
    global observer
    suspended = observer
    observer = None
    try:
        yield
    finally:
        observer = observer or suspended
