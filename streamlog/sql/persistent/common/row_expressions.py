"""Compile SQL expressions to `streams` expressions, usable wherever `col.price * col.ms` is.

    clicks.page, ms / 1000  -->  RowSchema: page is f0, ms is f1  -->  lambda rows: [... r.f1 ... for r in rows]

A row is an object with one field for each column that the query uses. A record without a value is None and
evaluates to None. Declared columns hold values of known types, so an expression over them is compiled once.
The types of other columns are inspected in each batch.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import time, timedelta
from decimal import Decimal
from itertools import chain
from typing import Any, Final
from urllib.parse import quote

import msgspec
from msgspec.structs import replace

from streamlog.dates import date, datetime
from streamlog.errors import SqlError
from streamlog.files.typed_columns import field_reader
from streamlog.sql import provenance, syntax
from streamlog.sql.columns.compiler import Compiler
from streamlog.sql.columns.plan import ExpressionEvaluator
from streamlog.sql.columns.scope import Scope, ScopeColumn
from streamlog.sql.formats.column_decoders import can_be_field, conformed, identifying
from streamlog.sql.functions.comparable_forms import RAW_QUOTIENT
from streamlog.sql.functions.identity import storable, unified
from streamlog.sql.functions.types import ANY, NESTED, TEMPORAL, UNKNOWN, SqlType, widened
from streamlog.sql.functions.zone_marks import CLOCK_TYPES, with_offsets
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.parsing.tree_transforms import changed
from streamlog.sql.persistent.catalogue.key_forms import KeyForms
from streamlog.sql.persistent.catalogue.key_zones import can_have_zones
from streamlog.sql.persistent.catalogue.keys import has_any_scale, trimmed_keys
from streamlog.sql.typedefs import Block, Parameters, RowStruct, SqlValue
from streamlog.streams.for_sql.rows import Expression, PlainRow, types_in, written_keys
from streamlog.values.numbers import with_finite_numbers

type Compute = Callable[[list[Any]], list[SqlValue]]
_PYTHON: Final = {
    "BOOLEAN": bool, "INTEGER": int, "BIGINT": int, "DOUBLE": float, "DECIMAL": Decimal, "STRING": str,
    "BYTES": bytes, "DATE": date, "TIME": time, "TIMESTAMP": datetime, "INTERVAL": timedelta,
}  # fmt: skip
"""The Python type of each SQL type, used to decode rows from a state store or repartition topic."""
_PLAIN: Final = ("STRING", "BOOLEAN", "INTEGER", "BIGINT")
"""Types whose values can be used as keys without conversion."""


class StreamExpression(Expression):
    """A SQL expression in the form that `streams` operators accept."""

    __slots__ = ("compute",)

    def __init__(self, text: str, compute: Compute) -> None:
        super().__init__("{r}{r}", (), (), text)  # Not a single field: the whole value is needed.
        self.compute = compute

    def _compiled(self, by_item: bool) -> Compute:
        return self.compute


class RowSchema:
    """The columns of a row and the struct type that holds them."""

    def __init__(
        self,
        columns: Mapping[str, SqlType],
        called: Mapping[str, str],
        unsure: frozenset[str],
        optional: frozenset[str] = frozenset(),
        is_decoded: bool = False,
    ) -> None:
        """Define the row type.

        Args:
            columns: The column types, by name.
            called: The serialized name of each column, as written to a state store.
            unsure: The undeclared columns, which may hold values of any type.
            optional: The columns that may be missing from a record value. They must come last.
            is_decoded: Whether all values come unchanged from a source, which enforces the declared types.
        """
        self.columns, self.unsure = dict(columns), unsure
        self.fields = {name: f"f{number}" for number, name in enumerate(columns)}
        types = {name: Any if name in unsure else _type(type) for name, type in columns.items()}
        is_plain = is_decoded and not unsure and all(type.name in _PLAIN for type in columns.values())
        self.type: type[RowStruct] = msgspec.defstruct(
            "Row",
            [
                (self.fields[name], type, None) if name in optional else (self.fields[name], type)
                for name, type in types.items()
            ],
            rename={
                self.fields[name]: called[name] if can_be_field(called[name]) else quote(called[name])
                for name in columns
            },
            bases=(PlainRow,) if is_plain else None,
            gc=False,
        )


def _type(type: SqlType) -> Any:
    python: Any = _PYTHON.get(type.name)
    return Any if python is None else python | None


class RowExpressions:
    """Compiles the expressions of a query for rows of one schema."""

    def __init__(
        self,
        text: str,
        expressions: ExpressionEvaluator,
        schema: RowSchema,
        parameters: Parameters,
        key_forms: KeyForms,
    ) -> None:
        self._key_forms = key_forms
        self._text, self._expressions, self._schema, self._parameters = text, expressions, schema, parameters

    def of(self, expression: syntax.Expression) -> StreamExpression:
        """Compile an expression for use with `streams` operators."""
        return StreamExpression(written(expression, self._parameters), self.compute(expression))

    def key(
        self,
        expressions: Sequence[syntax.Expression],
        is_of_join: bool = False,
    ) -> StreamExpression:
        """Return an expression that computes a record key for each row.

        Args:
            expressions: The parts of the key. Several parts are serialized as a list.
            is_of_join: Whether this is a join key. If any part is NULL, so is the key, and it matches
                nothing.
        """
        computes = list(map(self._part_of_key, expressions))
        text = ", ".join(written(expression, self._parameters) for expression in expressions)
        if len(computes) == 1:
            if is_of_join and self._expressions.check(expressions[0]).type.name == "BYTES":
                # Tables store BYTES keys unencoded.
                return StreamExpression(text, self.compute(expressions[0]))
            return StreamExpression(text, computes[0])

        def several(rows: list[Any]) -> list[Any]:
            keys = list(zip(*(compute(rows) for compute in computes), strict=True))
            return [None if None in key else key for key in keys] if is_of_join else keys

        return StreamExpression(f"[{text}]", several)

    def group_key(self, expressions: Sequence[syntax.Expression], drops_nulls: bool) -> StreamExpression:
        """Return `key` for grouping. Keys with undeclared booleans are serialized, because Python has True == 1."""
        key = self.key(expressions, drops_nulls)
        if self._schema.unsure.isdisjoint(self._expressions.used(expressions)):
            return key

        def compute(rows: list[Any]) -> list[Any]:
            keys = key.compute(rows)
            parts = keys if len(expressions) == 1 else list(chain.from_iterable(filter(None, keys)))
            return written_keys(keys) if bool in types_in(parts) else keys

        return StreamExpression(repr(key), compute)

    def may_have_zones(self, expression: syntax.Expression) -> bool:
        """Return whether an expression can yield the marked times of `zone_marks`, whose marks a key lacks."""
        used = [self._schema.columns.get(name, UNKNOWN) for name in self._expressions.used([expression])]
        is_time = self._expressions.check(expression).type.contains(*CLOCK_TYPES)
        return is_time and any(map(can_have_zones, used))

    def group_value(self, expression: syntax.Expression) -> StreamExpression:
        """Return an expression for a grouping value in the form that the group's state holds."""
        key = self.key([expression])
        if not self.may_have_zones(expression):
            return key
        compute = self.compute(expression)
        return StreamExpression(repr(key), lambda rows: storable(with_offsets(compute(rows))))

    def _part_of_key(self, expression: syntax.Expression) -> Compute:
        if self._key_forms.has_raw_numbers:
            expression = changed(expression, self._raw_number)
        compute, of_key = self._storable(expression), self._expressions.check(expression).type
        # -0.0 equals 0.0, but would be a different key.
        if of_key.name != "DOUBLE" and of_key.contains("DOUBLE") and not self._key_forms.has_signed_zeros:
            return lambda rows: _without_negative_zeros(compute(rows))
        if of_key.name != "DOUBLE" or self._key_forms.has_raw_numbers:
            return compute
        return lambda rows: [value + 0.0 if type(value) is float else value for value in compute(rows)]

    def _raw_number(self, node: syntax.Node) -> syntax.Node | None:
        """Change a part of a key so that it has the digits which `KeyForms.has_raw_numbers` describes."""
        if isinstance(node, syntax.Literal):
            return replace(node, digits="")
        if isinstance(node, syntax.Call) and node.name == "ROUND" and len(node.arguments) == 2:
            value, places = changed(node.arguments, self._raw_number)
            is_integer = self.are_numbers(value) and self._expressions.check(value).type.name in _PLAIN
            return replace(
                node, arguments=(syntax.Cast(value, syntax.Type(ANY)) if is_integer else value, places)
            )
        if not isinstance(node, syntax.Binary) or node.operator != "/":
            return None
        node = replace(
            node, left=changed(node.left, self._raw_number), right=changed(node.right, self._raw_number)
        )
        is_decimal = self._expressions.check(node).type.scale is not None
        return (
            syntax.Call(RAW_QUOTIENT, (node.left, node.right), at=node.at, width=node.width)
            if is_decimal
            else node
        )

    def _storable(self, expression: syntax.Expression) -> Compute:
        compute, type = self.compute(expression), self._expressions.check(expression).type
        if (has_any_scale(type) or type.name in NESTED) and not self._key_forms.is_earlier:
            compute = _trimmed(compute, type)
        if not self._schema.unsure.isdisjoint(self._expressions.used([expression])):
            if type.name in (*TEMPORAL, "DECIMAL", "INTERVAL") and not self._key_forms.has_quotes:
                return lambda rows: storable(_fitted(compute(rows), type))  # as for a declared column
            return lambda rows: _fitted(compute(rows), type)
        if type.name in ("DECIMAL", "DOUBLE") and not self._key_forms.has_raw_numbers:
            # An expression such as COALESCE(price, 0) can yield both 0 and 0.00.
            return lambda rows: with_finite_numbers(storable(conformed(compute(rows), widened(type))))
        return compute if type.name in _PLAIN else lambda rows: storable(compute(rows))

    def are_numbers(self, expression: syntax.Expression) -> bool:
        """Return whether the declared types guarantee that all results are numbers of the same type."""
        names, type = self._expressions.used([expression]), self._expressions.check(expression).type
        if type.name == "DOUBLE" and any(self._schema.columns[name].name == "DECIMAL" for name in names):
            return False
        return type.is_number and self._schema.unsure.isdisjoint(names)

    def compute(self, expression: syntax.Expression) -> Compute:
        """Return a function that evaluates an expression for a list of rows. A None row yields None."""
        names = self._expressions.used([expression])
        if not names:
            return lambda rows: list(self._expressions.compute(expression, {}, len(rows)))
        if self._schema.unsure.isdisjoint(names):
            return _past_none(self._loop(expression))
        fields = {name: field_reader(self._schema.fields[name]) for name in names}

        def inspected(rows: list[Any]) -> list[Any]:
            block: Block = {name: read(rows) for name, read in fields.items()}
            return list(self._expressions.compute(expression, block, len(rows)))

        return _past_none(inspected)

    def _loop(self, expression: syntax.Expression) -> Compute:
        """Compile a single loop for all batches, which is possible because the column types are known."""
        schema = self._schema
        known = [
            (source, ScopeColumn(called, f"r.{schema.fields[name]}", schema.columns[name]))
            for name, (source, called) in self._expressions.named.items()
            if name in schema.fields
        ]
        compiler = Compiler(Scope(self._text, known, self._parameters))
        loop = compiler.loop(["r"], compiler.compile(expression).source)

        def compute(rows: list[Any]) -> list[Any]:
            try:
                return loop(rows)
            except (TypeError, OverflowError, RecursionError) as error:
                raise self._error(expression, error) from error

        return compute

    def _error(self, expression: syntax.Expression, error: Exception) -> SqlError:
        message = f"cannot evaluate this expression: {error}"
        return error_at(self._text, expression.at, expression.width, message)


