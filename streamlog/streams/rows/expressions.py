"""Expressions such as `col.price * col.ms`, and their compilation to a loop over a column of values.

    col.price * col.ms   -->   lambda rows: [r["price"] * r["ms"] for r in rows]

Every step that takes a function of the value also takes an expression. A function is called once per record.
An expression is compiled to a list comprehension, once for dicts and once for objects with attributes.
`ColumnFunction` gives both the same interface.

Expressions follow Python's rules: a missing field or a None operand raises what it would in a function.
Decimals are not rounded, unless the expression has a division or a power. As in SQL, an enum member equals its
value and a UUID equals its text, if one of the two is a constant. A string is compared with a constant date or
time as the date or time that it holds.
"""

import ast
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import copy
from decimal import localcontext
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from streamlog.errors import ConfigError
from streamlog.streams.rows.signatures import check_signature
from streamlog.values.numbers import EXACT
lazy from streamlog.streams.rows.async_calls import is_async, may_return_awaitable, resolving
lazy from streamlog.streams.rows.comparisons import with_plain_forms
lazy from streamlog.streams.rows.copies import copied, is_read_only
lazy from streamlog.streams.rows.typedefs import ComputeColumn, TextType, Value
lazy from streamlog.values.dataclass_unions import implied_tag

type Function = Callable[[Value], Value]

_BINARY: Final = {
    "add": "+", "sub": "-", "mul": "*", "truediv": "/", "floordiv": "//", "mod": "%", "pow": "**",
    "and": "&", "or": "|", "xor": "^",
    "eq": "==", "ne": "!=", "lt": "<", "le": "<=", "gt": ">", "ge": ">=",
}  # fmt: skip
_KEYED_STEPS: Final = ("map", "filter", "flat_map", "peek", "rekey")
_KEY_HINT: Final = "; with with_key=True it gets (key, value)"


