"""Decorators for coroutine methods that must act when they are called.

The body of a coroutine cannot do that. It never runs if the caller does not await it. And it runs in another task if
the caller passes it to `asyncio.shield` or `asyncio.gather`.
"""

from collections.abc import Callable, Coroutine
from functools import update_wrapper
from inspect import iscoroutinefunction
from types import FunctionType, MethodType
from typing import Any, cast

from streamlog.client.consuming.polled_list import PolledList
from streamlog.client.running_function import WRITE_ADVICE, check_outside_function, running_function
from streamlog.runtime.hooks.pollers import caller_id


def notes_caller[MethodT: Callable[..., Coroutine[Any, Any, Any]]](method: MethodT) -> MethodT:
    """Make the task that calls a consumer's `poll` the owner of the list that it returns."""
    return cast(MethodT, _PollMethod(method))


def outside_transact[MethodT: Callable[..., Coroutine[Any, Any, Any]]](method: MethodT) -> MethodT:
    """Make a method raise IllegalStateError in a `transact` function, which could only drop the coroutine."""
    return cast(MethodT, _Method(method))


def methods_outside_transact[ClassT: type](cls: ClassT) -> ClassT:
    """Apply `outside_transact` to the public coroutine methods of a class."""
    for name, member in list(vars(cls).items()):
        if iscoroutinefunction(member) and not name.startswith("_"):
            setattr(cls, name, outside_transact(member))
    return cls


class _Method:
    """A proxy that `inspect` and `unittest.mock` recognize as the coroutine function that it wraps."""

    __slots__ = ("__dict__", "__weakref__", "_method")  # `functools.wraps` must not copy `_method`
    __class__ = FunctionType  # type: ignore[assignment]

    def __init__(self, method: Callable[..., Coroutine[Any, Any, Any]]) -> None:
        self._method = method
        update_wrapper(self, method)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, /, *arguments: Any, **options: Any) -> Coroutine[Any, Any, Any]:
        if running_function.get():
            check_outside_function(f"{self._method.__name__}()", WRITE_ADVICE)
        return self._method(*arguments, **options)


class _PollMethod(_Method):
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
