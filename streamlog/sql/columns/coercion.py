"""Implicit conversions between the operands of an operator or function.

price = 7.95           A literal with a decimal point is a DECIMAL next to a DECIMAL, and otherwise a DOUBLE.
day > '2026-01-05'     A string constant is parsed once, as the type that it is compared with.
rowtime > '2026-01'    A string constant is a timestamp next to the columns that hold milliseconds.
text > '2026-01-05'    Strings are compared as times next to such a constant; see `time_strings`.
day LIKE '2026-%'      A number, date or time read from CSV is converted where a string is expected.
id = '6F96...'         Any string has the standard spelling next to a UUID; see `functions.held_types`.
is_staff = 1           A boolean that its database stores as 0 or 1 is an integer next to a number.
"""

import re
from collections.abc import Sequence
from datetime import timedelta
from decimal import Decimal
from numbers import Number
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.files.number_cells import is_identifier
from streamlog.sql import syntax
from streamlog.sql.columns.scope import CompiledExpression
from streamlog.sql.functions import comparable_forms as forms
from streamlog.sql.functions.held_types import STANDARD_UUID, UUIDS, element_of
from streamlog.sql.functions.timestamps import to_moment, to_ms, to_timestamp
from streamlog.sql.functions.types import (
    ANY,
    BIGINT,
    BOOLEAN,
    DECIMAL,
    DURATION,
    INTEGER_BOOLEAN,
    MOMENTS,
    STRING,
    TEMPORAL,
    TIMESTAMP,
    UNKNOWN,
    SqlType,
    cast,
    common,
    needs_promotion,
    promoted,
    text_of,
    type_of_value,
)
from streamlog.sql.functions.uuids import standard_uuid
from streamlog.sql.typedefs import SqlValue
from streamlog.values.durations import seconds_of
lazy from streamlog.sql.columns.compiler import Compiler
lazy from streamlog.sql.columns.time_strings import is_time_string, normalized_parameter, normalized_time
lazy from streamlog.sql.functions.fitting import checked_milliseconds
lazy from streamlog.streams.for_sql.rows import is_non_iso_date

STRING_FUNCTIONS: Final = frozenset(
    {
        "LEN", "UCASE", "LCASE", "TRIM", "LTRIM", "RTRIM", "INITCAP", "SUBSTRING", "INSTR", "REPLACE", "LPAD", "RPAD",
        "LEFT", "RIGHT", "REVERSE", "SPLIT", "SPLIT_PART", "CONTAINS", "STARTS_WITH", "ENDS_WITH", "REPEAT", "MASK",
        "MASK_LEFT", "MASK_RIGHT", "MASK_KEEP_LEFT", "MASK_KEEP_RIGHT", "REGEXP_REPLACE", "REGEXP_MATCHES",
        "REGEXP_SPLIT_TO_ARRAY", "TO_BYTES", "PARSE_DATE", "PARSE_TIME", "PARSE_TIMESTAMP", "STRPTIME",
        "STRINGTOTIMESTAMP", "STRINGTODATE", "ENCODE", "URL_ENCODE_PARAM", "MD5", "SHA1", "SHA256", "SHA512",
        "SPLIT_INDEX",
    }
)  # fmt: skip
"""The functions whose first argument is a string."""
_SORT_KEY: Final = SqlType("STRING", holds=SqlType("SORT KEY"))
_PARSE_TIMES: Final = ("PARSE_DATE", "PARSE_TIME", "PARSE_TIMESTAMP", "STRPTIME")
_MILLISECONDS: Final = ("rowtime", "windowstart", "windowend")
_PARTIAL_TIME: Final = re.compile(r"\d{4}(-\d\d(-\d\d[T ]\d\d)?)?")
"""A timestamp that ends after its year, month or hour."""
_COMBINE_ARGUMENTS: Final = frozenset(
    {
        "COALESCE", "IFNULL", "NULLIF", "IF", "GREATEST", "LEAST", "REMAINDER", "FIELD", "ARRAY_CONTAINS",
        "ARRAY_REMOVE", "ARRAY_CONCAT", "ARRAY_UNION", "ARRAY_EXCEPT", "ARRAY_INTERSECT", "MAP_UNION", "TRANSFORM",
        "FILTER", "REDUCE",
    }
)  # fmt: skip
"""The functions that compare their arguments or choose between them."""
_FIRST_CHOICE: Final = {
    "IF": 1,
    **dict.fromkeys(
        ("COALESCE", "IFNULL", "GREATEST", "LEAST", "ARRAY_CONCAT", "ARRAY_UNION", "MAP_UNION"), 0
    ),
}
"""For those whose result has the common type of several arguments, the position of the first."""


