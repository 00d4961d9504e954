"""The arguments of the aggregates that compare or add their values."""

from collections.abc import Iterator
from decimal import Decimal

from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.expressions import ColumnFunction
lazy from streamlog.streams.rows.typedefs import Value


class ComparedColumn(ColumnFunction):
    """An argument whose order matters, so that a CSV cell must have the type of its column."""

    __slots__ = ()

    @property
    def needs_cell_types(self) -> bool:
        return self.is_pure


class NumberColumn(ComparedColumn):
    """An argument that must be a number. It is checked here, where the error can name the record."""

    __slots__ = ()

    def of(self, values: list[Value]) -> list[Value]:
        found = super().of(values)
        sum([value for value in found if value is not None] if has_none(found) else found)
        return found

    def fill(self, results: list[Value], values: Iterator[Value]) -> None:
        numbers = map(self._function, self.inputs(values))
        results.extend(
            None if value is None else value if type(value) is Decimal else 0 + value for value in numbers
        )
