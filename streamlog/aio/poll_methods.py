"""The decorator for a consumer's `poll`, which notes the task that calls them.

The body of a coroutine cannot do that. It runs in another task if the caller passes it to `asyncio.shield`, to
`asyncio.gather` or, before Python 3.12, to `asyncio.wait_for`.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import update_wrapper
from types import FunctionType, MethodType
from typing import Any, TypeVar, cast

from streamlog.client.consuming.polled_list import PolledList
from streamlog.runtime.hooks.pollers import caller_id

MethodT = TypeVar("MethodT", bound=Callable[..., Coroutine[Any, Any, Any]])


def notes_caller(method: MethodT) -> MethodT:
    """Make the task that calls a consumer's `poll` the owner of the list that it returns."""
    return cast(MethodT, _PollMethod(method))


class _PollMethod:
    """A proxy that `inspect` and `unittest.mock` recognize as the coroutine function that it wraps.

    A plain function would need `inspect.markcoroutinefunction`, which is new in Python 3.12.
    """

    __class__ = FunctionType  # type: ignore[assignment]

    def __init__(self, method: Callable[..., Coroutine[Any, Any, Any]]) -> None:
        self._method = method
        update_wrapper(self, method)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __get__(self, consumer: object, owner: type | None = None) -> Callable[..., Any]:
        return self if consumer is None else MethodType(self, consumer)

    def __call__(self, consumer: Any, /, *arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        caller = caller_id()

        async def poll() -> Any:
            found = await self._method(consumer, *arguments, **options)
            if isinstance(found, PolledList):
                found.owner = caller
                found.on_loop = consumer._calls.note_loop
            return found

        poll.__qualname__ = self._method.__qualname__  # for the warning about a missing `await`
        return poll()
