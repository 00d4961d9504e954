"""Detect that the application no longer references a producer or consumer.

    application --> handle --> Lifeline --> listeners, deserializers
                      |           ^
                      v           | weak
    cluster -----> engine ----> Link

The cluster and its threads reference the engine of every open client, so the application gets a separate
handle that nothing else references. Callbacks often reference the handle, so the engine must not keep them
alive. They belong to the handle's `Lifeline` object, which the engine reaches only through a weak reference
(`Link`).
"""

import sys
import weakref
from collections.abc import Callable
from functools import partial
from types import FunctionType, MethodType
from typing import Any

from streamlog.errors import ClosedError


class Link:
    """A weak reference to a `Lifeline`, which `Lifeline.renew` can restore after it was cleared."""

    __slots__ = ("target",)

    target: Callable[[], Lifeline | None]

    def call_listener(self, name: str, *arguments: object) -> None:
        """Call a listener, unless it was collected along with the handle."""
        lifeline = self.target()
        if lifeline is not None:
            lifeline.callbacks[name](*arguments)

    def call(self, name: str, argument: object) -> Any:
        """Call a deserializer and return its result. Raise ClosedError if the handle was collected."""
        lifeline = self.target()
        if lifeline is None:
            raise ClosedError("this consumer was garbage-collected")
        return lifeline.callbacks[name](argument)


class Lifeline:
    """The owner of the application's callbacks. It lives exactly as long as the client's handle."""

    __slots__ = ("__weakref__", "_link", "_release", "callbacks", "on_dropped")

    def __init__(self) -> None:
        self.callbacks: dict[str, Callable[..., Any]] = {}
        self.on_dropped: Callable[[], None] | None = None
        """Called when the handle is deallocated, in any thread and possibly under any lock."""
        self._link = Link()
        self.renew()

    def renew(self) -> None:
        """Restore the weak reference.

        The garbage collector clears it before running finalizers, which may still use the handle.
        """
        self._link.target = weakref.ref(self)

    def listener(self, name: str, listener: Callable[..., object] | None) -> Callable[..., None] | None:
        """Take ownership of a listener and return a replacement that does not keep it alive."""
        if listener is None:
            return None
        self.callbacks[name] = listener
        return partial(self._link.call_listener, name)

    def function(self, name: str, function: Any) -> Any:
        """Wrap a deserializer option in the same way as `listener`.

        Only closures, bound methods and partials are wrapped. Other values are returned unchanged.
        """
        is_closure = isinstance(function, FunctionType) and function.__closure__ is not None
        if not (is_closure or isinstance(function, (MethodType, partial))):
            return function
        self.callbacks[name] = function
        replacement = partial(self._link.call, name)
        for attribute in ("__name__", "__qualname__"):  # for error messages
            if hasattr(function, attribute):
                setattr(replacement, attribute, getattr(function, attribute))
        return replacement

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if is_finalizing():  # the exit hook has closed the clients, and module globals may be None
            return
        # Do not call `on_dropped` yet: another finalizer in the same garbage collection pass may still
        # commit, close or resurrect the handle. The `_CallOnRelease` object is not part of that pass, so it
        # is finalized only when the handle is really deallocated.
        if self.on_dropped is not None:
            self.renew()
            self._release = _CallOnRelease(self._link, self.on_dropped)


class _CallOnRelease:
    __slots__ = ("_call", "_link")

    def __init__(self, link: Link, call: Callable[[], None]) -> None:
        self._link, self._call = link, call

    def __del__(self) -> None:
        # The garbage collector does not clear a weak reference that a finalizer has created. It may be tearing
        # down the listeners right now, and calling one of them from another thread would crash the process.
        self._link.target = _released
        self._call()


def _released() -> None:
    return None
