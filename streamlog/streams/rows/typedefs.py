"""Type aliases for the data that the modules of `streams` pass to each other.

Public signatures use `Any` itself for values that reach a user's code. If such a value is passed to an
overloaded function, mypy selects the first overload for an alias of `Any`, and may then reject a valid program.
"""

from collections.abc import Callable, Hashable
from typing import Any

lazy from streamlog.record import Record

type Value = Any
"""A user's value: a decoded record key or value, a row of a table, or the result of a user's function."""

type AggregateState = Any
"""The value that an aggregate stores for one key. Each aggregate chooses its own type."""

type Partial = AggregateState
"""The part of an aggregate's state that comes from some values of one key, before it is joined to the rest."""

type Key = Hashable
"""The key of a group in memory, such as a serialized record key, a number or a tuple of values."""

type ComputeColumn = Callable[[list[Value]], list[Value]]
"""A function that takes a column of values and returns one result for each."""

type OnError = str | Callable[[Record, Exception], object]
"""An error policy: `"raise"`, `"skip"`, or a function that takes the failed record and the exception."""

type TextType = type | dict[str | None, TextType]
"""The type of a value that JSON has as a string, or those within an object. None stands for every element."""
