"""The hook through which `streamlog.testing` learns the order of a process's writes. Other programs never set it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from streamlog.client.producing.producer import Producer


class WriteObserver(Protocol):
    @property
    def producer_class(self) -> type[Producer]:
        """The class of new producers, which reports their sends."""

    def on_written(
        self, topic_id: str, partition: int, offset: int, count: int = 1, due: tuple[int, ...] = ()
    ) -> None:
        """Note records that were written without a producer, or a scheduled job with its place in the schedule."""


observer: WriteObserver | None = None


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
