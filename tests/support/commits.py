"""Helpers that inject a commit failure or other code into a broker's next turn."""

from collections.abc import Callable
from typing import Any

from streamlog.broker.broker import Broker


class FailingCommit:
    """A storage transaction whose commit raises. With `is_late`, it raises after the data is stored."""

    def __init__(self, transaction: Any, is_late: bool) -> None:
        self.id, self.put, self.abort = transaction.id, transaction.put, transaction.abort
        self.inner_commit = transaction.commit if is_late else bool

    def commit(self) -> None:
        self.inner_commit()
        raise OSError("no space left on device")


def fail_once(broker: Broker, is_late: bool = False) -> None:
    """Make the broker's next commit fail."""
    _replace_next(broker, lambda begin, *given: FailingCommit(begin(*given), is_late))


def meanwhile(broker: Broker, call: Callable[[], object]) -> None:
    """Run `call` in the next turn, at a point where other threads can run."""
    _replace_next(broker, lambda begin, *given: (call(), begin(*given))[1])


def _replace_next(broker: Broker, begin_other: Callable[..., Any]) -> None:
    environment: Any = broker.environment
    begin = environment._begin_write

    def begin_once(*given: object) -> Any:
        environment._begin_write = begin
        return begin_other(begin, *given)

    environment._begin_write = begin_once
