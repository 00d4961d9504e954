"""Compile SQL expressions into Python loops over columns, with SQL's NULL semantics.

An expression such as `ms / 1000 > 2` becomes a single list comprehension that reads only the columns it uses.
Each node compiles to Python source that evaluates to a value or None. Strings and field names from the
statement are never embedded in that source; they are bound to global names instead.

NULL propagates through everything except AND, OR, IS and the functions that handle it explicitly.

    5 / 2          2, because integer division truncates towards zero; 2.5 if either number is undeclared
    1 / 0          NULL
    NULL = NULL    NULL; use IS NOT DISTINCT FROM to compare NULLs
    NaN = NaN      TRUE, as in joins and groups
    'a' < 1        an error if the types are known

See `coercion` for operands of different types.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.coercion import Coercion, is_in_milliseconds, is_parsed
from streamlog.sql.columns.in_values import InValues
from streamlog.sql.columns.scope import CompiledExpression, ParameterValues, Scope, ScopeColumn
from streamlog.sql.columns.vectors import operate
from streamlog.sql.conversions import tolerant
from streamlog.sql.functions import numeric, time_functions
from streamlog.sql.functions.arrays import FOR_EACH
from streamlog.sql.functions.constants import check_constants
from streamlog.sql.functions.held_types import element_of, field_of
from streamlog.sql.functions.registry import (
    CONVERTING,
    PARSING_FUNCTIONS,
    PATTERN_FIRST,
    SYNONYMS,
    built_in_name,
    find_function,
)
from streamlog.sql.functions.timestamps import Months
from streamlog.sql.functions.types import (
    ANY,
    BOOLEAN,
    DOUBLE,
    MOMENTS,
    STRING,
    TEMPORAL,
    UNKNOWN,
    SqlType,
    cast,
    common,
    decimal_error,
    promoted,
    type_of,
    type_of_arithmetic,
    type_of_decimal,
    type_of_moving,
    type_of_parameter,
    type_of_value,
)
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import columns_in, operands_of, parts_of
from streamlog.sql.typedefs import Parameters, SqlValue
lazy from streamlog.sql.columns import window_functions
lazy from streamlog.sql.columns.counted_casts import Conversion, is_tried, reported
lazy from streamlog.sql.columns.fast_forms import Variable, fast_form
lazy from streamlog.sql.columns.held_values import with_order
lazy from streamlog.sql.columns.time_strings import is_time_string, normalized_time
lazy from streamlog.sql.functions.fitting import checked_time, fitted, may_be_other_number, number_for
lazy from streamlog.sql.functions.like import like_pattern, searched_text
lazy from streamlog.sql.functions.operators import (
    OPERATORS,
    between,
    distinct,
    divide_decimals,
    divide_exact,
    divide_parts,
    divide_undeclared,
    equal_doubles,
    is_in,
    item,
    like,
    map_of,
    opposite,
    ordered_strings,
)

_CONSTANTS: Final = (syntax.Literal, syntax.Parameter)
_NATIVE: Final = ("INTEGER", "BIGINT", "DOUBLE")
"""The types for which Python's arithmetic operators have SQL semantics."""
_INTEGERS: Final = ("INTEGER", "BIGINT")
_SIGNS: Final = {"=": "==", "<>": "!=", "<": "<", "<=": "<=", ">": ">", ">=": ">="}
_ONE_OPERATOR: Final = re.compile(r"\((\w+) ([-+*<>]|[<>=!]=) (\w+)\)")
"""The source of an operation on two variables or constants that needs no NULL checks or conversions."""
_OF_NUMBERS: Final = frozenset({*numeric.UNARY, *numeric.FUNCTIONS})
_CALCULATIONS: Final = _OF_NUMBERS.union(numeric.NULL_AWARE, time_functions.FUNCTIONS) - PARSING_FUNCTIONS
_NESTED_MAX: Final = 8
"""Longer chains of operators or CASE branches compile to flat source, because Python limits nesting."""


class _Compiled(syntax.Node, frozen=True):
    """An operand that is already compiled. `original` is compiled again if its literals must become exact."""

    result: CompiledExpression
    original: syntax.Expression | None = None
    is_exact: bool = False


def precompiled(node: syntax.Expression, result: CompiledExpression) -> Any:
    """Return a node that compiles to `result`. Names and constants are kept, because coercion inspects them."""
    is_simple = isinstance(node, (syntax.Name, *_CONSTANTS))
    return node if is_simple else _Compiled(result, at=node.at, width=node.width)


