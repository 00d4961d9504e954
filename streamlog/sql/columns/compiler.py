"""Compile SQL expressions into Python loops over columns, with SQL's NULL semantics.

An expression such as `ms / 1000 > 2` becomes a single list comprehension that reads only the columns it uses.
Each node compiles to Python source that evaluates to a value or None. Strings and field names from the
statement are never embedded in that source; they are bound to global names instead.

NULL propagates through everything except AND, OR, IS and the functions that handle it explicitly.

    5 / 2          2, because integer division truncates towards zero
    1 / 0          NULL
    NULL = NULL    NULL; use IS NOT DISTINCT FROM to compare NULLs
    'a' < 1        an error if the types are known
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from streamlog.errors import SqlError
from streamlog.errors.wording import closest
from streamlog.sql import syntax
from streamlog.sql.columns import window_functions
from streamlog.sql.columns.topic_source import OF_RECORDS
from streamlog.sql.functions.functions import PATTERN_FIRST, SYNONYMS, find_function
from streamlog.sql.functions.operators import (
    OPERATORS,
    between,
    distinct,
    divide_parts,
    is_in,
    item,
    like,
    like_pattern,
    opposite,
)
from streamlog.sql.functions.time_functions import TAKE_UNITS
from streamlog.sql.functions.timestamps import to_moment, to_timestamp, unit_of
from streamlog.sql.functions.types import (
    ANY,
    BOOLEAN,
    MOMENTS,
    STRING,
    UNKNOWN,
    SqlType,
    cast,
    common,
    type_of,
    type_of_arithmetic,
    type_of_moving,
    type_of_value,
)
from streamlog.sql.lexer import error_at

_CONSTANTS: Final = (syntax.Literal, syntax.Parameter)
_SIGNS: Final = {"=": "==", "<>": "!=", "<": "<", "<=": "<=", ">": ">", ">=": ">="}


class Values(list[Any]):
    """The values of a statement's `?` placeholders, which may differ between executions."""

    are_fixed = False
    """Whether a value was used as a compile-time constant, so that it cannot be rebound."""


class Known(msgspec.Struct, frozen=True):
    """A column that expressions can refer to, with its type and the Python source that reads it."""

    name: str
    """The name in its original letter case."""
    source: str
    type: SqlType = UNKNOWN
    has_null: bool = True


class Scope:
    """The columns visible to a query, looked up by case-insensitive name and optional source name."""

    def __init__(
        self, text: str, columns: Sequence[tuple[str | None, Known]], parameters: Sequence[Any] = ()
    ) -> None:
        self.text = text
        self.parameters = parameters
        self.columns = columns
        self._by_name: dict[str, list[tuple[str | None, Known]]] = {}
        for source, known in columns:
            self._by_name.setdefault(known.name.upper(), []).append((source, known))

    def find(self, name: syntax.Name) -> Known:
        """Resolve a column reference.

        Raises:
            SqlError: The column is ambiguous or unknown. The message lists the available columns.
        """
        found = [
            known
            for source, known in self._by_name.get(name.name.upper(), [])
            if name.source is None or (source or "").upper() == name.source.upper()
        ]
        if not found and name.source is not None:  # Users often write `address.city` for `address->city`.
            holders = self._by_name.get(name.source.upper())
            if holders and holders[0][1].type.name in ("STRUCT", "MAP", ANY):
                raise self.error(name, f"{name.source} is a column: write {name.source}->{name.name}")
        if len(found) > 1:  # Prefer the name whose case matches exactly.
            found = [known for known in found if known.name == name.name] or found
        if len(found) > 1 and len({known.source for known in found}) > 1:
            sources = " or ".join(f"{source}.{name.name}" for source, _ in self._by_name[name.name.upper()])
            raise self.error(name, f"{name.name} may be a column of each source: write {sources}")
        if not found:
            raise self._unknown(name)
        return found[0]

    def _unknown(self, name: syntax.Name) -> SqlError:
        names = list(dict.fromkeys(known.name for _, known in self.columns))
        near = closest(name.name.upper(), [one.upper() for one in names])
        hint = f"; did you mean {next(one for one in names if one.upper() == near)}?" if near else ""
        told = f"there is no column {name.name!r}{hint}; there are {', '.join(names) or 'none'}"
        if self.text[name.at : name.at + 1] == '"':
            told = f"there is no column {name.name!r}; a text stands in single quotes"
        elif names and not near and set(names) == set(OF_RECORDS):
            told += (
                ". Others are found in JSON and in log lines of a known format, once there are records; for lines of CSV "
                "write CREATE STREAM name (column type, ...) WITH (kafka_topic='...', value_format='DELIMITED')"
            )
        return self.error(name, told)

    def error(self, node: syntax.Node, message: str) -> SqlError:
        return error_at(self.text, node.at, node.width, message)