class Expression:
    """An immutable computation on a record's value, built from `col`."""

    __slots__ = ("_template", "_fields", "_constants", "_text")

    def __init__(
        self, template: str, fields: tuple[str, ...], constants: tuple[object, ...], text: str
    ) -> None:
        self._template = template
        """Python source, in which `{r}` is the value, `{f0}` a field access and `{c0}` a constant."""
        self._fields = fields
        self._constants = constants
        self._text = text

    def __repr__(self) -> str:
        return self._text

    def __getattr__(self, name: str) -> Expression:
        if name.startswith("__"):
            raise AttributeError(name)
        return self[name]

    def __getitem__(self, name: str) -> Expression:
        """Select a field, as in `col.user.country` or `col["a name with spaces"]`."""
        text = f"{self._text}.{name}" if str(name).isidentifier() else f"{self._text}[{name!r}]"
        return Expression(
            f"{self._template}{{f{len(self._fields)}}}", (*self._fields, name), self._constants, text
        )

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        """Implement `get(name, default)`, which is not a method so that a field can still be called `get`."""
        if self._text.endswith(".get") and arguments:
            return self._optional(*arguments, **named)
        raise TypeError(
            f"{self._text} is a field, not a method. Expressions support operators, is_in(values), is_null() "
            "and get(name, default). For anything else, use a function: lambda value: ..."
        )

    def _optional(self, name: str, default: object = None) -> Expression:
        """Replace the field `get` at the end of this expression with one that may be missing or None."""
        owner = self._template.removesuffix(f"{{f{len(self._fields) - 1}}}")
        template = f"{{c{len(self._constants)}}}({owner}, "
        start = Expression(template, self._fields[:-1], (*self._constants, _field_reader(name)), "")
        call = start._joined(default, "{0}{1})", f"{self._text}({name!r}, {default!r})")
        return call._with(call._template[1:-1], call._text)  # like a field, it does not compute

    def __iter__(self) -> Iterator[Any]:
        raise TypeError(f"{self._text} is an expression, not a sequence")

    def __bool__(self) -> bool:
        raise TypeError(
            f"{self._text} has no truth value. Use & for `and`, | for `or` and ~ for `not`, with "
            "parentheses around each operand"
        )

    __hash__ = object.__hash__

    if TYPE_CHECKING:  # the operators are generated from `_BINARY` below

        def _operation(self, other: object) -> Expression: ...

        __add__ = __sub__ = __mul__ = __truediv__ = __floordiv__ = __mod__ = __pow__ = _operation
        __radd__ = __rsub__ = __rmul__ = __rtruediv__ = __rfloordiv__ = __rmod__ = __rpow__ = _operation
        __and__ = __or__ = __xor__ = __rand__ = __ror__ = __rxor__ = _operation
        __lt__ = __le__ = __gt__ = __ge__ = _operation
        __eq__ = __ne__ = _operation  # type: ignore[assignment]

    def is_in(self, values: Any) -> Expression:
        """Return an expression that is true if this one's result is among `values`."""
        chosen = frozenset(values)
        shown = ", ".join(sorted(map(repr, chosen)))  # sorted, so it is the same in every process
        return self._joined(chosen, "{0} in {1}", f"{self._text}.is_in([{shown}])")

    def is_null(self) -> Expression:
        """Return an expression that is true if this one's result is None."""
        return self._with(f"({self._template} is None)", f"{self._text}.is_null()")

    def __invert__(self) -> Expression:
        return self._with(f"(not {self._template})", f"~{self._text}")

    def __neg__(self) -> Expression:
        return self._with(f"(-{self._template})", f"-{self._text}")

    def _with(self, template: str, text: str) -> Expression:
        return Expression(template, self._fields, self._constants, text)

    def _joined(self, other: object, pattern: str, text: str, swap: bool = False) -> Expression:
        """Combine this expression with another expression or a constant."""
        if isinstance(other, Expression):
            template = _renumbered(other._template, len(self._fields), len(self._constants))
            fields = other._fields
            constants = other._constants
        else:
            template = f"{{c{len(self._constants)}}}"
            fields = ()
            constants = (other,)
        sides = (template, self._template) if swap else (self._template, template)
        return Expression(
            "(" + pattern.format(*sides) + ")", self._fields + fields, self._constants + constants, text
        )

    def _compiled(self, by_item: bool) -> ComputeColumn:
        """Compile the loop over a column, reading fields as items if `by_item` and else as attributes."""
        return self._comprehension(by_item, reads_tags=False)

    def _comprehension(self, by_item: bool, reads_tags: bool) -> ComputeColumn:
        names: dict[str, object] = {f"c{number}": value for number, value in enumerate(self._constants)}
        readers = {}
        for number, field in enumerate(self._fields):
            if by_item or not str(field).isidentifier():
                names[f"n{number}"] = field  # not inlined, because the name can be any string
                readers[f"f{number}"] = f"[n{number}]"
            else:
                readers[f"f{number}"] = f".{field}"
        constants = {f"c{number}": f"c{number}" for number in range(len(self._constants))}
        source = with_plain_forms(self._template.format(r="r", **readers, **constants), names)
        if reads_tags:
            names["attribute"] = _attribute
            source = f"({ast.unparse(_AttributeCalls().visit(ast.parse(source)))})"
        compiled: Callable[[list[Any]], list[Any]] = eval(f"lambda rows: [{source} for r in rows]", names)
        is_exact = re.search(r"[-+*]", self._template) and not re.search(r"/|\*\*", self._template)
        return partial(_exactly, compiled) if is_exact else compiled


def _attribute(owner: Value, name: str) -> Value:
    """Read an attribute, or the tag of a member of a union."""
    tag = implied_tag(owner, name)
    return getattr(owner, name) if tag is None else tag


class _AttributeCalls(ast.NodeTransformer):
    """Replaces `r.name` with `attribute(r, "name")`."""

    def visit_Attribute(self, node: ast.Attribute) -> ast.Call:
        return ast.Call(ast.Name("attribute"), [self.visit(node.value), ast.Constant(node.attr)], [])


def _field_reader(name: str) -> Callable[[Value, Value], Value]:
    def read(owner: Value, default: Value) -> Value:
        value = owner.get(name) if isinstance(owner, Mapping) else getattr(owner, name, None)
        if value is None:
            value = implied_tag(owner, name)
        return default if value is None else value

    return read


def paired(first: Selector, second: Selector, what: str) -> Selector:
    """Return a selector of the list of two selectors' results."""
    if isinstance(first, Expression) and isinstance(second, Expression):
        return first._joined(second, "[{0}, {1}]", f"{first}, {second}")
    left = ColumnFunction(first, what)
    right = ColumnFunction(second, what)

    def pair(value: Value) -> list[Value]:
        return left.of([value]) + right.of([value])

    pair.__name__ = f"{left}, {right}"
    return pair


