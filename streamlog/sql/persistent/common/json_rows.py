"""The format of the rows that tables and simple joins keep in their stores and send through repartition topics."""

from collections.abc import Callable
from typing import Any

from streamlog.client.serde import Serde
from streamlog.files.typed_columns import field_reader
from streamlog.sql.functions.identity import storable
from streamlog.sql.functions.types import ANY
from streamlog.sql.functions.zone_marks import CLOCK_TYPES, with_zones
from streamlog.sql.persistent.common.exact_aggregates import STORED_AS_STRINGS, restored
from streamlog.sql.persistent.common.row_expressions import RowSchema
from streamlog.sql.typedefs import Column
from streamlog.streams.for_sql.rows import Bytes, Format
lazy from streamlog.streams.for_sql.programs import Program


class JsonRows(Format):
    """Rows as JSON objects, in which decimals, times and bytes are strings that the column types convert back.

    Earlier releases wrote the same strings, so their records and buffers regain their types too. A row with another
    value that JSON would alter, such as NaN, has type tags.
    """

    is_typed = True

    def __init__(self, program: Program, schema: RowSchema) -> None:
        self._json, self._schema = program.format(schema.type, "value").exact, schema
        codec = Serde(lambda row: self.encode([row])[0], lambda data: self.decode([data])[0])
        super().__init__(self._json.name, codec)  # The name is part of a store's signature.
        self._converted = [name for name, type in schema.columns.items() if type.contains(*STORED_AS_STRINGS)]
        self._parsed = {
            name for name, type in schema.columns.items() if type.name in STORED_AS_STRINGS
        } - schema.unsure
        """The columns that the row type converts by itself, apart from the marks of times."""

    def encode(self, column: list[Any]) -> Bytes:
        return self._json.encode(self._mapped(column, self._stored))

    def decode(self, column: Bytes) -> list[Any]:
        return self._mapped(self._json.decode(column), self._restored)

    def _stored(self, name: str, values: Column) -> Column:
        type = self._schema.columns[name]
        if type.contains(ANY):  # Its type could not convert every string back.
            return values
        values = with_zones(values) if type.contains(*CLOCK_TYPES) else values
        return values if name in self._parsed else storable(values)

    def _restored(self, name: str, values: Column) -> Column:
        type = self._schema.columns[name]
        if name in self._parsed and not (
            type.name in CLOCK_TYPES and any(getattr(value, "tzinfo", None) for value in values)
        ):
            return values
        return restored(values, type)

    def _mapped(self, rows: list[Any], convert: Callable[[str, Column], Column]) -> list[Any]:
        """Apply a function to each column that JSON has no type for. The rows are copied if that changes one."""
        if not self._converted:
            return rows
        present, fields = [row for row in rows if row is not None], self._schema.fields
        given = {name: field_reader(fields[name])(present) for name in self._converted}
        block = {name: convert(name, values) for name, values in given.items()}
        if all(block[name] is values for name, values in given.items()):
            return rows
        columns = [block.get(name) or field_reader(field)(present) for name, field in fields.items()]
        copies = map(self._schema.type, *columns)
        return [None if row is None else next(copies) for row in rows]
