"""Type aliases for the streams and tables that steps take and return."""

from typing import TYPE_CHECKING, TypeAlias

if TYPE_CHECKING:
    from streamlog.streams.rows.typedefs import Value
    from streamlog.streams.stream import Stream
    from streamlog.streams.table import Table

AnyStream: TypeAlias = "Stream[Value, Value]"
"""A stream with keys and values of any type."""

AnyTable: TypeAlias = "Table[Value, Value]"
"""A table with keys and values of any type."""

StreamOrTable: TypeAlias = "AnyStream | AnyTable"
"""The input of a step that accepts both a stream and a table."""