def _exactly(compute: ComputeColumn, values: list[Value]) -> list[Value]:
    with localcontext(EXACT):
        return compute(values)


def _operator(symbol: str, swap: bool) -> Callable[[Expression, object], Expression]:
    def operate(self: Expression, other: object) -> Expression:
        shown = (other, self) if swap else (self, other)
        return self._joined(other, f"{{0}} {symbol} {{1}}", f"({shown[0]!r} {symbol} {shown[1]!r})", swap)

    return operate


for _name, _symbol in _BINARY.items():
    setattr(Expression, f"__{_name}__", _operator(_symbol, False))
    if _symbol not in ("==", "!=", "<", "<=", ">", ">="):  # Python reflects comparisons automatically
        setattr(Expression, f"__r{_name}__", _operator(_symbol, True))


def _renumbered(template: str, fields: int, constants: int) -> str:
    """Shift a template's placeholders past those of a template with this many fields and constants."""

    def shift(found: re.Match[str]) -> str:
        return f"{{{found[1]}{int(found[2]) + (fields if found[1] == 'f' else constants)}}}"

    return re.sub(r"\{([fc])(\d+)\}", shift, template)


col: Final = Expression("{r}", (), (), "col")
"""The record's value in an expression. `col.price` is one of its fields, and `col` is the whole value."""

type Selector = Function | Expression
"""A function of the value, or an expression."""


def fields_in(expression: Expression) -> tuple[tuple[str, ...], bool]:
    """Return the fields that an expression names, and whether it only selects them, as `col.user.country` does."""
    fields = expression._fields
    return fields, expression._template == "{r}" + "".join(f"{{f{number}}}" for number in range(len(fields)))


