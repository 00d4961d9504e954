"""A Pratt parser for SQL expressions, and the token handling that the statement parser shares.

Only keywords that begin or structure a clause are reserved, and any `"quoted identifier"` is a valid name.
Syntax errors report the position, the expected tokens and the closest matching keyword.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn

from streamlog.errors.wording import closest
from streamlog.sql.functions.types import NAMES, SYNONYMS
from streamlog.sql.lexer import Token, error_at, quoted, words_of
from streamlog.sql.parsing import phrases
from streamlog.sql.parsing.unsupported import unsupported_near
from streamlog.sql.syntax import (
    Between,
    Binary,
    Case,
    Cast,
    Expression,
    Field,
    In,
    IsDistinct,
    IsNull,
    Item,
    Lambda,
    Like,
    Literal,
    MakeArray,
    MakeMap,
    MakeStruct,
    Name,
    Order,
    Parameter,
    Query,
    Star,
    Subquery,
    Type,
    Unary,
)

DEPTH_MAX: Final = 100
"""The maximum nesting depth of expressions. It prevents Python's stack from overflowing."""

LINKS_MAX: Final = 200
"""The maximum number of chained operators. It also prevents a stack overflow."""

UNITS_MS: Final = {
    "MILLISECOND": 1,
    "SECOND": 1_000,
    "MINUTE": 60_000,
    "HOUR": 3_600_000,
    "DAY": 86_400_000,
    "WEEK": 604_800_000,
}
BINDING: Final = {
    "OR": 1, "AND": 2,
    "=": 4, "==": 4, "<>": 4, "!=": 4, "<": 4, "<=": 4, ">": 4, ">=": 4, "BETWEEN": 4, "IN": 4, "LIKE": 4, "ILIKE": 4,
    "IS": 4, "NOT": 4, "||": 5, "+": 6, "-": 6, "*": 7, "/": 7, "%": 7, "[": 9, "->": 9, "->>": 9,
    "::": 9, ".": 9,
}  # fmt: skip
CLAUSES: Final = ("WINDOW", "WHERE", "GROUP", "PARTITION", "HAVING", "ORDER", "EMIT", "LIMIT", "OFFSET")
JOINS: Final = ("JOIN", "INNER", "LEFT", "RIGHT", "FULL", "CROSS")
RESERVED: Final = frozenset(
    {
        *CLAUSES, *JOINS, "FROM", "ON", "WITHIN", "AS", "AND", "OR", "THEN", "WHEN", "ELSE", "END", "ESCAPE", "BETWEEN",
        "IN", "LIKE", "IS", "GRACE", "BY", "SELECT",
    }
    - {"OFFSET", "CROSS"}
)  # fmt: skip
_AFTER_NAMES: Final = {*CLAUSES, *BINDING, ",", ")", ";", "FROM", "AS", "ASC", "DESC", "THEN"} - {"-", "NOT"}
NO_ALIAS: Final = RESERVED | {"OFFSET", "FETCH", "CROSS", "USING", "ILIKE", "UNION", "EXCEPT", "INTERSECT"}
"""Keywords that are never parsed as an implicit alias, that is, one without AS."""


