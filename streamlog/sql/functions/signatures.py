"""The types with which the function modules describe their functions, and common rules for result types."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from streamlog.sql.functions.types import STRING, UNKNOWN, SqlType
from streamlog.sql.typedefs import SqlValue

type Implementation = Callable[..., SqlValue]
type TypeRule = Callable[[Sequence[SqlType]], SqlType]
"""A function that derives the result type from the argument types."""
type Definitions = Mapping[str, tuple[Implementation, "SqlType | TypeRule"]]
"""The implementation and result type of each function, by name."""

STRING_ARRAY: Final = SqlType("ARRAY", STRING)
STRING_MAP: Final = SqlType("MAP", STRING)


def first_type(types: Sequence[SqlType]) -> SqlType:
    """Return the type of the first argument."""
    return types[0] if types else UNKNOWN


def element_type(types: Sequence[SqlType]) -> SqlType:
    """Return the element type of the first argument, which is an array or a map."""
    return types[0].element or UNKNOWN
