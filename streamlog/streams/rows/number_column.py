"""The argument of an aggregate that adds its values."""

from __future__ import annotations

from collections.abc import Iterator

from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.typedefs import Value


class NumberColumn(ColumnFunction):
    """An argument that must be a number. It is checked here, where the error can name the record."""

    __slots__ = ()

    def of(self, values: list[Value]) -> list[Value]:
        found = super().of(values)
        sum([value for value in found if value is not None] if has_none(found) else found)
        return found

    def fill(self, results: list[Value], values: Iterator[Value]) -> None:
        numbers = map(self._function, self.inputs(values))
        results.extend(None if value is None else 0 + value for value in numbers)
