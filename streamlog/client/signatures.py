"""Attach the generated overloads in `signatures.pyi` to the methods that take serdes.

The type of a client follows from its serdes, which may be names such as `"str"`. Declaring that takes an
overload for each combination of a key serde and a value serde. Only type checkers read those overloads, so
they cost no import time. `python -m tests.static.write` generates them from the decorated methods.
"""

from collections.abc import Callable
from typing import Any


def typed_as(overloads: object) -> Callable[[Any], Any]:
    """Return a decorator that leaves a method unchanged, and gives it the type of `overloads`."""
    return lambda method: method


def __getattr__(name: str) -> None:
    """Return a placeholder for the overloads called `name`, which do not exist at run time."""
    if name.startswith("_"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
