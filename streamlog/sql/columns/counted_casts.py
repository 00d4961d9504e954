"""Casts and parsing functions that trace an invalid value to its record, to reject or count it."""

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any

from streamlog.sql import provenance, syntax
from streamlog.sql.columns.scope import ScopeColumn
from streamlog.sql.conversions import TRY_CALL, is_strict, reject, report_nulls
from streamlog.sql.functions.types import NESTED, SqlType, cast, loses_values, type_of
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of
from streamlog.sql.typedefs import SqlValue


class Conversion:
    """One cast or parsing function in a compiled loop."""

    def __init__(self, node: syntax.Cast | syntax.Call, columns: Sequence[ScopeColumn]) -> None:
        """Start counting. `columns` are those that the converted value is computed from."""
        self._node, self._columns = node, [column.name for column in columns]
        self._types = tuple(column.type for column in columns)
        self.count = 0
        self._first: tuple[Any, Sequence[Any]] = (None, ())

    @cached_property
    def _name(self) -> str:
        node = self._node
        if isinstance(node, syntax.Cast):
            return f"CAST({written(node.operand)} AS {type_of(node.to)})"
        return written(node)

    def cast(self, value: SqlValue, type: SqlType, *inputs: SqlValue) -> SqlValue:
        """Cast a value. `inputs` are the row's values in the columns."""
        result = cast(value, type)
        if value is not None and (result is None or (type.name in NESTED and loses_values(value, result))):
            if is_strict():
                reject(self._name, 1, value, self._position(inputs), "cannot be converted")
            self._fail(value, inputs)
        return result

    def call(
        self, function: Callable[..., SqlValue], arguments: Sequence[SqlValue], *inputs: SqlValue
    ) -> SqlValue:
        """Call a parsing function. `inputs` are the row's values in the columns."""
        result = function(*arguments)
        if result is None and None not in arguments:
            if is_strict():
                reject(self._name, 1, arguments[0], self._position(inputs), "cannot be converted", TRY_CALL)
            self._fail(arguments[0], inputs)
        return result

    def _fail(self, value: SqlValue, inputs: Sequence[Any]) -> None:
        if not self.count:
            self._first = value, inputs
        self.count += 1

    def _position(self, inputs: Sequence[Any]) -> provenance.Position | None:
        return provenance.locate_row(dict(zip(self._columns, inputs, strict=True)))

    def report(self) -> None:
        """Report the failures since the last report."""
        count, (value, inputs), self.count = self.count, self._first, 0
        position = self._position(inputs)
        if position is not None:
            count = provenance.uncounted((self._name, self._types), count)  # Each type has its own loop.
        report_nulls(self._name, count, value, position)


def is_tried(text: str, node: syntax.Node) -> bool:
    """Return whether a node of a statement is a TRY_CAST."""
    return isinstance(node, syntax.Cast) and text[node.at : node.at + node.width].upper() == "TRY_CAST"


def tried_columns(text: str, query: syntax.Query) -> set[str]:
    """Return the names, in upper case, that a query uses only within TRY_CAST."""
    parts = list(parts_of(query))
    tried = {part.at: part for node in parts if is_tried(text, node) for part in columns_in(node)}
    others = {part.name.upper() for part in parts if isinstance(part, syntax.Name) and part.at not in tried}
    return {part.name.upper() for part in tried.values()} - others


def reported(results: list[SqlValue], conversions: Sequence[Conversion]) -> list[SqlValue]:
    """Report the failures of a loop's conversions, and return the loop's results."""
    for conversion in conversions:
        if conversion.count:
            conversion.report()
    return results
