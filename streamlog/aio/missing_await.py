"""Helpful errors for a missing `async` or `await`, a common mistake when porting from the blocking API.

    with cluster.producer() as producer:      TypeError: use `async with`, ...
    streamlog.aio.open("data/").topics        UnknownNameError: ...; await it first: ...

The methods that raise these errors are hidden from type checkers, which therefore still report the missing
`__enter__` or attribute.
"""

from typing import TYPE_CHECKING, NoReturn

from streamlog.errors import UnknownNameError


class NeedsAsyncWith:
    """Base class for objects that require `async with`."""

    if not TYPE_CHECKING:

        def __enter__(self) -> NoReturn:
            raise TypeError(f"use `async with`, not `with`, for {self!r}")

        def __exit__(self, *_: object) -> None:
            """Do nothing. This exists only so that `with` gets as far as calling `__enter__`."""


class NeedsAsyncFor:
    """Base class for objects that require `async for`."""

    if not TYPE_CHECKING:

        def __iter__(self) -> NoReturn:
            raise TypeError(f"use `async for`, not `for`, for {self!r}")


class NeedsAwait:
    """Base class for awaitables that are easily mistaken for their result."""

    _how_to_await: str

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            if name.startswith("_"):
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
            raise UnknownNameError(
                f"{self!r} has no attribute {name!r}; await it first: {self._how_to_await}",
                name=name,
                suggestion="await",
            )

        def __iter__(self) -> NoReturn:
            raise TypeError(f"{self!r} cannot be iterated over; await it first: {self._how_to_await}")