class Compiled(msgspec.Struct):
    """An expression compiled to Python source, which refers to values through `Compiler.names`."""

    source: str
    type: SqlType
    has_null: bool = True
    """Whether the result can be NULL. If not, NULL checks are omitted."""
    is_sure: bool = True
    """Whether all values are guaranteed to have `type`. An undeclared column may supply other types."""

    @property
    def sure_type(self) -> SqlType:
        """The type with which a column of these values can safely be declared."""
        return self.type if self.is_sure else UNKNOWN

    @property
    def may_be_anything(self) -> bool:
        """Whether the result can have any type. This is false for the NULL literal."""
        return self.type.name == ANY and self.source != "None"


class Compiler:
    """A compiler for the expressions of one query, which share a namespace."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.names: dict[str, Any] = {}
        self._locals: list[dict[str, str]] = []
        """The parameters of the lambdas that enclose the current expression."""
        self._temporary = 0

    def compile(self, expression: syntax.Expression) -> Compiled:
        """Compile an expression to Python source.

        Raises:
            SqlError: The expression is invalid.
        """
        return _PARTS[type(expression)](self, expression)

    def loop(self, sources: Sequence[str], result: str) -> Callable[..., list[Any]]:
        """Build a function that takes columns and evaluates an expression for each row.

        Args:
            sources: The variable name for each column. At least one is required.
            result: The Python source of the expression.

        Raises:
            SqlError: The expression is too complex for Python to compile.
        """
        names = ", ".join(sources)
        rows = f"zip({', '.join(f'{name}s' for name in sources)})" if len(sources) > 1 else f"{names}s"
        arguments = ", ".join(f"{name}s" for name in sources)
        try:
            made: Callable[..., list[Any]] = eval(
                f"lambda {arguments}: [{result} for {names} in {rows}]", self.names
            )
        except (SyntaxError, MemoryError, RecursionError):  # Python limits the nesting of parentheses.
            raise error_at(self.scope.text, 0, 1, "too many operators in one expression") from None
        return made

    def value(self, given: Any) -> str:
        """Return Python source for a constant, binding it to a name unless it is None, a bool or an int."""
        if given is None or isinstance(given, (bool, int)):
            return repr(given)
        name = f"v{len(self.names)}"
        self.names[name] = given
        return name

    def temporary(self) -> str:
        self._temporary += 1
        return f"t{self._temporary}"

    # -- nodes -------------------------------------------------------------------------------------------

    def literal(self, node: syntax.Literal) -> Compiled:
        return Compiled(self.value(node.value), type_of_value(node.value), node.value is None)

    def parameter(self, node: syntax.Parameter) -> Compiled:
        if node.number >= len(self.scope.parameters):
            raise self.scope.error(
                node, f"there is no value for this ?; {len(self.scope.parameters)} were passed"
            )
        name, value = f"p{node.number}", self.scope.parameters[node.number]
        self.names[name] = value
        return Compiled(name, type_of_value(value), value is None)

    def name(self, node: syntax.Name) -> Compiled:
        for names in reversed(self._locals):
            if node.source is None and node.name.upper() in names:
                return Compiled(names[node.name.upper()], UNKNOWN)
        known = self.scope.find(node)
        return Compiled(known.source, known.type, known.has_null)

    def star(self, node: syntax.Star) -> Compiled:
        raise self.scope.error(node, "* stands alone behind SELECT, or in COUNT(*)")

    def unary(self, node: syntax.Unary) -> Compiled:
        operand = self.compile(node.operand)
        if node.operator == "NOT":
            self._check(node, operand, "BOOLEAN")
            call = "not {}" if operand.type.name == "BOOLEAN" else f"{self.value(opposite)}({{}})"
            return self._made([operand], call.format, BOOLEAN, makes_null=operand.type.name == ANY)
        self._check_numbers(node, operand.type)
        call = "-{}" if operand.type.is_number else f"{self.value(OPERATORS['-'])}(0, {{}})"
        return self._made([operand], call.format, operand.type, makes_null=operand.type.name == ANY)

    def binary(self, node: syntax.Binary) -> Compiled:
        sign = node.operator
        if sign in ("AND", "OR"):
            return self._connected(node, sign)
        left, right = self.compile(node.left), self.compile(node.right)
        if sign in _SIGNS:
            left, right = self._as_moment(node.left, left, right), self._as_moment(node.right, right, left)
        both = [left, right]
        call = f"{self.value(OPERATORS[sign])}({{}}, {{}})".format
        if sign in _SIGNS:
            self._check_comparable(node, left.type, right.type)
            if _is_same_kind(left.type, right.type):
                return self._made(both, f"{{}} {_SIGNS[sign]} {{}}".format, BOOLEAN)
            return self._made(both, call, BOOLEAN, makes_null=True)
        if sign == "||":
            return self._made(both, call, STRING)
        moving = type_of_moving(sign, left.type, right.type)
        if moving is not None:
            return self._made(both, call, moving, makes_null=True)
        self._check_numbers(node, left.type, right.type)
        type = type_of_arithmetic(sign, left.type, right.type)
        if sign in "+-*" and {left.type.name, right.type.name} <= {"INTEGER", "BIGINT", "DOUBLE"}:
            return self._made(both, f"{{}} {sign} {{}}".format, type)
        if sign == "/" and type.name == "DOUBLE":  # Avoid integer division for ints in a DOUBLE column.
            call = f"{self.value(divide_parts)}({{}}, {{}})".format
        return self._made(both, call, type, makes_null=True)

    def _as_moment(self, node: syntax.Expression, found: Compiled, other: Compiled) -> Compiled:
        """Parse a string constant that is compared with a date or timestamp once, instead of per row."""
        if found.type != STRING or other.type.name not in MOMENTS:
            return found
        value = self.constant(node)
        if not isinstance(value, str):
            return found
        try:
            moment = to_moment(value)
        except ValueError:
            told = f"{value!r:.80} is no time; write it as '2026-01-05 10:00:00'"
            raise self.scope.error(node, told) from None
        moment = moment if other.type.name == "DATE" else to_timestamp(moment)
        return Compiled(self.value(moment), type_of_value(moment), False)

    def constant(self, node: syntax.Expression) -> object:
        """Return the value of a literal or parameter, or None for any other expression."""
        if isinstance(node, syntax.Parameter):
            if isinstance(self.scope.parameters, Values):
                self.scope.parameters.are_fixed = True
            return (*self.scope.parameters, None)[min(node.number, len(self.scope.parameters))]
        return node.value if isinstance(node, syntax.Literal) else None

    def _made(
        self,
        parts: Sequence[Compiled],
        result: Callable[..., str],
        type: SqlType,
        *,
        makes_null: bool = False,
    ) -> Compiled:
        """Apply `result` to the sources of the operands, evaluating to NULL if any operand is NULL.

        `result` must use each source once.
        """
        checks, sources = [], []
        for part in parts:
            name = self.temporary() if part.has_null else part.source
            sources.append(name)
            if part.has_null:
                checks.append(f"({name} := {part.source}) is None")
        source = result(*sources)
        if checks:
            source = f"None if {' or '.join(checks)} else {source}"
        return Compiled(f"({source})", type, bool(checks) or makes_null, all(part.is_sure for part in parts))

    def _connected(self, node: syntax.Binary, sign: str) -> Compiled:
        """Compile a chain of ANDs or ORs into a flat expression, because generated SQL has long chains."""
        parts: list[syntax.Expression] = []
        left: syntax.Expression = node
        while isinstance(left, syntax.Binary) and left.operator == sign:
            parts.append(left.right)
            left = left.left
        made = []
        for part in [left, *reversed(parts)]:
            made.append(self.compile(part))
            self._check(part, made[-1], "BOOLEAN")
        names = [self.temporary() for _ in made]
        end, rest = ("False", "True") if sign == "AND" else ("True", "False")
        ends = " or ".join(
            f"({name} := {one.source}) is {end}" for name, one in zip(names, made, strict=True)
        )
        nulls = " or ".join(f"{name} is None" for name, one in zip(names, made, strict=True) if one.has_null)
        source = f"{end} if {ends} else " + (f"None if {nulls} else " if nulls else "") + rest
        return Compiled(f"({source})", BOOLEAN, bool(nulls))

    def between(self, node: syntax.Between) -> Compiled:
        operand, low, high = (self.compile(part) for part in (node.operand, node.low, node.high))
        low, high = self._as_moment(node.low, low, operand), self._as_moment(node.high, high, operand)
        for limit in (low, high):
            self._check_comparable(node, operand.type, limit.type)
        if _is_same_kind(operand.type, low.type) and _is_same_kind(operand.type, high.type):
            has_limits = not (low.has_null or high.has_null)
            if has_limits:
                inside = f"{low.source} <= {{}} <= {high.source}"
                return self._made([operand], (f"not {inside}" if node.is_not else inside).format, BOOLEAN)
        sources = f"{operand.source}, {low.source}, {high.source}"
        return Compiled(f"{self.value(between)}({sources}, {node.is_not})", BOOLEAN)

    def contained(self, node: syntax.In) -> Compiled:
        operand = self.compile(node.operand)
        if not node.values:  # A subquery returned no rows.
            return Compiled(f"({node.is_not})", BOOLEAN, False)
        values = [self._as_moment(value, self.compile(value), operand) for value in node.values]
        constants = [self.constant(value) for value in node.values]
        for value, found in zip(node.values, values, strict=True):
            self._check_comparable(value, operand.type, found.type)
        if all(type(one) is str for one in constants) and operand.type == STRING:
            among = f"{{}} {'not ' * node.is_not}in {self.value(frozenset(constants))}"
            return self._made([operand], among.format, BOOLEAN)
        sources = ", ".join(value.source for value in values)
        return Compiled(f"{self.value(is_in)}({operand.source}, ({sources},), {node.is_not})", BOOLEAN)

    def like(self, node: syntax.Like) -> Compiled:
        operand, pattern = self.compile(node.operand), self.compile(node.pattern)
        self._check(node.operand, operand, "STRING")
        self._check(node.pattern, pattern, "STRING")
        escape = "None" if node.escape is None else self.compile(node.escape).source
        if ANY in (operand.type.name, pattern.type.name):
            sources = f"{operand.source}, {pattern.source}, {escape}, {node.ignores_case}, {node.is_not}"
            return Compiled(f"{self.value(like)}({sources})", BOOLEAN)
        name, match = self.temporary(), self.temporary()
        made = f"{self.value(like_pattern)}({pattern.source}, {escape}, {node.ignores_case})"
        found = f"{match}.fullmatch({name}) is {'None' if node.is_not else 'not None'}"
        nothing = f"({name} := {operand.source}) is None or ({match} := {made}) is None"
        return Compiled(f"(None if {nothing} else {found})", BOOLEAN)

    def is_null(self, node: syntax.IsNull) -> Compiled:
        # Python warns about `1 is None`.
        found = f"({self.temporary()} := {self.compile(node.operand).source})"
        return Compiled(f"({found} is {'not ' * node.is_not}None)", BOOLEAN, False)

    def is_distinct(self, node: syntax.IsDistinct) -> Compiled:
        left, right = self.compile(node.left).source, self.compile(node.right).source
        return Compiled(f"({self.value(distinct)}({left}, {right}) is {not node.is_not})", BOOLEAN, False)

    def case(self, node: syntax.Case) -> Compiled:
        branches = []
        for condition, result in node.branches:
            if node.subject is not None:
                condition = syntax.Binary(
                    "=", node.subject, condition, at=condition.at, width=condition.width
                )
            branches.append((self.compile(condition), self.compile(result)))
        otherwise = Compiled("None", UNKNOWN) if node.otherwise is None else self.compile(node.otherwise)
        source = otherwise.source
        for test, found in reversed(branches):
            source = f"({found.source} if {test.source} is True else {source})"
        results = [*(found for _, found in branches), otherwise]
        is_sure = all(one.is_sure and not one.may_be_anything for one in results)
        return Compiled(source, common([one.type for one in results]), is_sure=is_sure)

    def cast(self, node: syntax.Cast) -> Compiled:
        type = type_of(node.to)
        if isinstance(type, str):
            raise self.scope.error(node.to, type)
        return Compiled(f"{self.value(cast)}({self.compile(node.operand).source}, {self.value(type)})", type)

    def item(self, node: syntax.Item) -> Compiled:
        operand, index = self.compile(node.operand), self.compile(node.index)
        source = f"{self.value(item)}({operand.source}, {index.source})"
        return Compiled(source, operand.type.element or UNKNOWN)

    def field(self, node: syntax.Field) -> Compiled:
        operand = self.compile(node.operand)
        types = {name.upper(): (name, type) for name, type in operand.type.fields}
        if types and node.name.upper() not in types:
            names = ", ".join(name for name, _ in types.values())
            raise self.scope.error(node, f"there is no field {node.name!r}; there are {names}")
        name, type = types.get(node.name.upper(), (node.name, UNKNOWN))
        return Compiled(f"{self.value(item)}({operand.source}, {self.value(name)})", type)

    def array(self, node: syntax.MakeArray) -> Compiled:
        made = [self.compile(value) for value in node.values]
        source = "[" + ", ".join(one.source for one in made) + "]"
        return Compiled(source, SqlType("ARRAY", common([one.type for one in made])))

    def map(self, node: syntax.MakeMap) -> Compiled:
        pairs = [(self.compile(key), self.compile(value)) for key, value in node.entries]
        source = "{" + ", ".join(f"{key.source}: {value.source}" for key, value in pairs) + "}"
        return Compiled(source, SqlType("MAP", common([value.type for _, value in pairs])))

    def struct(self, node: syntax.MakeStruct) -> Compiled:
        made = [(name, self.compile(value)) for name, value in node.fields]
        source = "{" + ", ".join(f"{self.value(name)}: {value.source}" for name, value in made) + "}"
        return Compiled(source, SqlType("STRUCT", fields=tuple((name, value.type) for name, value in made)))

    def function(self, node: syntax.Lambda) -> Compiled:
        names = {name.upper(): self.temporary() for name in node.names}
        self._locals.append(names)
        body = self.compile(node.body)
        self._locals.pop()
        return Compiled(f"(lambda {', '.join(names.values())}: {body.source})", body.type)

    def call(self, node: syntax.Call) -> Compiled:
        given = list(node.arguments)
        if node.name in PATTERN_FIRST and len(given) > 1 and not isinstance(given[0], _CONSTANTS):
            given[:2] = given[1], given[0]  # Other databases take the string first.
        arguments = [self.compile(argument) for argument in given]
        found = find_function(node.name, [argument.type for argument in arguments])
        if isinstance(found, str):
            raise self.scope.error(node, found)
        self._check_constants(SYNONYMS.get(node.name, node.name), given)
        is_sure = found.is_always or all(one.is_sure and not one.may_be_anything for one in arguments)
        source = f"{self.value(found.call)}({', '.join(argument.source for argument in arguments)})"
        return Compiled(source, found.type, is_sure=is_sure)

    def _check_constants(self, name: str, arguments: Sequence[syntax.Expression]) -> None:
        """Validate constant time units and regular expressions before any row is read."""
        if name not in TAKE_UNITS and not name.startswith("REGEXP_"):
            return
        constants = [self.constant(argument) for argument in arguments]
        place = 0 if name in PATTERN_FIRST else 1
        try:
            if name in TAKE_UNITS and isinstance(constants[0], str):
                unit_of(constants[0], TAKE_UNITS[name])
                place = 0
            elif isinstance(constants[place], str):
                re.compile(str(constants[place]))
        except re.error as error:
            raise self.scope.error(arguments[place], f"this is no regular expression: {error}") from None
        except ValueError as error:
            raise self.scope.error(arguments[0], str(error)) from None

    def over(self, node: syntax.Over) -> Compiled:
        """Type-check a window function call. The query executor computes its column separately."""
        given = [one for one in node.arguments if not isinstance(one, syntax.Star)]
        for one in (*node.partition_by, *(each.expression for each in node.order_by)):
            self.compile(one)
        found = window_functions.type_of(node.name, [self.compile(one).type for one in given])
        if isinstance(found, str):
            raise self.scope.error(node, found)
        return Compiled("None", found)

    def subquery(self, node: syntax.Subquery) -> Compiled:
        raise self.scope.error(node, "a query in brackets is not possible here")

    # -- types -------------------------------------------------------------------------------------------

    def _check(self, node: syntax.Node, found: Compiled, wanted: str) -> None:
        if found.type.name not in (wanted, ANY):
            raise self.scope.error(node, f"{wanted} is needed here, not {found.type}")

    def _check_numbers(self, node: syntax.Binary | syntax.Unary, *types: SqlType) -> None:
        for type in types:
            if not type.is_number and type.name != ANY:
                hint = "; texts are joined by ||" if type.name == "STRING" and node.operator == "+" else ""
                raise self.scope.error(node, f"{node.operator} takes numbers, not {type}{hint}")

    def _check_comparable(self, node: syntax.Node, left: SqlType, right: SqlType) -> None:
        if ANY in (left.name, right.name) or left.name == right.name or (left.is_number and right.is_number):
            return
        if {left.name, right.name} <= {"STRING", *MOMENTS, "TIME", "BIGINT", "INTEGER"} and (
            {left.name, right.name} & {"DATE", "TIME", "TIMESTAMP"}
        ):
            return  # Dates and times can be compared with strings and epoch milliseconds.
        raise self.scope.error(node, f"{left} and {right} cannot be compared; CAST one of them")


def value_of(text: str, expression: syntax.Expression, parameters: Sequence[Any]) -> Any:
    """Evaluate an expression that refers to no columns.

    Raises:
        SqlError: The expression is invalid.
    """
    compiler = Compiler(Scope(text, [], parameters))
    (found,) = compiler.loop(["row"], compiler.compile(expression).source)([0])
    return found


def _is_same_kind(left: SqlType, right: SqlType) -> bool:
    """Return whether Python's comparison operators have SQL semantics for these types."""
    return (left.is_number and right.is_number) or (left.name == right.name != ANY)


_PARTS: Final[Mapping[type, Callable[[Compiler, Any], Compiled]]] = {
    syntax.Literal: Compiler.literal,
    syntax.Parameter: Compiler.parameter,
    syntax.Name: Compiler.name,
    syntax.Star: Compiler.star,
    syntax.Call: Compiler.call,
    syntax.Unary: Compiler.unary,
    syntax.Binary: Compiler.binary,
    syntax.Between: Compiler.between,
    syntax.In: Compiler.contained,
    syntax.Like: Compiler.like,
    syntax.IsNull: Compiler.is_null,
    syntax.IsDistinct: Compiler.is_distinct,
    syntax.Case: Compiler.case,
    syntax.Cast: Compiler.cast,
    syntax.Item: Compiler.item,
    syntax.Field: Compiler.field,
    syntax.MakeArray: Compiler.array,
    syntax.MakeMap: Compiler.map,
    syntax.MakeStruct: Compiler.struct,
    syntax.Lambda: Compiler.function,
    syntax.Over: Compiler.over,
    syntax.Subquery: Compiler.subquery,
}