class ColumnFunction:
    """A function or expression that is applied to a whole column of values."""

    __slots__ = (
        "given",
        "name",
        "may_defer",
        "modifies",
        "sorted_by",
        "text_types",
        "computed_fields",
        "_copies",
        "_is_condition",
        "_function",
        "_unchecked",
        "_expression",
        "_loops",
    )

    def __init__(self, given: object, what: str) -> None:
        if isinstance(given, ColumnFunction):
            given = given.given
        if not isinstance(given, Expression) and not callable(given):
            hint = ""
            if isinstance(given, str) and given.isidentifier():
                hint = f"; did you mean `col.{given}`?"
            elif isinstance(given, (list, tuple)):
                hint = "; for several fields, use lambda value: [value.one, value.other]"
            raise ConfigError(
                f"{what} takes a function of the value, or an expression such as col.price, "
                f"not {given!r:.80}{hint}",
                option=what,
                value=repr(given)[:80],
                allowed="a function or an expression",
            )
        check_signature(given, what, ["value"], _KEY_HINT if what in _KEYED_STEPS else "")
        self.given: Any = given
        self.name = repr(given) if isinstance(given, Expression) else _name_of(given)
        self._expression = given if isinstance(given, Expression) else None
        self.modifies = self._expression is None and not is_read_only(given)
        """Whether it may change the values that it is applied to."""
        self.sorted_by: ColumnFunction | None = None
        """For a top-N, what the values are sorted by later, when their headers are gone."""
        self.text_types: dict[str | None, TextType] = {}
        """The fields that the input's description or SQL has as numbers or durations, and its JSON as strings."""
        self.computed_fields: set[str] = set()
        """Those that a step or query wrote. They are no CSV cells, although their records keep the file's headers."""
        self._copies = False
        self._is_condition = what in ("filter", "split")
        self.may_defer = False
        """Whether `fill` may append awaitables. One check per column is cheaper than one per call."""
        self._function: Function = self._one if self._expression is not None else given
        self._unchecked = self._function
        if self._expression is None and is_async(given):
            self._function = self._unchecked = resolving(given)
        elif self._expression is None and may_return_awaitable(given):
            self._function = resolving(given)
            self.may_defer = True
        self._loops: dict[bool, ComputeColumn] = {}

    def __repr__(self) -> str:
        return self.name

    def on_copies(self) -> ColumnFunction:
        """Return a variant that leaves its input unchanged, by calling the function with a copy of each value."""
        if not self.modifies:
            return self
        variant = copy(self)
        variant.modifies, variant._copies = False, True
        return variant

    def inputs(self, values: Iterable[Value]) -> Iterable[Value]:
        """Return the arguments with which the function is called for some values."""
        return map(copied, values) if self._copies else values

    @property
    def stable_name(self) -> str:
        """The name with the elements of sets sorted, because their order differs between processes."""
        name = self.name
        for constant in () if self._expression is None else self._expression._constants:
            if isinstance(constant, (set, frozenset)):
                name = name.replace(repr(constant), f"{{{', '.join(sorted(map(repr, constant)))}}}")
        return name

    @property
    def has_constants(self) -> bool:
        """Whether it is an expression with constants, which all of its results may refer to."""
        return self._expression is not None and bool(self._expression._constants)

    @property
    def needs_cell_types(self) -> bool:
        """Whether it is an expression that computes with its fields or tests them, and does not take them for text."""
        if self._expression is None or not (self._is_condition or self._expression._template.startswith("(")):
            return False
        return not self.has_string_constants

    @property
    def has_string_constants(self) -> bool:
        """Whether it is an expression with a string among its constants."""
        constants = () if self._expression is None else self._expression._constants
        items = chain.from_iterable(own if isinstance(own, frozenset) else [own] for own in constants)
        return any(isinstance(item, str) for item in items)

    @property
    def is_pure(self) -> bool:
        """Whether it is safe to evaluate twice. Expressions have no side effects."""
        return self._expression is not None

    @property
    def fields(self) -> frozenset[str] | None:
        """The fields that it reads, or None if it needs the whole value."""
        if self._expression is None:
            return None
        template = self._expression._template
        first = {int(number) for number in re.findall(r"\{r\}\{f(\d+)\}(?!\{f)", template)}
        if template.count("{r}") != len(first) or len(self._expression._fields) != len(first):
            return None
        return frozenset(self._expression._fields)

    @property
    def path(self) -> tuple[str, ...]:
        """The field that its results come from, after those that contain it. It is empty if there are several."""
        if self._expression is None:
            return ()
        fields, is_selection = fields_in(self._expression)
        return fields if is_selection or len(fields) == 1 else ()

    @property
    def is_whole(self) -> bool:
        """Whether it returns the value itself."""
        return self._expression is not None and self._expression._template == "{r}"

    def of(self, values: list[Value]) -> list[Value]:
        """Return the result for each value. Exceptions from the function or expression propagate."""
        if self._expression is None:
            return list(map(self._function, self.inputs(values)))
        if self.is_whole:
            return values
        return self._evaluate(values) if values else []

    def fill(self, results: list[Value], values: Iterator[Value]) -> None:
        """Append the result for each value.

        After an exception, `len(results)` is the index of the failed value, and `values` resumes after it.
        """
        results.extend(map(self._unchecked, self.inputs(values)))

    def _one(self, value: Value) -> Value:
        return self._evaluate([value])[0]

    def _evaluate(self, values: list[Value]) -> list[Value]:
        assert self._expression is not None
        by_item = isinstance(next((value for value in values if value is not None), None), dict)
        if by_item not in self._loops:
            self._loops[by_item] = self._expression._compiled(by_item)
        try:
            return self._loops[by_item](values)
        except AttributeError as error:
            if implied_tag(error.obj, error.name) is None:
                raise
        # Reading tags is slower, so it is done only where it is needed.
        self._loops[by_item] = self._expression._comprehension(by_item, reads_tags=True)
        return self._loops[by_item](values)


def of_key_and_value(given: object, what: str, decode_key: Callable[[bytes], Value]) -> Function:
    """Convert a function of a key and a value to a function of a pair, whose key is still serialized.

    Raises:
        ConfigError: `given` is not a function of two arguments.
    """
    if isinstance(given, Expression) or not callable(given):
        raise ConfigError(
            f"{what}(..., with_key=True) takes a function of the key and the value, not {given!r:.80}",
            option=what,
            value=repr(given)[:80],
            allowed="a function of two arguments",
        )
    check_signature(given, what, ["key", "value"])

    def call(pair: tuple[bytes | None, Any]) -> Any:
        key, value = pair
        return given(None if key is None else decode_key(key), value)

    async def call_async(pair: tuple[bytes | None, Any]) -> Any:
        result = call(pair)
        return [copied(item) async for item in result] if hasattr(result, "__aiter__") else await result

    function = call_async if is_async(given) else call
    function.__name__ = _name_of(given)
    vars(function)["given"] = given  # see `Node.functions`
    return function


def _name_of(function: object) -> str:
    name = getattr(function, "__name__", type(function).__name__)
    return "function" if name == "<lambda>" else str(name)
