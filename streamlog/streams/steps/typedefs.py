"""Type aliases for the streams and tables that steps take and return."""

lazy from streamlog.streams.rows.typedefs import Value
lazy from streamlog.streams.stream import Stream
lazy from streamlog.streams.table import Table

type AnyStream = Stream[Value, Value]
"""A stream with keys and values of any type."""

type AnyTable = Table[Value, Value]
"""A table with keys and values of any type."""

type StreamOrTable = AnyStream | AnyTable
"""The input of a step that accepts both a stream and a table."""