class ExpressionParser:
    def __init__(self, text: str) -> None:
        self._text = text
        self._words = words_of(text)
        self._place = 0
        self._depth = 0
        self._parameters = 0
        self._uses_named_windows = False
        self._named: dict[str, Query] = {}
        """The common table expressions defined by WITH, by name."""

    # -- tokens ------------------------------------------------------------------------------------------

    @property
    def _word(self) -> Token:
        return self._words[self._place]

    def _is(self, *wanted: str) -> bool:
        return self._word.upper in wanted and bool(self._word.upper)

    def _take(self, *wanted: str) -> str | None:
        """Consume and return the next token if it is one of `wanted`. Otherwise return None."""
        if not self._is(*wanted):
            return None
        self._place += 1
        return self._words[self._place - 1].upper

    def _need(self, *wanted: str) -> str:
        return self._take(*wanted) or self._fail(wanted)

    def _fail(self, wanted: Sequence[str], words: Sequence[str] = ()) -> NoReturn:
        """Raise `SqlError` because the current token is not one of `wanted`."""
        word = self._word
        if word.kind == "variable":
            raise error_at(self._text, word.at, word.width, f"the variable {word.text} is not defined")
        if error := unsupported_near(self._text, self._words, self._place):
            raise error
        what = "end of text" if word.kind == "end" else repr(word.text)
        expected = " or ".join([", ".join(wanted[:-1]), wanted[-1]] if len(wanted) > 1 else wanted)
        raise error_at(
            self._text,
            word.at,
            word.width,
            f"unexpected {what}; expected {expected}",
            self._quoting_hint(wanted) or _nearest(word, words or wanted),
        )

    def _quoting_hint(self, wanted: Sequence[str]) -> str:
        """Return the advice for a reserved word that seems to be meant as a name, or else an empty string."""
        word = self._word
        if word.kind != "word" or word.upper not in RESERVED or not wanted[0].startswith(("a ", "an ")):
            return ""
        after = self._words[self._place + 1]
        ends_name = (
            after.kind == "end"
            or after.upper in _AFTER_NAMES
            or SYNONYMS.get(after.upper, after.upper) in NAMES
        )
        return (
            f"; {word.upper} is a reserved word, so quote it as a name: {quoted(word.text)}"
            if ends_name
            else ""
        )

    def _name(self, what: str = "a name") -> str:
        word = self._word
        if word.kind == "quoted" or (word.kind == "word" and word.upper not in RESERVED):
            self._place += 1
            return word.text
        self._fail([what])

    def _topic_name(self, what: str) -> str:
        """Parse a name that may contain `-` and `.`, such as the topic name `shop.orders-2026`."""
        begin = self._word
        name = self._name(what)
        while begin.kind == "word" and self._word.upper in ("-", "."):
            before, sign, after = self._words[self._place - 1 : self._place + 2]
            is_one = before.at + before.width == sign.at and sign.at + 1 == after.at
            if not is_one or after.kind not in ("word", "number"):
                break
            name += sign.text + after.text
            self._place += 2
        return name

    def _list[T](self, item: Callable[[], T], end: str | None = None) -> tuple[T, ...]:
        """Parse a comma-separated list, and consume the closing token `end` if one is given."""
        found: list[T] = []
        if end is not None and self._take(end):
            return ()
        while True:
            found.append(item())
            if not self._take(","):
                break
            if end is not None and self._is(end):
                self._fail(["another item after the comma"])
        if end is not None and not self._take(end):
            self._fail([",", end])
        return tuple(found)

    def _count(self) -> int:
        word = self._word
        if word.kind != "number" or not word.text.isdecimal():
            self._fail(["an integer"])
        self._place += 1
        return int(word.text)

    def _string(self) -> str:
        word = self._word
        if word.kind != "text":
            self._fail(["a string in single quotes"])
        self._place += 1
        return word.text

    def _duration_ms(self) -> int:
        count = self._count()
        units = [*UNITS_MS, *(f"{unit}S" for unit in UNITS_MS)]
        return count * UNITS_MS[self._need(*units).removesuffix("S")]

    # -- expressions -------------------------------------------------------------------------------------

    def _enter(self) -> None:
        """Enter a nesting level and check the limit. The caller must decrement `_depth` afterwards."""
        self._depth += 1
        if self._depth > DEPTH_MAX:
            message = f"expressions are nested too deeply; the limit is {DEPTH_MAX} levels"
            raise error_at(self._text, self._word.at, self._word.width, message)

    def _expression(self, power: int = 0) -> Expression:
        self._enter()
        left, links = self._begin(), 0
        while True:
            word = self._word
            if BINDING.get(word.upper, 0) <= power or word.kind not in ("word", "sign"):
                self._depth -= 1
                return left
            links += 1
            if links > LINKS_MAX:
                message = (
                    f"too many chained operators; the limit is {LINKS_MAX}. Use IN for a long list of values"
                )
                raise error_at(self._text, word.at, word.width, message)
            left = self._infix(left, word)

    def _infix(self, left: Expression, word: Token) -> Expression:
        """Parse the infix or postfix operator `word` that follows `left`, with its remaining operands."""
        self._place += 1
        at, width, sign = word.at, word.width, word.upper
        is_not = sign == "NOT"
        if is_not:
            sign = self._need("BETWEEN", "IN", "LIKE", "ILIKE")
        if sign == "[":
            index = self._expression()
            self._need("]")
            return Item(left, index, at=at, width=width)
        if sign in ("->", "->>", "."):
            return self._field(left, sign, at, width)
        if sign == "BETWEEN":
            low = self._expression(4)
            self._need("AND")
            return Between(left, low, self._expression(4), is_not, at=at, width=width)
        if sign == "::":
            return Cast(left, self._type(), at=at, width=width)
        if sign == "IN":
            self._need("(")
            if self._is("SELECT", "WITH"):
                return In(left, (self._subquery(word),), is_not, at=at, width=width)
            return In(left, self._list(self._expression, ")"), is_not, at=at, width=width)
        if sign in ("LIKE", "ILIKE"):
            pattern = self._expression(4)
            escape = self._expression(8) if self._take("ESCAPE") else None
            return Like(left, pattern, escape, is_not, sign == "ILIKE", at=at, width=width)
        if sign == "IS":
            is_not = self._take("NOT") is not None
            if self._need("NULL", "DISTINCT") == "NULL":
                return IsNull(left, is_not, at=at, width=width)
            self._need("FROM")
            return IsDistinct(left, self._expression(4), is_not, at=at, width=width)
        return Binary(
            {"!=": "<>", "==": "="}.get(sign, sign), left, self._expression(BINDING[sign]), at=at, width=width
        )

    def _field(self, left: Expression, sign: str, at: int, width: int) -> Expression:
        """Parse `address->city`, or PostgreSQL's `address->'city'`. `->>` casts the field to a string."""
        word = self._word
        if word.kind == "text":
            self._place += 1
        name = word.text if word.kind == "text" else "*" if self._take("*") else self._name("a field")
        found = Field(left, name, at=at, width=width)
        return found if sign != "->>" else Cast(found, Type("STRING"), at=at, width=width)

    def _begin(self) -> Expression:
        """Parse a primary or prefix expression, dispatching on its first token."""
        word = self._word
        at, width = word.at, word.width
        if word.kind in ("number", "text"):
            self._place += 1
            return Literal(word.text, at=at, width=width) if word.kind == "text" else _number(word)
        if word.kind == "sign":
            return self._begin_with_sign(word)
        if word.kind in ("end", "variable") or (
            word.kind == "word" and word.upper in RESERVED and not self._is_call()
        ):
            self._fail(["an expression"])
        if word.kind == "word":
            special = self._SPECIAL.get(word.upper)
            if special is not None and (found := special(self, at, width)) is not None:
                return found
        self._place += 1
        if self._take("=>"):
            return Lambda((word.text,), self._expression(), at=at, width=width)
        if self._take("("):
            name = word.text.upper()
            if self._is("DISTINCT"):
                name = phrases.distinct(self, name)
            return phrases.call_suffixes(self, phrases.call_of(self, name, at, width))
        if word.text.upper() == "KSQL" and self._is(".") and self._is_call(1):
            self._place += 3
            name = f"KSQL.{self._words[self._place - 2].upper}"
            return phrases.call_of(self, name, at, width)
        if self._take("."):
            if self._take("*"):
                return Star(word.text, at=at, width=width)
            return Name(self._name("a column"), word.text, at=at, width=width)
        return Name(word.text, at=at, width=width)

    def _is_name(self, ahead: int = 0) -> bool:
        """Return whether the current token, or a later one, is a name and cannot start a clause."""
        word = self._words[min(self._place + ahead, len(self._words) - 1)]
        return word.kind == "quoted" or (word.kind == "word" and word.upper not in NO_ALIAS)

    def _is_call(self, ahead: int = 0) -> bool:
        """Return whether `(` follows the current token, or a later one. Keywords such as LEFT are also functions."""
        return self._words[min(self._place + ahead + 1, len(self._words) - 1)].upper == "("

    def _begin_with_sign(self, word: Token) -> Expression:
        at, width = word.at, word.width
        if self._take("-", "+"):
            operand = self._expression(8)
            if isinstance(operand, Literal) and isinstance(operand.value, (int, float)):
                value, digits = operand.value, operand.digits
                if word.upper == "-":
                    value, digits = -value, digits and f"-{digits}".removeprefix("--")
                return Literal(value, digits, at=at, width=width)
            return operand if word.upper == "+" else Unary("-", operand, at=at, width=width)
        if self._is("?"):
            return self._parameter()
        if self._take("*"):
            return Star(at=at, width=width)
        if self._take("("):
            if self._is("SELECT", "WITH"):
                return self._subquery(word)
            inner = self._list(self._expression, ")")
            if self._take("=>"):
                names = [
                    parameter.name if isinstance(parameter, Name) else self._fail(["names before =>"])
                    for parameter in inner
                ]
                return Lambda(tuple(names), self._expression(), at=at, width=width)
            if len(inner) > 1 and self._is("IN", "NOT", "="):
                message = (
                    "a row of values is not supported; compare each column, in EXISTS (SELECT ...) for IN"
                )
                raise error_at(self._text, at, width, message)
            if len(inner) != 1:
                self._fail(["a single expression in parentheses"])
            return inner[0]
        self._fail(["an expression"])

    def _parameter(self) -> Parameter:
        word = self._word
        self._need("?")
        self._parameters += 1
        return Parameter(self._parameters - 1, at=word.at, width=word.width)

    def _subquery(self, word: Token) -> Subquery:
        """Parse a subquery whose opening parenthesis has already been consumed."""
        self._enter()
        query = self._query()
        self._depth -= 1
        self._need(")")
        return Subquery(query, at=word.at, width=word.width)

    def _not(self, at: int, width: int) -> Expression:
        self._place += 1
        return Unary("NOT", self._expression(3), at=at, width=width)

    def _constant(self, at: int, width: int) -> Expression:
        value = {"TRUE": True, "FALSE": False, "NULL": None}[self._word.upper]
        self._place += 1
        return Literal(value, at=at, width=width)

    def _case(self, at: int, width: int) -> Expression:
        self._place += 1
        subject = None if self._is("WHEN") else self._expression()
        branches = []
        while self._take("WHEN"):
            condition = self._expression()
            self._need("THEN")
            branches.append((condition, self._expression()))
        if not branches:
            self._fail(["WHEN"])
        otherwise = self._expression() if self._take("ELSE") else None
        self._need("END") if otherwise is not None else self._need("WHEN", "ELSE", "END")
        return Case(subject, tuple(branches), otherwise, at=at, width=width)

    def _cast(self, at: int, width: int) -> Expression | None:
        if not self._is_call():
            return None
        self._place += 2
        operand = self._expression()
        self._need("AS")
        to = self._type()
        self._need(")")
        return Cast(operand, to, at=at, width=width)

    def _array(self, at: int, width: int) -> Expression | None:
        if self._words[self._place + 1].upper != "[":
            return None
        self._place += 2
        return MakeArray(self._list(self._expression, "]"), at=at, width=width)

    def _pairs(self, at: int, width: int) -> Expression | None:
        """Parse `MAP(k := v)` or `STRUCT(f := v)`."""
        if not self._is_call():
            return None
        is_map = self._word.upper == "MAP"
        self._place += 2

        def pair() -> tuple[Any, Expression]:
            name = self._expression() if is_map else self._name("a field")
            self._need(":=")
            return name, self._expression()

        pairs = self._list(pair, ")")
        return MakeMap(pairs, at=at, width=width) if is_map else MakeStruct(pairs, at=at, width=width)

    _SPECIAL: Final[dict[str, Callable[[ExpressionParser, int, int], Expression | None]]] = {
        "NOT": _not, "TRUE": _constant, "FALSE": _constant, "NULL": _constant, "CASE": _case, "CAST": _cast,
        "TRY_CAST": _cast, "ARRAY": _array, "MAP": _pairs, "STRUCT": _pairs, "INTERVAL": phrases.interval,
        "DATE": phrases.time_literal, "TIMESTAMP": phrases.time_literal, "TIME": phrases.time_literal,
        "EXISTS": phrases.exists, "CURRENT_DATE": phrases.now, "CURRENT_TIMESTAMP": phrases.now,
        "FLOOR": phrases.floor,
    }  # fmt: skip

    def _type(self) -> Type:
        word = self._word
        name = self._name("a type").upper()
        arguments: tuple[Type, ...] = ()
        fields: tuple[tuple[str, Type], ...] = ()
        numbers: tuple[int, ...] = ()
        self._enter()
        if name == "STRUCT" and self._take("<>"):
            pass
        elif name == "VARCHAR" and self._is("(") and self._words[self._place + 1].upper == "STRING":
            self._place += 2
            self._need(")")
        elif self._take("<"):
            if name == "STRUCT":
                fields = self._list(lambda: (self._name("a field"), self._type()))
            else:
                arguments = self._list(self._type)
            self._need(",", ">") if not self._is(">") else self._take(">")
        elif self._take("("):
            numbers = self._list(self._count, ")")
        self._depth -= 1
        return Type(name, arguments, numbers, fields, at=word.at, width=word.width)

    def _order(self) -> Order:
        word = self._word
        expression = self._expression()
        is_descending = self._take("ASC", "DESC") == "DESC"
        nulls_first = self._take("NULLS") is not None and self._need("FIRST", "LAST") == "FIRST"
        return Order(expression, is_descending, nulls_first, at=word.at, width=word.width)

    def _query(self) -> Query:
        """Parse a query that starts with SELECT or WITH."""
        raise NotImplementedError


def _number(word: Token) -> Literal:
    if word.text.isdecimal():
        return Literal(int(word.text), at=word.at, width=word.width)
    digits = "" if "e" in word.text.lower() else word.text
    return Literal(float(word.text), digits, at=word.at, width=word.width)


def _nearest(word: Token, words: Sequence[str]) -> str:
    near = closest(word.upper, words) if word.kind == "word" else None
    return f"; did you mean {near}?" if near and near != word.upper else ""