class Compiler:
    """A compiler for the expressions of one query, which share a namespace."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.names: dict[str, object] = {}
        self._locals: list[dict[str, str]] = []
        """The parameters of the lambdas that enclose the current expression."""
        self._arrays: dict[str, syntax.Expression] = {}
        """The array whose elements each of those receives, if that is known. The parameters themselves have no type."""
        self._elements: dict[str, SqlType] = {}
        """The types of those parameters whose strings hold another type."""
        self._calls: list[syntax.Call] = []
        """The calls that enclose the current expression."""
        self._temporary = 0
        self.coercion = Coercion(self)
        self._conversions: list[Conversion] = []
        self._tolerant_calls: set[int] = set()
        """The positions of the calls whose NULL the statement handles, so that invalid input is no error."""

    def compile(self, expression: syntax.Expression) -> CompiledExpression:
        """Compile an expression to Python source.

        Raises:
            SqlError: The expression is invalid.
        """
        return _PARTS[type(expression)](self, expression)

    def loop(self, sources: Sequence[str], result: str) -> Callable[..., list[SqlValue]]:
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
        body = f"[{result} for {names} in {rows}]"
        if (match := _ONE_OPERATOR.fullmatch(result)) and (match[1] in sources or match[3] in sources):
            left, right = (
                f"{variable}s" if variable in sources else variable for variable in match.group(1, 3)
            )
            body = f"{self.value(operate)}({match[2]!r}, {left}, {right}) or {body}"
        if self._conversions:
            body = f"{self.value(reported)}({body}, {self.value(self._conversions)})"
        try:
            made: Callable[..., list[Any]] = eval(f"lambda {arguments}: {body}", self.names)
        except SyntaxError, MemoryError, RecursionError:  # Python limits the nesting of parentheses.
            raise error_at(self.scope.text, 0, 1, "too many operators in one expression") from None
        return made

    def value(self, given: object) -> str:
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

    def compiled(self, node: _Compiled) -> CompiledExpression:
        if node.original is not None and node.is_exact != self.coercion.is_exact:
            return self.compile(node.original)
        return node.result

    def literal(self, node: syntax.Literal) -> CompiledExpression:
        if node.digits and self.coercion.is_exact:
            number = Decimal(node.digits)
            return CompiledExpression(self.value(number), type_of_decimal(number), False)
        type = node.type or type_of_value(node.value)
        return CompiledExpression(self.value(node.value), type, node.value is None)

    def parameter(self, node: syntax.Parameter) -> CompiledExpression:
        if node.number >= len(self.scope.parameters):
            message = f"there is no value for this ?; {len(self.scope.parameters)} were passed"
            raise self.scope.error(node, message)
        name = f"p{node.number}"
        value = self.scope.parameters[node.number]
        self.names[name] = value
        return CompiledExpression(name, type_of_parameter(value), value is None)

    def name(self, node: syntax.Name) -> CompiledExpression:
        for names in reversed(self._locals):
            if node.source is None and node.name.upper() in names:
                source = names[node.name.upper()]
                return CompiledExpression(source, self._elements.get(source, UNKNOWN))
        known = self.scope.find(node)
        is_undeclared = known.type.name == "BIGINT" and known.expected == UNKNOWN
        type = replace(known.type, keeps_fractions=True) if is_undeclared else known.type
        return CompiledExpression(known.source, type, known.has_null)

    def _fitted(self, node: syntax.Expression) -> Any:
        """Return an operand of a calculation. A column is checked if this block has values of another type in it."""
        if not isinstance(node, syntax.Name) or any(node.name.upper() in names for names in self._locals):
            return node
        known = self.scope.find(node)
        expected, found = known.expected or known.type, known.type
        if expected.is_number:
            is_right = found.is_number or found == BOOLEAN
        else:
            is_right = expected.name not in TEMPORAL or found.name in TEMPORAL
            is_right = is_right and (expected.name != "INTERVAL" or found.name == "INTERVAL")
        if is_right:
            return node
        arguments = f"{known.source}, {self.value(expected)}, {self.value(f'column {known.name} {expected}')}"
        return _Compiled(
            CompiledExpression(f"{self.value(fitted)}({arguments})", expected), at=node.at, width=node.width
        )

    def _is_undeclared(self, node: Any, operand: CompiledExpression) -> bool:
        """Return whether an operand can be a number whose type no declaration states."""
        if operand.type.keeps_fractions or (operand.is_sure and not operand.may_be_anything):
            return operand.type.keeps_fractions
        node = node.original if isinstance(node, _Compiled) else node
        return node is not None and any(
            (known.expected or known.type).is_undeclared for known in self._inputs_of(node)
        )

    def _inputs_of(self, operand: syntax.Expression) -> list[ScopeColumn]:
        """Return the columns that an operand is computed from."""
        parameters = frozenset(name for names in self._locals for name in names)
        names = [*columns_in(operand, parameters)]
        if self._locals:  # The value may be an element of an array that the enclosing call was given.
            names += [name for call in self._calls for name in columns_in(call, parameters)]
        return [self.scope.find(name) for name in names]

    def star(self, node: syntax.Star) -> CompiledExpression:
        raise self.scope.error(node, "* is only allowed as an item of the select list, or in COUNT(*)")

    def unary(self, node: syntax.Unary) -> CompiledExpression:
        operand = self.compile(node.operand if node.operator == "NOT" else self._fitted(node.operand))
        if node.operator == "NOT":
            self._check(node, operand, "BOOLEAN")
            call = "not {}" if operand.type.name == "BOOLEAN" else f"{self.value(opposite)}({{}})"
            return self._made([operand], call.format, BOOLEAN, makes_null=operand.type.name == ANY)
        operand = self.coercion.as_number(operand)
        self._check_numbers(node, operand.type)
        call = "-{}" if operand.type.name in _NATIVE else f"{self.value(OPERATORS['-'])}(0, {{}})"
        return self._made([operand], call.format, operand.type, makes_null=operand.type.name == ANY)

    def binary(self, node: syntax.Binary) -> CompiledExpression:
        if node.operator in ("AND", "OR"):
            return self._connected(node, node.operator)
        chain = [node]
        while isinstance(left := chain[-1].left, syntax.Binary) and left.operator not in ("AND", "OR"):
            chain.append(left)
        if len(chain) <= _NESTED_MAX:
            return self._operation(node, node.left)
        name = self.temporary()
        steps = list[str]()
        result = self.compile(chain.pop())
        for link in reversed(chain):
            steps.append(f"({name} := {result.source}), ")
            result = self._operation(
                link, _Compiled(replace(result, source=name), link.left, self.coercion.is_exact)
            )
            if not re.search(rf"\b{name}\b", result.source):  # The left operand was compiled again.
                steps.clear()
        return replace(result, source=f"({''.join(steps)}{result.source},)[-1]")

    def _operation(self, node: syntax.Binary, first: Any) -> CompiledExpression:
        """Compile one operator. `first` is its left operand, which may be compiled already."""
        sign = node.operator
        nodes = (first, node.right)
        if sign not in ("=", "<>", "||"):
            nodes = self._fitted(first), self._fitted(node.right)
        is_ordered = sign in _SIGNS and sign not in ("=", "<>")
        both = (
            self.coercion.compared(nodes, is_ordered=is_ordered)
            if sign in _SIGNS
            else self.coercion.together(nodes)
        )
        if sign == "+" and "STRING" in (both[0].type.name, both[1].type.name):
            both = [self.coercion.as_string(operand) for operand in both]
        if sign == "||":
            both = list(map(self.coercion.as_written, both))
        left, right = both
        call = f"{self.value(OPERATORS[sign])}({{}}, {{}})".format
        if sign in _SIGNS:
            self._check_comparable(node, left.type, right.type)
            if is_ordered and self.coercion.may_mix_dates(nodes, both):
                if left.type.name == right.type.name and left.is_sure and right.is_sure:
                    call = f"{self.value(ordered_strings(sign))}({{}}, {{}})".format
                return self._made(both, call, BOOLEAN, makes_null=True)
            if sign in ("=", "<>") and all(map(_can_be_nan, nodes, both)):
                equal = f"{'not ' * (sign == '<>')}{self.value(equal_doubles)}({{}}, {{}})"
                return self._made(both, equal.format, BOOLEAN)
            if _is_same_kind(left.type, right.type):
                return self._made(both, f"{{}} {_SIGNS[sign]} {{}}".format, BOOLEAN)
            return self._made(both, call, BOOLEAN, makes_null=True)
        if sign == "||" or (sign == "+" and left.type.name == right.type.name == "STRING"):
            return self._made(both, call, STRING)
        moves_date = sign in "+-" and {left.type.name, right.type.name} == {"DATE", "INTERVAL"}
        is_in_days = moves_date and self._is_in_days(node.right if left.type.name == "DATE" else node.left)
        moving = type_of_moving(sign, left.type, right.type, is_in_days)
        if moving is not None:
            if moves_date and not is_in_days:
                call = f"{self.value(promoted)}({call('{}', '{}')}, {self.value(moving)})".format
            return self._made(both, call, moving, makes_null=True)
        if sign == "+" and {left.type.name, right.type.name} == {"STRING", ANY}:
            return self._made(both, call, UNKNOWN, makes_null=True)
        left, right = both = list(map(self.coercion.as_number, both))
        self._check_numbers(node, left.type, right.type)
        type = type_of_arithmetic(sign, left.type, right.type)
        if sign == "/" and not node.truncates and any(map(self._is_undeclared, nodes, both)):
            if type.name in _INTEGERS and left.is_sure and getattr(node.right, "value", None):
                return self._made(both, "{} / {}".format, DOUBLE)
            type = DOUBLE if type.name in _INTEGERS else type
            call = f"{self.value(divide_undeclared)}({{}}, {{}})".format
        if sign in "+-*" and left.type.name in _NATIVE and right.type.name in _NATIVE:
            return self._made(both, f"{{}} {sign} {{}}".format, type)
        if sign == "/" and type.name == "DOUBLE":  # Avoid integer division for ints in a DOUBLE column.
            call = f"{self.value(divide_parts)}({{}}, {{}})".format
        elif sign == "/" and type.scale is not None:
            call = f"{self.value(divide_decimals)}({{}}, {{}}, {self.value(type)})".format
        elif sign == "/" and type.name == "DECIMAL":
            call = f"{self.value(divide_exact)}({{}}, {{}})".format
        made = self._made(both, call, type, makes_null=True)
        if type.name in _INTEGERS and (
            fast := self._fast(sign, nodes, both, OPERATORS[sign], sees_null=False)
        ):
            made.source = fast
        return made

    def _is_in_days(self, node: syntax.Expression) -> bool:
        """Return whether an interval, or a factor of one, keeps to whole days or months for every row."""
        if isinstance(value := self.constant(node), (timedelta, Months)):
            return isinstance(value, Months) or not value % timedelta(days=1)
        if isinstance(node, syntax.Binary) and node.operator in "+-*":
            return self._is_in_days(node.left) and self._is_in_days(node.right)
        operand = self.compile(node)
        if (array := self._arrays.get(operand.source)) is not None:
            type = self.compile(array).type
            return type.name == "ARRAY" and (type.element or UNKNOWN).name in _INTEGERS
        return operand.type.name in _INTEGERS

    def _fast(
        self,
        name: str,
        nodes: Sequence[syntax.Expression],
        arguments: Sequence[CompiledExpression],
        function: Callable[..., Any],
        sees_null: bool = True,
    ) -> str | None:
        """Return the source of a call that uses the function's fast form, if it has one for these arguments."""
        variable = [index for index, node in enumerate(nodes) if not isinstance(node, syntax.Literal)]
        if len(variable) != 1:
            return None
        (index,) = variable
        values = [getattr(node, "value", None) for node in nodes]
        before = values[:index]
        after = values[index + 1 :]

        def call(value: Any) -> Any:
            return function(*before, value, *after) if sees_null or value is not None else None

        form = fast_form(name, [*before, Variable(arguments[index].type, call), *after])
        if form is None:
            return None
        value = self.temporary()
        fast = form.template.format(value, *map(self.value, form.values))
        is_fast = f"type({value} := {arguments[index].source}) is {self.value(form.kind)}"
        return f"({fast} if {is_fast} else {self.value(call)}({value}))"

    def constant(self, node: syntax.Expression) -> object:
        """Return the value of a literal or parameter, or None for any other expression."""
        if isinstance(node, syntax.Parameter):
            if isinstance(self.scope.parameters, ParameterValues):
                self.scope.parameters.are_fixed = True
            return self.scope.parameters[node.number] if node.number < len(self.scope.parameters) else None
        return node.value if isinstance(node, syntax.Literal) else None

    def _made(
        self,
        parts: Sequence[CompiledExpression],
        result: Callable[..., str],
        type: SqlType,
        *,
        makes_null: bool = False,
    ) -> CompiledExpression:
        """Apply `result` to the sources of the operands, evaluating to NULL if any operand is NULL.

        `result` must use each source once.
        """
        checks = []
        sources = []
        for part in parts:
            name = self.temporary() if part.has_null else part.source
            sources.append(name)
            if part.has_null:
                checks.append(f"({name} := {part.source}) is None")
        source = result(*sources)
        if checks:
            source = f"None if {' or '.join(checks)} else {source}"
        return CompiledExpression(
            f"({source})", type, bool(checks) or makes_null, all(part.is_sure for part in parts)
        )

    def _connected(self, node: syntax.Binary, sign: str) -> CompiledExpression:
        """Compile a chain of ANDs or ORs into a flat expression, because generated SQL has long chains."""
        made = []
        for part in operands_of(node):
            made.append(self.compile(part))
            self._check(part, made[-1], "BOOLEAN")
        names = [self.temporary() for _ in made]
        end, rest = ("False", "True") if sign == "AND" else ("True", "False")
        ends = " or ".join(
            f"({name} := {operand.source}) is {end}" for name, operand in zip(names, made, strict=True)
        )
        nulls = " or ".join(
            f"{name} is None" for name, operand in zip(names, made, strict=True) if operand.has_null
        )
        source = f"{end} if {ends} else " + (f"None if {nulls} else " if nulls else "") + rest
        return CompiledExpression(f"({source})", BOOLEAN, bool(nulls))

    def between(self, node: syntax.Between) -> CompiledExpression:
        nodes = list(map(self._fitted, (node.operand, node.low, node.high)))
        operand, low, high = operands = self.coercion.compared(nodes, is_ordered=True)
        for limit in (low, high):
            self._check_comparable(node, operand.type, limit.type)
        is_native = _is_same_kind(operand.type, low.type) and _is_same_kind(operand.type, high.type)
        if is_native and not self.coercion.may_mix_dates(nodes, operands):
            has_limits = not (low.has_null or high.has_null)
            if has_limits:
                inside = f"{low.source} <= {{}} <= {high.source}"
                return self._made([operand], (f"not {inside}" if node.is_not else inside).format, BOOLEAN)
            value, first, last = (self.temporary() for _ in range(3))
            pairs = zip((value, first, last), (operand, low, high), strict=True)
            # `|` does not short-circuit, so all three names are assigned.
            has_null = " | ".join(f"(({name} := {operand.source}) is None)" for name, operand in pairs)
            with_null = f"{self.value(between)}({value}, {first}, {last}, {node.is_not})"
            inside = f"{'not ' * node.is_not}{first} <= {value} <= {last}"
            return CompiledExpression(f"({with_null} if {has_null} else {inside})", BOOLEAN)
        sources = f"{operand.source}, {low.source}, {high.source}"
        return CompiledExpression(f"{self.value(between)}({sources}, {node.is_not})", BOOLEAN)

    def contained(self, node: syntax.In) -> CompiledExpression:
        operand, *values = self.coercion.compared((node.operand, *node.values), is_list=True)
        if not node.values:  # A subquery returned no rows.
            return CompiledExpression(f"({node.is_not})", BOOLEAN, False)
        constants = [self.constant(value) for value in node.values]
        for value, function in zip(node.values, values, strict=True):
            self._check_comparable(value, operand.type, function.type)
        kinds = set(map(type, constants))
        is_integer = operand.type.name in _INTEGERS and operand.is_sure
        is_string = operand.type.name == "STRING" and not self.coercion.is_respelled(values)
        if (kinds == {str} and is_string) or (kinds == {int} and is_integer):
            if any(map(is_time_string, [self.constant(node.operand), *constants])):
                constants = list(map(normalized_time, constants))
            among = f"{{}} {'not ' * node.is_not}in {self.value(frozenset(constants))}"
            return self._made([operand], among.format, BOOLEAN)
        sources = ", ".join(value.source for value in values)
        if all(isinstance(value, _CONSTANTS) for value in node.values):
            members = InValues(eval(f"[{sources}]", self.names))  # The sources include the conversions.
            return CompiledExpression(
                f"{self.value(members.contains)}({operand.source}, {node.is_not})", BOOLEAN
            )
        return CompiledExpression(
            f"{self.value(is_in)}({operand.source}, ({sources},), {node.is_not})", BOOLEAN
        )

    def like(self, node: syntax.Like) -> CompiledExpression:
        operand = self.coercion.as_string(self.compile(node.operand))
        pattern = self.compile(node.pattern)
        self._check(node.operand, operand, "STRING")
        self._check(node.pattern, pattern, "STRING")
        escape = "None" if node.escape is None else self.compile(node.escape).source
        if ANY in (operand.type.name, pattern.type.name):
            sources = f"{operand.source}, {pattern.source}, {escape}, {node.ignores_case}, {node.is_not}"
            return CompiledExpression(f"{self.value(like)}({sources})", BOOLEAN)
        name = self.temporary()
        match = self.temporary()
        made = f"{self.value(like_pattern)}({pattern.source}, {escape}, {node.ignores_case})"
        function = f"{match}.fullmatch({name}) is {'None' if node.is_not else 'not None'}"
        nothing = f"({name} := {operand.source}) is None or ({match} := {made}) is None"
        source = f"(None if {nothing} else {function})"
        given = self.coercion.written(node.pattern)
        if node.escape is None and not node.ignores_case and (text := searched_text(given)):
            # `in` is five times as fast. A parameter may be bound to another pattern later.
            test = f"{self.value(text)} {'not ' * node.is_not}in {name}"
            fast = f"(None if ({name} := {operand.source}) is None else {test})"
            if isinstance(node.pattern, syntax.Literal):
                source = fast
            else:
                source = f"({fast} if {pattern.source} is {self.value(given)} else {source})"
        return CompiledExpression(source, BOOLEAN)

    def is_null(self, node: syntax.IsNull) -> CompiledExpression:
        # Python warns about `1 is None`.
        name = self.temporary()
        self._expect_null([node.operand])
        function = f"({name} := {self.compile(node.operand).source})"
        return CompiledExpression(f"({function} is {'not ' * node.is_not}None)", BOOLEAN, False)

    def is_distinct(self, node: syntax.IsDistinct) -> CompiledExpression:
        nodes = node.left, node.right
        both = self.coercion.as_times(nodes, self.coercion.equated(nodes))
        left, right = (operand.source for operand in both)
        return CompiledExpression(
            f"({self.value(distinct)}({left}, {right}) is {not node.is_not})", BOOLEAN, False
        )

    def _case_tests(self, node: syntax.Case) -> list[str]:
        """Return the source of each branch's condition. The first one evaluates the subject for all of them."""
        conditions = [condition for condition, _ in node.branches]
        if node.subject is None:
            return [self.compile(condition).source for condition in conditions]
        name = self.temporary()
        subject = self.compile(node.subject)
        if (
            subject.type.contains("DOUBLE")
            and not self.coercion.is_exact
            and any(self.compile(value).type.contains("DECIMAL") for value in conditions)
        ):
            subject = self.coercion.exactly(node.subject)
        left = precompiled(node.subject, replace(subject, source=name))
        tests = [
            self.compile(syntax.Binary("=", left, value, at=value.at, width=value.width)).source
            for value in conditions
        ]
        if left is not node.subject:
            tests[0] = f"({name} := {subject.source}, {tests[0]})[1]"
        return tests

    def case(self, node: syntax.Case) -> CompiledExpression:
        tests = self._case_tests(node)
        nodes = [*(result for _, result in node.branches), node.otherwise or syntax.Literal(None)]
        results = self.coercion.alike(nodes)
        *sources, otherwise = (result.source for result in results)
        if len(tests) <= _NESTED_MAX:
            source = f"({''.join(map('{} if {} is True else '.format, sources, tests))}{otherwise})"
        else:
            source = f"({''.join(map('{} is True and ({},) or '.format, tests, sources))}({otherwise},))[0]"
        is_sure = all(result.is_sure and not result.may_be_anything for result in results)
        return CompiledExpression(source, common([result.type for result in results]), is_sure=is_sure)

    def cast(self, node: syntax.Cast) -> CompiledExpression:
        type = type_of(node.to)
        if isinstance(type, str):
            raise self.scope.error(node.to, type)
        if error := decimal_error(type):
            raise self.scope.error(node.to, error)
        is_exact = type.contains("DECIMAL")
        if gives_null := is_tried(self.scope.text, node):
            self._expect_null([node.operand])
        operand = self.coercion.exactly(node.operand) if is_exact else self.compile(node.operand)
        operand = self.coercion.as_written(operand) if type.name == "STRING" else operand
        arguments = f"{operand.source}, {self.value(type)}"
        if gives_null:
            return CompiledExpression(f"{self.value(cast)}({arguments})", type)
        conversion, inputs = self._conversion(node, node.operand)
        return CompiledExpression(f"{self.value(conversion.cast)}({arguments}{inputs})", type)

    def _expect_null(self, operands: Sequence[syntax.Expression]) -> None:
        """Let the functions within these operands give NULL for input that they cannot read."""
        for operand in operands:
            self._tolerant_calls.update(
                part.at for part in parts_of(operand) if isinstance(part, syntax.Call)
            )

    def _conversion(
        self, node: syntax.Cast | syntax.Call, operand: syntax.Expression
    ) -> tuple[Conversion, str]:
        """Start counting the NULLs of a conversion. Also return the source that passes it its input columns."""
        columns = self._inputs_of(operand)
        self._conversions.append(Conversion(node, columns))
        return self._conversions[-1], "".join(f", {known.source}" for known in columns)

    def item(self, node: syntax.Item) -> CompiledExpression:
        operand = self.compile(node.operand)
        index = self.compile(node.index)
        source = f"{self.value(item)}({operand.source}, {index.source})"
        name = self.constant(node.index) if operand.type.holds else None
        type = (
            field_of(operand.type, name, operand.type.element)
            if isinstance(name, str)
            else element_of(operand.type)
        )
        return CompiledExpression(source, type)

    def field(self, node: syntax.Field) -> CompiledExpression:
        self.scope.check_quotes(node)
        operand = self.compile(node.operand)
        types = {name.upper(): (name, type) for name, type in operand.type.fields}
        types |= {name.upper(): (name, type) for name, type in operand.type.fields if name == node.name}
        if types and node.name.upper() not in types:
            names = ", ".join(name for name, _ in types.values())
            raise self.scope.error(node, f"there is no field {node.name!r}; the fields are {names}")
        name, type = types.get(node.name.upper(), (node.name, None))
        type = field_of(operand.type, name, type)
        return CompiledExpression(f"{self.value(item)}({operand.source}, {self.value(name)})", type)

    def array(self, node: syntax.MakeArray) -> CompiledExpression:
        made = self.coercion.alike(node.values)
        source = "[" + ", ".join(argument.source for argument in made) + "]"
        return CompiledExpression(source, SqlType("ARRAY", common([argument.type for argument in made])))

    def map(self, node: syntax.MakeMap) -> CompiledExpression:
        values = self.coercion.alike([value for _, value in node.entries])
        pairs = [(self.compile(key), value) for (key, _), value in zip(node.entries, values, strict=True)]
        source = "{" + ", ".join(f"{key.source}: {value.source}" for key, value in pairs) + "}"
        if any(key.has_null for key, _ in pairs):
            source = f"{self.value(map_of)}({source}.items())"
        return CompiledExpression(source, SqlType("MAP", common([value.type for _, value in pairs])))

    def struct(self, node: syntax.MakeStruct) -> CompiledExpression:
        made = [(name, self.compile(value)) for name, value in node.fields]
        source = "{" + ", ".join(f"{self.value(name)}: {value.source}" for name, value in made) + "}"
        return CompiledExpression(
            source, SqlType("STRUCT", fields=tuple((name, value.type) for name, value in made))
        )

    def function(self, node: syntax.Lambda) -> CompiledExpression:
        names = {name.upper(): self.temporary() for name in node.names}
        call = self._calls[-1] if self._calls else None
        if call is not None and call.name in (FOR_EACH, "TRANSFORM", "FILTER"):
            pairs = zip(names.values(), call.arguments, strict=False)
            self._arrays |= {name: array for name, array in pairs if not isinstance(array, syntax.Lambda)}
        if call is not None and not isinstance(array := call.arguments[0], syntax.Lambda):
            element = element_of(self.compile(array).type)
            self._elements[[*names.values()][-1]] = replace(UNKNOWN, holds=element.holds)
        self._locals.append(names)
        body = self.compile(node.body)
        self._locals.pop()
        return CompiledExpression(f"(lambda {', '.join(names.values())}: {body.source})", body.type)

    def call(self, node: syntax.Call) -> CompiledExpression:
        if (ordered := with_order(node, lambda part: self.compile(part).type)) is not node:
            return self.compile(ordered)
        given = list(node.arguments)
        if node.name in PATTERN_FIRST and len(given) > 1 and not isinstance(given[0], _CONSTANTS):
            given[:2] = given[1], given[0]  # Other databases take the string first.
        name = SYNONYMS.get(node.name, node.name)
        self._calls.append(node)
        built_in = built_in_name(node.name) or ""
        if built_in in ("COALESCE", "IFNULL"):
            self._expect_null(given[:-1])
        given = list(map(self._fitted, given)) if built_in in _CALCULATIONS else given
        arguments = self.coercion.arguments(name, given)
        self._calls.pop()
        for position in time_functions.TIME_ARGUMENTS.get(built_in, ()):
            if position < len(given):
                arguments[position] = self._checked_time(node, given[position], arguments[position])
        if built_in in _OF_NUMBERS:
            arguments = [self._as_number(argument, f"{name}(...)") for argument in arguments]
        function = find_function(node.name, [argument.type for argument in arguments])
        if isinstance(function, str):
            raise self.scope.error(node, function)
        self._check_constants(name, given)
        is_sure = function.is_always or all(
            argument.is_sure and not argument.may_be_anything for argument in arguments
        )
        sources = ", ".join(argument.source for argument in arguments)
        is_tolerant = built_in in CONVERTING and node.at in self._tolerant_calls
        call = tolerant(function.call) if is_tolerant else function.call
        source = self._lazy(built_in, arguments) or self._fast(built_in, given, arguments, call)
        source = source or f"{self.value(call)}({sources})"
        if is_parsed(name, arguments[0].type if arguments else UNKNOWN):
            source = f"{self.value(cast)}({arguments[0].source}, {self.value(function.type)})"
        elif built_in in PARSING_FUNCTIONS and not is_tolerant:
            conversion, inputs = self._conversion(node, given[0])
            source = f"{self.value(conversion.call)}({self.value(function.call)}, ({sources},){inputs})"
        return CompiledExpression(source, function.type, is_sure=is_sure)

    def _checked_time(
        self, call: syntax.Call, node: syntax.Expression, time: CompiledExpression
    ) -> CompiledExpression:
        """Apply `checked_time` to an argument, if it is an inferred column that has numbers."""
        if not isinstance(node, syntax.Name) or any(node.name.upper() in names for names in self._locals):
            return time
        known = self.scope.find(node)
        is_number = known.type.is_number or known.type.name == ANY
        if not is_number or not may_be_other_number(known.expected or known.type) or is_in_milliseconds(node):
            return time
        label = self.value(f"{call.name}({known.name})")
        source = f"{self.value(checked_time)}({time.source}, {label}, {call.at in self._tolerant_calls})"
        return replace(time, source=source, has_null=True)

    def _as_number(self, argument: CompiledExpression, function: str) -> CompiledExpression:
        if argument.type.name != "STRING" and not argument.may_be_anything:
            return argument
        source = f"{self.value(number_for)}({argument.source}, {self.value(function)})"
        return CompiledExpression(source, UNKNOWN)

    def _lazy(self, function: str, arguments: Sequence[CompiledExpression]) -> str | None:
        """Return the source of IF or COALESCE. They must not evaluate an argument that they skip, as it may fail."""
        sources = [argument.source for argument in arguments]
        if function == "IF":
            test, value, other, *_ = *sources, "None"
            return f"({value} if ({self.temporary()} := {test}) is True else {other})"
        if function not in ("COALESCE", "IFNULL") or not sources:
            return None
        name = self.temporary()
        return f"({' or '.join(f'({name} := {source}) is not None' for source in sources)}, {name})[1]"

    def _check_constants(self, name: str, arguments: Sequence[syntax.Expression]) -> None:
        """Validate constant time units and regular expressions before any row is read."""
        if error := check_constants(name, lambda index: self.constant(arguments[index]), len(arguments)):
            raise self.scope.error(arguments[error[0]], error[1])

    def over(self, node: syntax.Over) -> CompiledExpression:
        """Type-check a window function call. The query executor computes its column separately."""
        node = window_functions.with_common_type(node, lambda part: self.compile(part).type)
        given = [argument for argument in node.arguments if not isinstance(argument, syntax.Star)]
        if node.has_number and self.compile(node.order_by[0].expression).type.name == "DATE":
            raise self.scope.error(node, "RANGE over a DATE needs a unit, as in INTERVAL 6 DAYS PRECEDING")
        for expression in (*node.partition_by, *(each.expression for each in node.order_by)):
            self.compile(expression)
        type = window_functions.type_of(node.name, [self.compile(argument).type for argument in given])
        if isinstance(type, str):
            raise self.scope.error(node, type)
        return CompiledExpression("None", type)

    def subquery(self, node: syntax.Subquery | syntax.Exists) -> CompiledExpression:
        raise self.scope.error(node, "a subquery is not allowed here")

    # -- types -------------------------------------------------------------------------------------------

    def _check(self, node: syntax.Node, found: CompiledExpression, wanted: str) -> None:
        if found.type.name not in (wanted, ANY):
            raise self.scope.error(node, f"expected {wanted}, not {found.type}")

    def _check_numbers(self, node: syntax.Binary | syntax.Unary, *types: SqlType) -> None:
        for type in types:
            if not type.is_number and type.name != ANY:
                hint = "; use || to concatenate" if type.name == "STRING" and node.operator == "+" else ""
                raise self.scope.error(node, f"{node.operator} takes numbers, not {type}{hint}")

    def _check_comparable(self, node: syntax.Node, left: SqlType, right: SqlType) -> None:
        if ANY in (left.name, right.name) or left.name == right.name or (left.is_number and right.is_number):
            return
        names = {left.name, right.name}
        if names <= {"STRING", *MOMENTS, "TIME"} or names == {"STRING", "INTERVAL"}:
            return
        if names.intersection(MOMENTS) and names & {"BIGINT", "INTEGER"}:
            return  # The integers are epoch milliseconds, which a time of day lacks.
        raise self.scope.error(node, f"{left} and {right} cannot be compared; CAST one of them")