class Coercion:
    """Compiles groups of operands so that their types fit together."""

    def __init__(self, compiler: Compiler) -> None:
        self._compiler = compiler
        self.is_exact = False
        """Whether literals with a decimal point are currently compiled as DECIMAL."""

    def exactly(self, node: syntax.Expression) -> CompiledExpression:
        """Compile an expression with DECIMAL literals."""
        before, self.is_exact = self.is_exact, True
        try:
            return self._compiler.compile(node)
        finally:
            self.is_exact = before

    def together(self, nodes: Sequence[syntax.Expression]) -> list[CompiledExpression]:
        """Compile operands. If one of them is a DECIMAL, so are the literals in the others."""
        operands = [self._compiler.compile(node) for node in nodes]
        if any(operand.type.is_number for operand in operands):
            operands = list(map(self.as_number, operands))
        if self.is_exact or not any(operand.type.contains("DECIMAL") for operand in operands):
            return operands
        return [
            self.exactly(node)
            if operand.type.contains("DOUBLE") or isinstance(node, syntax.Lambda)
            else operand
            for node, operand in zip(nodes, operands, strict=True)
        ]

    def alike(self, nodes: Sequence[syntax.Expression]) -> list[CompiledExpression]:
        """Compile operands that share a result, such as the branches of CASE, as their common type."""
        operands = self.together(nodes)
        if typed := next((operand for operand in operands if _adopts_constants(operand.type)), None):
            operands = [
                self._adopted(node, operand, typed) for node, operand in zip(nodes, operands, strict=True)
            ]
        type, value = common(operand.type for operand in operands), self._compiler.value
        return [
            replace(operand, source=f"{value(promoted)}({operand.source}, {value(type)})", type=type)
            if needs_promotion(operand.type, type)
            else operand
            for operand in operands
        ]

    def _adopted(
        self, node: syntax.Expression, operand: CompiledExpression, other: CompiledExpression
    ) -> CompiledExpression:
        """Give a string constant the type of a value that JSON has as a string, if it is such a value."""
        if other.type.holds is None:
            return self._parsed(node, operand, other)
        if not isinstance(self.written(node), str):
            return operand
        return replace(self._as_uuid(operand) if other.type.holds in UUIDS else operand, type=other.type)

    def equated(self, nodes: Sequence[syntax.Expression]) -> list[CompiledExpression]:
        """Compile the operands of a function or predicate that tests them for equality."""
        operands = self._by_held_value(nodes, self.together(nodes), is_ordered=False)
        if typed := next((operand for operand in operands if _adopts_constants(operand.type)), None):
            return [self._parsed(node, operand, typed) for node, operand in zip(nodes, operands, strict=True)]
        return operands

    def _by_held_value(
        self, nodes: Sequence[syntax.Expression], operands: list[CompiledExpression], is_ordered: bool
    ) -> list[CompiledExpression]:
        """Convert the operands of a comparison if one has strings that hold another type."""
        if any(operand.type.holds in UUIDS for operand in operands):
            return list(map(self._as_uuid, operands))
        if parts := forms.parts_of_key(operand.type for operand in operands):
            call = f"{self._compiler.value(forms.as_key)}({{}}, {self._compiler.value(parts)})".format
            return [
                CompiledExpression(call(operand.source), _SORT_KEY, operand.has_null) for operand in operands
            ]
        orders = [forms.order_of(operand.type) for operand in operands]
        if (order := next(filter(None, orders), None)) is None:
            return operands
        if order.key == forms.TIME_ORDER:
            is_converted = is_ordered and all(orders)  # `as_times` handles a constant.
        else:  # Equal columns may be the keys of a join, which are text.
            constants = [value for value in map(self._compiler.constant, nodes) if value is not None]
            parse = seconds_of if order.key == forms.DURATION_ORDER else forms.decimal_of
            is_converted = (is_ordered or len(constants) == len(nodes) - 1) and None not in map(
                parse, constants
            )
        key = self._compiler.value(forms.INTERNAL[order.key][0])
        keys = [
            CompiledExpression(f"{key}({operand.source})", _SORT_KEY, operand.has_null)
            for operand in operands
        ]
        return keys if is_converted else operands

    def _as_uuid(self, operand: CompiledExpression) -> CompiledExpression:
        if operand.type.holds == STANDARD_UUID or operand.type.name not in ("STRING", "ARRAY", ANY):
            return operand
        source = f"{self._compiler.value(standard_uuid)}({operand.source})"
        is_array = operand.type.name == "ARRAY"
        type = operand.type if is_array else replace(operand.type, holds=STANDARD_UUID)
        return replace(operand, source=source, type=type)

    def is_respelled(self, constants: Sequence[CompiledExpression]) -> bool:
        """Return whether `compared` has converted some string constants, other than to times."""
        return any(constant.type != STRING for constant in constants)

    def compared(
        self, nodes: Sequence[syntax.Expression], is_list: bool = False, is_ordered: bool = False
    ) -> list[CompiledExpression]:
        """Compile an operand and the values that it is compared with, in an IN list or by their order."""
        first, *others = self._by_held_value(nodes, self.together(nodes), is_ordered)
        for node, operand in zip(nodes, [first, *others], strict=True):
            if isinstance(node, syntax.Parameter) and operand.type == UNKNOWN:
                self._check_parameter(node)
        if first.type == BOOLEAN and all(other.type.is_number for other in others):
            # The result of a persistent query no longer shows that its column came from such a database.
            is_flag = all(self._compiler.constant(node) in (0, 1) for node in nodes[1:])
            first = self.as_number(replace(first, type=INTEGER_BOOLEAN)) if is_flag else first
        others = [
            self._as_milliseconds(node, operand, nodes[0], first)
            or self._parsed(node, operand, first, is_list)
            for node, operand in zip(nodes[1:], others, strict=True)
        ]
        if len(others) == 1:
            time = self._as_milliseconds(nodes[0], first, nodes[1], others[0])
            first = time or self._parsed(nodes[0], first, others[0])
        operands = [first, *others]
        if any(operand.type.name == "STRING" for operand in operands):
            if not (is_ordered or is_list) and all(self.written(node) is None for node in nodes):
                # As in a join, a DOUBLE equals every string that spells it.
                operands = [
                    replace(operand, type=UNKNOWN)
                    if operand.type.name == "DOUBLE" and operand.type.is_from_text
                    else operand
                    for operand in operands
                ]
            operands = [
                operand if operand.type.name in (*MOMENTS, "INTERVAL") else self.as_string(operand)
                for operand in operands
            ]
        return self.as_times(nodes, operands, is_ordered)

    def _check_parameter(self, node: syntax.Parameter) -> None:
        """Raise SqlError if a parameter of unknown type can equal no stored value."""
        scope = self._compiler.scope
        if not isinstance(value := scope.parameters[node.number], Number | None):
            message = (
                f"a parameter of type {type(value).__name__} cannot be compared, because it has no SQL type"
            )
            raise scope.error(node, message)

    def as_times(
        self, nodes: Sequence[syntax.Expression], operands: list[CompiledExpression], is_ordered: bool = False
    ) -> list[CompiledExpression]:
        """Normalize the strings of a comparison if one of them is a constant date or timestamp."""
        if operands[0].type.name not in ("STRING", ANY):
            return operands
        constants = [
            self.written(node) if operand.type.name == "STRING" else None
            for node, operand in zip(nodes, operands, strict=True)
        ]
        if not any(map(is_time_string, constants)):
            return operands
        return [self._as_time(*pair, is_ordered) for pair in zip(nodes, operands, strict=True)]

    def may_mix_dates(
        self, nodes: Sequence[syntax.Expression], operands: Sequence[CompiledExpression]
    ) -> bool:
        """Return whether ordered strings can be dates in different formats, which `as_times` does not check."""
        constants = [value for value in map(self.written, nodes) if value is not None]
        return operands[0].type.name == "STRING" and all(is_non_iso_date(str(value)) for value in constants)

    def written(self, node: syntax.Expression) -> SqlValue:
        """Return the value of a literal or parameter. Unlike `Compiler.constant`, this allows rebinding it."""
        if isinstance(node, syntax.Parameter):
            return self._compiler.scope.parameters[node.number]
        return node.value if isinstance(node, syntax.Literal) else None

    def _as_time(
        self, node: syntax.Expression, operand: CompiledExpression, is_ordered: bool
    ) -> CompiledExpression:
        value, is_string = self._compiler.value, operand.type.name == "STRING"
        if is_string and isinstance(node, syntax.Literal):
            return replace(operand, source=value(normalized_time(node.value, is_ordered)))
        function = (
            normalized_parameter if is_string and isinstance(node, syntax.Parameter) else normalized_time
        )
        source = f"{value(function)}({operand.source}, {is_ordered})"
        return replace(operand, source=source, has_null=operand.has_null or is_ordered)

    def _as_milliseconds(
        self,
        node: syntax.Expression,
        operand: CompiledExpression,
        column: syntax.Expression,
        other: CompiledExpression,
    ) -> CompiledExpression | None:
        """Convert a string constant that is compared with a column such as `rowtime`, or return None."""
        is_time = isinstance(column, syntax.Name) and is_in_milliseconds(column)
        if not is_time or other.type.name != "BIGINT" or operand.type.name != "STRING":
            return None
        text = self._compiler.constant(node)
        time = parse_constant(text, TIMESTAMP) if isinstance(text, str) else None
        return None if time is None else CompiledExpression(self._compiler.value(to_ms(time)), BIGINT, False)

    def _parsed(
        self,
        node: syntax.Expression,
        operand: CompiledExpression,
        other: CompiledExpression,
        is_list: bool = False,
    ) -> CompiledExpression:
        """Convert a string constant to the type of the other operand, if that type has a string form."""
        type = other.type
        is_parsable = (
            type.name in (*TEMPORAL, "INTERVAL")
            or type.is_from_text
            or _adopts_constants(type)
            or type == BOOLEAN
            or (is_list and type.is_number)
        )
        if operand.type.name != "STRING" or type.holds is not None or not is_parsable:
            return operand
        text = self._compiler.constant(node)
        is_text = not isinstance(text, str) or (type.is_csv_number and is_identifier(text))
        value = None if is_text else parse_constant(str(text), type)
        if value is not None:
            return CompiledExpression(self._compiler.value(value), type_of_value(value), False)
        if isinstance(text, str) and type.name in MOMENTS and (text or not type.is_from_text):
            message = f"{text!r:.80} is not a valid date or timestamp; write it as '2026-01-05 10:00:00'"
            raise self._compiler.scope.error(node, message)
        return operand

    def as_string(self, operand: CompiledExpression) -> CompiledExpression:
        """Convert an operand to a string if it was read from CSV. Return any other operand unchanged."""
        if not operand.type.is_from_text:
            return operand
        return CompiledExpression(
            f"{self._compiler.value(_string)}({operand.source})", STRING, operand.has_null
        )

    def as_written(self, operand: CompiledExpression) -> CompiledExpression:
        """Convert the duration of a column to its ISO 8601 text. Return any other operand unchanged."""
        return self.as_string(operand) if operand.type == DURATION else operand

    def as_number(self, operand: CompiledExpression) -> CompiledExpression:
        """Convert an `INTEGER_BOOLEAN` to 0 or 1. Return any other operand unchanged."""
        if operand.type != INTEGER_BOOLEAN:
            return operand
        return replace(operand, source=f"{self._compiler.value(_number)}({operand.source})", type=BIGINT)

    def _searched(self, function: str, nodes: Sequence[syntax.Expression]) -> list[CompiledExpression]:
        """Compile the arguments of NULLIF or ARRAY_CONTAINS, which look for the second in the first."""
        arguments = self.together(nodes)
        if len(arguments) != 2:
            return arguments
        type = arguments[0].type if function == "NULLIF" else element_of(arguments[0].type)
        if type.holds in UUIDS or (function != "NULLIF" and arguments[1].type.holds in UUIDS):
            return [replace(self._as_uuid(argument), type=argument.type) for argument in arguments]
        if _adopts_constants(type):
            arguments[1] = self._parsed(nodes[1], arguments[1], replace(arguments[0], type=type))
        return arguments

    def arguments(self, function: str, nodes: Sequence[syntax.Expression]) -> list[CompiledExpression]:
        """Compile the arguments of a function."""
        if function in _COMBINE_ARGUMENTS:
            first = _FIRST_CHOICE.get(function)
            if function in ("ARRAY_CONTAINS", "NULLIF"):
                arguments = self._searched(function, nodes)
            elif first is None:
                arguments = self.together(nodes)
            else:
                arguments = [*map(self._compiler.compile, nodes[:first]), *self.alike(nodes[first:])]
            time = next((argument for argument in arguments if argument.type.name in TEMPORAL), None)
            if time is not None and function in ("COALESCE", "IFNULL"):
                # Any other string, such as 'never', is a label that stays a string.
                return [
                    self._parsed(node, argument, time) if is_time_string(self.written(node)) else argument
                    for node, argument in zip(nodes, arguments, strict=True)
                ]
            if time is None or function not in ("GREATEST", "LEAST"):
                return arguments
            return [
                self._parsed(node, argument, time) for node, argument in zip(nodes, arguments, strict=True)
            ]
        before, self.is_exact = self.is_exact, self.is_exact and function in ("ABS", "ROUND", "TRUNC")
        try:
            arguments = [self._compiler.compile(node) for node in nodes]
        finally:
            self.is_exact = before
        if function == "FROM_UNIXTIME" and any(_may_be_seconds(node) for node in nodes):
            source = f"{self._compiler.value(checked_milliseconds)}({arguments[0].source})"
            arguments[0] = replace(arguments[0], source=source)
        if function in ("ABS", "ROUND", "SIGN"):
            return list(map(self.as_number, arguments))
        if function in ("CONCAT", "CONCAT_WS"):
            return list(map(self.as_written, arguments))
        if function.startswith("REGEXP_EXTRACT"):
            return [self.as_string(argument) for argument in arguments[:2]] + arguments[2:]
        if function in STRING_FUNCTIONS and arguments and not is_parsed(function, arguments[0].type):
            arguments[0] = self.as_string(arguments[0])
        return arguments