def _without_negative_zeros(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _without_negative_zeros(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_without_negative_zeros, value))
    return value + 0.0 if type(value) is float else value


def _trimmed(compute: Compute, type: SqlType) -> Compute:
    """Give equal numbers without a declared scale, such as 7.5 and 7.50, one spelling."""
    return lambda rows: trimmed_keys(compute(rows), type)


def _fitted(column: list[SqlValue], to: SqlType) -> list[SqlValue]:
    """Coerce undeclared values to the inferred type, so that 5.0 and '5' both become the integer key 5.

    Values that cannot be converted are kept.
    """
    if to.name in (*_PLAIN, "DOUBLE") and {_PYTHON[to.name], type(None)}.issuperset(types_in(column)):
        return column
    same = [unified(value) for value in storable(column)]
    if to.name not in _PYTHON or to.name == "BYTES":  # Bytes are base64 by now, and must not be cast again.
        return list(map(with_finite_numbers, same))
    return [value if key is None else key for value, key in zip(same, identifying(same, to), strict=True)]


def _past_none(compute: Compute) -> Compute:
    """Wrap `compute` to accept None rows. Most batches have none, so it checks only after a failure."""

    def safely(rows: list[Any]) -> list[Any]:
        try:
            return compute(rows)
        except AttributeError:
            if None not in rows:
                raise
        results = iter(compute([row for row in rows if row is not None]))
        return [None if row is None else next(results) for row in rows]

    return safely


def is_true(condition: StreamExpression) -> StreamExpression:
    """Accept only SQL TRUE. An undeclared column may hold other values that are truthy in Python."""
    compute = condition.compute

    def only_true(rows: list[Any]) -> list[Any]:
        mask = [value is True for value in compute(rows)]
        provenance.keep(mask)
        return mask

    return StreamExpression(repr(condition), only_true)