def value_of(
    text: str, expression: syntax.Expression, parameters: Parameters, target: SqlType = UNKNOWN
) -> SqlValue:
    """Evaluate an expression that refers to no columns. If `target` has a DECIMAL, literals are exact.

    Raises:
        SqlError: The expression is invalid.
    """
    if isinstance(expression, syntax.Parameter) and expression.number < len(parameters):
        value = parameters[expression.number]
        if value is None or type_of_value(value) != UNKNOWN:
            return value
    compiler = Compiler(Scope(text, [], parameters))
    compile = compiler.coercion.exactly if target.contains("DECIMAL") else compiler.compile
    (found,) = compiler.loop(["row"], compile(expression).source)([0])
    return found


def _can_be_nan(node: syntax.Expression, operand: CompiledExpression) -> bool:
    return operand.type.name == "DOUBLE" and not (
        isinstance(node, syntax.Literal) and node.value == node.value
    )


def _is_same_kind(left: SqlType, right: SqlType) -> bool:
    """Return whether Python's comparison operators have SQL semantics for these types."""
    if "DECIMAL" in (left.name, right.name) and (left.name == "DOUBLE" or right.name == "DOUBLE"):
        return False
    return (left.is_number and right.is_number) or (left.name == right.name != ANY)


_PARTS: Final[Mapping[type, Callable[[Compiler, Any], CompiledExpression]]] = {
    _Compiled: Compiler.compiled,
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
    syntax.Exists: Compiler.subquery,
}