def _adopts_constants(type: SqlType) -> bool:
    """Return whether JSON has the values of a type as strings, so that a string constant stands for one."""
    return type.holds is not None or type == DURATION or (type.name == "DECIMAL" and type.scale is None)


def is_in_milliseconds(column: syntax.Name) -> bool:
    """Return whether a name is that of `rowtime` or of a window's bound."""
    return column.name.lower().rpartition(".")[2] in _MILLISECONDS


def _may_be_seconds(node: syntax.Expression) -> bool:
    """Return whether a node is a constant, or a column whose unit of time its writer has chosen."""
    if isinstance(node, syntax.Name):
        return not is_in_milliseconds(node)
    return isinstance(node, (syntax.Literal, syntax.Parameter))


def is_parsed(function: str, type: SqlType) -> bool:
    """Return whether a function such as PARSE_DATE is applied to a CSV column that is already a date or time."""
    return function in _PARSE_TIMES and type.is_from_text and not type.is_number


def _number(value: SqlValue) -> SqlValue:
    return int(value) if isinstance(value, bool) else value


def _string(value: SqlValue) -> str | None:
    if isinstance(value, timedelta):
        return str(msgspec.to_builtins(value))
    return None if value is None else text_of(value)


def parse_constant(text: str, type: SqlType) -> SqlValue:
    """Parse a string for comparison with the given type, or return None if it is invalid."""
    if type.name in MOMENTS:
        if type.name == "TIMESTAMP" and _PARTIAL_TIME.fullmatch(text):
            text += "0000-01-01T00:00"[len(text) :]
        try:
            return to_moment(text) if type.name == "DATE" else to_timestamp(text)
        except ValueError:
            return None
    if not type.is_number:
        return cast(text, type)
    number: Decimal | None = cast(text, DECIMAL)
    if number is None or type.name == "DECIMAL":
        return number
    return int(number) if number.adjusted() < 19 and number == int(number) else float(number)
