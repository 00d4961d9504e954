"""The registry of SQL scalar functions, which follow the names and semantics of ksqlDB.

A function returns None if any argument is None, unless it is registered with `sees_null`. Invalid input, such
as a malformed date or an index out of range, also results in None. Use `register` to add a function.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final
from urllib.parse import parse_qs, quote_plus, unquote_plus, urlsplit

import msgspec

from streamlog.errors.wording import closest
from streamlog.sql.functions.operators import OPERATORS
from streamlog.sql.functions.time_functions import TIMES
from streamlog.sql.functions.types import (
    BIGINT,
    BOOLEAN,
    BYTES,
    DOUBLE,
    INTEGER,
    STRING,
    UNKNOWN,
    SqlType,
    cast,
    common,
    text_of,
)

Values = Callable[..., Any]
TypeRule = Callable[[Sequence[SqlType]], SqlType]
_STRINGS: Final = SqlType("ARRAY", STRING)


class Function(msgspec.Struct, frozen=True):
    """A registered scalar function."""

    name: str
    call: Values
    """The implementation, wrapped to apply SQL's NULL semantics."""
    returns: SqlType | TypeRule
    least: int
    most: int | None
    about: str

    def type(self, arguments: Sequence[SqlType]) -> SqlType:
        return self.returns if isinstance(self.returns, SqlType) else self.returns(arguments)


class Found(msgspec.Struct, frozen=True):
    """A function resolved for specific argument types."""

    call: Values
    type: SqlType
    is_always: bool
    """Whether the result type is independent of the argument types."""


FUNCTIONS: Final[dict[str, Function]] = {}
SYNONYMS: Final = {
    "UPPER": "UCASE", "LOWER": "LCASE", "LENGTH": "LEN", "CHAR_LENGTH": "LEN", "SUBSTR": "SUBSTRING", "CHAR": "CHR",
    "STRPOS": "INSTR", "REGEXP_LIKE": "REGEXP_MATCHES", "STRING_SPLIT": "SPLIT",
    "JSON_EXTRACT": "EXTRACTJSONFIELD", "JSON_EXTRACT_STRING": "EXTRACTJSONFIELD",
    "CEILING": "CEIL", "POW": "POWER", "TRUNCATE": "TRUNC", "MOD": "REMAINDER", "NVL": "IFNULL", "IIF": "IF",
    "DATE_PART": "EXTRACT", "DATEDIFF": "DATE_DIFF", "TIMESTAMPDIFF": "DATE_DIFF", "DATETRUNC": "DATE_TRUNC",
    "DAYOFMONTH": "DAY", "WEEKOFYEAR": "WEEK", "CURRENT_TIMESTAMP": "NOW",
}  # fmt: skip
"""Function names from other SQL dialects, mapped to their registered names."""
PATTERN_FIRST: Final = ("REGEXP_EXTRACT", "REGEXP_EXTRACT_ALL")
"""Functions that take the pattern first in ksqlDB but the string first in other databases.

Both orders are accepted. The constant argument is taken to be the pattern.
"""


_CANNOT_BE: Final = (
    *(ValueError, TypeError, LookupError, ArithmeticError, AttributeError, msgspec.MsgspecError, re.error),
)


def register(
    name: str,
    function: Values,
    returns: SqlType | TypeRule = UNKNOWN,
    about: str = "",
    *,
    sees_null: bool = False,
    takes: tuple[int, int | None] | None = None,
    hides_errors: bool = True,
) -> None:
    """Register a scalar function.

    Args:
        name: The case-insensitive SQL name.
        function: The implementation.
        returns: The result type, or a function that derives it from the argument types.
        about: A description of the function.
        sees_null: Call the function even if an argument is NULL.
        takes: The minimum and maximum number of arguments. By default they are read from the signature, which
            some Python built-ins lack.
        hides_errors: Return NULL instead of raising an exception for invalid input.
    """
    least, most = takes or _arguments_of(function)

    def call(*values: Any) -> Any:
        if not sees_null and None in values:
            return None
        try:
            return function(*values)
        except _CANNOT_BE:
            if not hides_errors:
                raise
            return None

    FUNCTIONS[name.upper()] = Function(name.upper(), call, returns, least, most, about)


def _arguments_of(function: Values) -> tuple[int, int | None]:
    from inspect import signature

    parameters = list(signature(function).parameters.values())
    plain = [one for one in parameters if one.kind in (one.POSITIONAL_ONLY, one.POSITIONAL_OR_KEYWORD)]
    takes_any = any(one.kind is one.VAR_POSITIONAL for one in parameters)
    return sum(one.default is one.empty for one in plain), None if takes_any else len(plain)


Table = Mapping[str, tuple[Values, "SqlType | TypeRule"]]


def _register_all(table: Table, takes: tuple[int, int | None] | None = None, sees_null: bool = False) -> None:
    for name, (function, returns) in table.items():
        register(name, function, returns, takes=takes, sees_null=sees_null)


def is_function(name: str) -> bool:
    return name.upper() in FUNCTIONS or name.upper() in SYNONYMS


def unknown_function(name: str, others: Iterable[str] = ()) -> str:
    """Return the error message for an unknown function. `others` are additional names to suggest."""
    near = closest(name.upper(), [*FUNCTIONS, *SYNONYMS, *others])
    return f"there is no function {name}" + (
        f"; did you mean {near}?" if near else "; SHOW FUNCTIONS lists them"
    )


def find_function(name: str, arguments: Sequence[SqlType]) -> Found | str:
    """Resolve a function for the given argument types, or return an error message if the call is invalid."""
    function = FUNCTIONS.get(name.upper()) or FUNCTIONS.get(SYNONYMS.get(name.upper(), ""))
    if function is None:
        return unknown_function(name)
    count, most = len(arguments), function.most
    if count < function.least or (most is not None and count > most):
        wanted = (
            f"{function.least}"
            if most == function.least
            else f"{function.least} to {most or 'any number of'}"
        )
        return f"{name} takes {wanted} arguments, not {count}"
    return Found(function.call, function.type(arguments), isinstance(function.returns, SqlType))


def _first(types: Sequence[SqlType]) -> SqlType:
    return types[0]


def _element(types: Sequence[SqlType]) -> SqlType:
    return types[0].element or UNKNOWN


def _common_behind(first: int) -> TypeRule:
    """Return a rule that finds the common type of the arguments from index `first` onwards."""
    return lambda types: common(types[first:])


# -- numbers ---------------------------------------------------------------------------------------------


def _round(value: Any, places: int = 0) -> Any:
    """Round half towards positive infinity, as ksqlDB does. For example, -1.5 rounds to -1."""
    scaled = Decimal(str(value)).scaleb(places)
    found = (scaled + Decimal("0.5")).to_integral_value("ROUND_FLOOR").scaleb(-places)
    return int(found) if not places else type(value)(found) if isinstance(value, Decimal) else float(found)


def _whole(how: Callable[[Any], int]) -> Values:
    """Wrap a rounding function so that its result has the same type as its argument."""
    return lambda value: type(value)(how(value))


def _trunc(value: Any, places: int = 0) -> Any:
    found = int(Decimal(str(value)).scaleb(places))
    return found if not places else type(value)(Decimal(found).scaleb(-places))


def _log(base_or_value: Any, value: Any = None) -> float:
    return math.log(base_or_value) if value is None else math.log(value) / math.log(base_or_value)


def _cube_root(value: float) -> float:
    """Return the cube root. It is exact for perfect cubes, so 64 gives 4 rather than 3.999..."""
    root = abs(value) ** (1 / 3)
    return math.copysign(round(root) if round(root) ** 3 == abs(value) else root, value)


def _distance(lat1: float, lon1: float, lat2: float, lon2: float, unit: str = "KM") -> float:
    a, b = math.radians(lat1), math.radians(lat2)
    half = math.sin((b - a) / 2) ** 2
    half += math.cos(a) * math.cos(b) * math.sin(math.radians(lon2 - lon1) / 2) ** 2
    radius = 3959 if unit.upper().startswith("MI") else 6371
    return 2 * radius * math.asin(math.sqrt(half))


_OF_ONE_NUMBER: Final[Table] = {
    "ABS": (abs, _first), "CEIL": (_whole(math.ceil), _first), "FLOOR": (_whole(math.floor), _first),
    "SIGN": (lambda x: (x > 0) - (x < 0), INTEGER), "EXP": (math.exp, DOUBLE), "LN": (math.log, DOUBLE),
    "SQRT": (math.sqrt, DOUBLE), "CBRT": (_cube_root, DOUBLE),
    "SIN": (math.sin, DOUBLE), "COS": (math.cos, DOUBLE), "TAN": (math.tan, DOUBLE), "ASIN": (math.asin, DOUBLE),
    "ACOS": (math.acos, DOUBLE), "ATAN": (math.atan, DOUBLE), "SINH": (math.sinh, DOUBLE),
    "COSH": (math.cosh, DOUBLE), "TANH": (math.tanh, DOUBLE), "COT": (lambda x: 1 / math.tan(x), DOUBLE),
    "DEGREES": (math.degrees, DOUBLE), "RADIANS": (math.radians, DOUBLE),
    "LOG10": (math.log10, DOUBLE), "LOG2": (math.log2, DOUBLE),
}  # fmt: skip
_NUMBERS: Final[Table] = {
    "ROUND": (_round, lambda types: BIGINT if len(types) == 1 else types[0]), "TRUNC": (_trunc, _first),
    "LOG": (_log, DOUBLE), "POWER": (lambda x, y: float(x) ** y, DOUBLE),
    "ATAN2": (lambda y, x: math.atan2(y, x), DOUBLE), "PI": (lambda: math.pi, DOUBLE),
    "GEO_DISTANCE": (_distance, DOUBLE), "REMAINDER": (lambda x, y: OPERATORS["%"](x, y), _first),
}  # fmt: skip
_SEES_NULL: Final[Table] = {
    "GREATEST": (lambda *values: max((one for one in values if one is not None), default=None), common),
    "LEAST": (lambda *values: min((one for one in values if one is not None), default=None), common),
}
_register_all(_OF_ONE_NUMBER, takes=(1, 1))
_register_all(_NUMBERS)
_register_all(_SEES_NULL, sees_null=True)

# -- strings ---------------------------------------------------------------------------------------------


def _substring(text: str, start: int, length: int | None = None) -> str:
    """Return a substring. `start` is 1-based, and negative values count from the end."""
    first = start - 1 if start > 0 else max(0, len(text) + start) if start < 0 else 0
    return text[first:] if length is None else text[first : first + max(0, length)]


def _instr(text: str, part: str, start: int = 1, nth: int = 1) -> int:
    at = start - 2 if start > 0 else -1
    if start < 0:
        places = [found for found in range(len(text) + start, -1, -1) if text.startswith(part, found)]
        return places[nth - 1] + 1 if len(places) >= nth else 0
    for _ in range(nth):
        at = text.find(part, at + 1)
        if at < 0:
            return 0
    return at + 1


def _pad(text: str, length: int, padding: str, left: bool) -> str:
    missing = max(0, length - len(text))
    filling = (padding * (missing // len(padding) + 1))[:missing] if padding else ""
    return (filling + text if left else text + filling)[:length]


def _character(code: int | str) -> str:
    """Return the character for a code point, or for an escape sequence such as \\u004b."""
    return chr(code) if isinstance(code, int) else code.encode("ascii").decode("unicode_escape")


def _masked(
    text: str | None,
    upper: str | None = "X",
    lower: str | None = "x",
    digit: str | None = "n",
    other: str | None = "-",
) -> str | None:
    """Mask each character according to its class. A mask of None leaves that class unchanged."""

    def one(letter: str) -> str:
        mask = (
            upper if letter.isupper() else lower if letter.islower() else digit if letter.isdigit() else other
        )
        return letter if mask is None else mask

    return None if text is None else "".join(map(one, text))


def _mask_part(first: bool, keeps: bool) -> Callable[..., str | None]:
    def mask(text: str | None, count: int | None, *masks: str | None) -> str | None:
        if text is None or count is None:
            return None
        cut = min(count, len(text)) if first else max(0, len(text) - count)
        head, tail = text[:cut], text[cut:]
        if first != keeps:
            return f"{_masked(head, *masks)}{tail}"
        return f"{head}{_masked(tail, *masks)}"

    return mask


def _split(text: str, by: str) -> list[str]:
    return text.split(by) if by else list(text)


def _split_part(text: str, by: str, number: int) -> str:
    """Split a string and return one part. `number` is 1-based, and negative values count from the end."""
    parts = _split(text, by)
    return parts[number - 1 if number > 0 else number] if 0 < abs(number) <= len(parts) else ""


def _replace(text: str, pattern: str, by: str, flags: str = "") -> str:
    """Replace all matches of a pattern. The flag `i` ignores case, and `g` (global) is always implied."""
    return re.sub(pattern, by, text, flags=re.IGNORECASE if "i" in flags else 0)


def _extract(pattern: str, text: str, group: int = 0) -> str | None:
    found = re.search(pattern, text)
    return None if found is None else found[group]


def _encode(text: str, source: str, target: str) -> str:
    data = _to_bytes(text, source)
    return _from_bytes(data, target)


def _to_bytes(text: str, encoding: str) -> bytes:
    import base64

    return {
        "hex": lambda: bytes.fromhex(text.removeprefix("0x").removeprefix("X'").removesuffix("'")),
        "base64": lambda: base64.b64decode(text, validate=True),
    }.get(encoding.lower(), lambda: text.encode(encoding))()


def _from_bytes(data: bytes, encoding: str) -> str:
    import base64

    return {"hex": data.hex, "base64": lambda: base64.b64encode(data).decode()}.get(
        encoding.lower(), lambda: data.decode(encoding)
    )()


_OF_ONE_TEXT: Final[Table] = {
    "LEN": (len, INTEGER), "UCASE": (str.upper, STRING), "LCASE": (str.lower, STRING), "TRIM": (str.strip, STRING),
    "CHR": (_character, STRING),
}  # fmt: skip
_register_all(_OF_ONE_TEXT, takes=(1, 1))
_TEXTS: Final[Table] = {
    "INITCAP": (lambda text: re.sub(r"\S+", lambda word: word[0].capitalize(), text), STRING),
    "SUBSTRING": (_substring, STRING), "INSTR": (_instr, INTEGER), "REPLACE": (lambda t, a, b: t.replace(a, b), STRING),
    "LPAD": (lambda t, n, p: _pad(t, n, p, True), STRING), "RPAD": (lambda t, n, p: _pad(t, n, p, False), STRING),
    "LEFT": (lambda t, n: t[: max(0, n)], STRING), "RIGHT": (lambda t, n: t[-n:] if n > 0 else "", STRING),
    "REVERSE": (lambda t: t[::-1], STRING), "SPLIT": (_split, _STRINGS),
    "REGEXP_EXTRACT": (_extract, STRING), "REGEXP_REPLACE": (_replace, STRING),
    "POSITION": (lambda part, text: text.find(part) + 1, INTEGER),
    "REGEXP_EXTRACT_ALL": (lambda p, t, g=0: [found[g] for found in re.finditer(p, t)], _STRINGS),
    "REGEXP_SPLIT_TO_ARRAY": (lambda t, p: re.split(p, t), _STRINGS),
    "ENCODE": (_encode, STRING), "TO_BYTES": (_to_bytes, BYTES), "FROM_BYTES": (_from_bytes, STRING),
    "SPLIT_PART": (_split_part, STRING), "CONTAINS": (lambda text, part: part in text, BOOLEAN),
    "STARTS_WITH": (lambda text, part: text.startswith(part), BOOLEAN),
    "ENDS_WITH": (lambda text, part: text.endswith(part), BOOLEAN),
    "LTRIM": (lambda text, letters=None: text.lstrip(letters), STRING),
    "RTRIM": (lambda text, letters=None: text.rstrip(letters), STRING), "REPEAT": (lambda t, n: t * n, STRING),
    "REGEXP_MATCHES": (lambda text, pattern: re.search(pattern, text) is not None, BOOLEAN),
    "SPLIT_TO_MAP": (lambda t, e, k: dict(part.split(k, 1) for part in t.split(e) if k in part), SqlType("MAP", STRING)),
}  # fmt: skip
_register_all(_TEXTS)


def _concat(*parts: Any) -> str:
    return "".join(text_of(part) for part in parts if part is not None)


def _concat_ws(by: str | None, *parts: Any) -> str | None:
    return None if by is None else by.join(text_of(part) for part in parts if part is not None)


register("MASK", _masked, STRING, sees_null=True)
for _side, _is_first in (("LEFT", True), ("RIGHT", False)):
    register(f"MASK_{_side}", _mask_part(_is_first, False), STRING, sees_null=True)
    register(f"MASK_KEEP_{_side}", _mask_part(_is_first, True), STRING, sees_null=True)
register("CONCAT", _concat, STRING, sees_null=True)
register("CONCAT_WS", _concat_ws, STRING, sees_null=True)

# -- arrays and maps -------------------------------------------------------------------------------------


def _distinct(values: list[Any]) -> list[Any]:
    found: list[Any] = []
    for value in values:
        if value not in found:
            found.append(value)
    return found


def _sorted(values: list[Any], direction: str = "ASC") -> list[Any]:
    there = sorted(
        [value for value in values if value is not None], reverse=direction.upper().startswith("DESC")
    )
    return there + [None] * (len(values) - len(there))


def _entries(holder: dict[str, Any], is_sorted: bool = False) -> list[dict[str, Any]]:
    return [{"K": key, "V": holder[key]} for key in (sorted(holder) if is_sorted else holder)]


def _series(start: int, end: int, step: int | None = None) -> list[int]:
    step = step or (1 if end >= start else -1)
    return list(range(start, end + (1 if step > 0 else -1), step))


def _transform(holder: Any, *functions: Values) -> Any:
    if isinstance(holder, dict):
        return {functions[0](key, value): functions[1](key, value) for key, value in holder.items()}
    return [functions[0](value) for value in holder]


def _filter(holder: Any, function: Values) -> Any:
    if isinstance(holder, dict):
        return {key: value for key, value in holder.items() if function(key, value) is True}
    return [value for value in holder if function(value) is True]


def _reduce(holder: Any, state: Any, function: Values) -> Any:
    items = [*holder.items()] if isinstance(holder, dict) else [(value,) for value in holder]
    for item in items:
        state = function(state, *item)
    return state


def _elt(number: int, *values: Any) -> Any:
    return values[number - 1] if 0 < number <= len(values) else None


def _field(wanted: Any, *values: Any) -> int:
    return 0 if wanted is None or wanted not in values else values.index(wanted) + 1


_COLLECTIONS: Final[Table] = {
    "ARRAY_LENGTH": (lambda a: len(a), INTEGER), "ARRAY_CONTAINS": (lambda a, x: x in a, BOOLEAN),
    "ARRAY_CONCAT": (lambda a, b: a + b, common), "ARRAY_DISTINCT": (_distinct, _first),
    "ARRAY_EXCEPT": (lambda a, b: _distinct([x for x in a if x not in b]), _first),
    "ARRAY_INTERSECT": (lambda a, b: _distinct([x for x in a if x in b]), _first),
    "ARRAY_UNION": (lambda a, b: _distinct(a + b), common),
    "ARRAY_REMOVE": (lambda a, x: [y for y in a if y != x], _first),
    "ARRAY_JOIN": (lambda a, by=",": by.join("null" if x is None else text_of(x) for x in a), STRING),
    "ARRAY_MAX": (lambda a: max((x for x in a if x is not None), default=None), _element),
    "ARRAY_MIN": (lambda a: min((x for x in a if x is not None), default=None), _element),
    "ARRAY_SORT": (_sorted, _first), "SLICE": (lambda a, low, high: a[max(0, low - 1) : high], _first),
    "ENTRIES": (_entries, SqlType("ARRAY")), "GENERATE_SERIES": (_series, SqlType("ARRAY", INTEGER)),
    "AS_MAP": (lambda keys, values: dict(zip(keys, values, strict=False)), SqlType("MAP")),
    "MAP_KEYS": (lambda m: list(m), _STRINGS),
    "MAP_VALUES": (lambda m: list(m.values()), lambda t: SqlType("ARRAY", t[0].element)),
    "MAP_UNION": (lambda a, b: {**a, **b}, _first), "TRANSFORM": (_transform, UNKNOWN), "FILTER": (_filter, _first),
    "REDUCE": (_reduce, lambda t: t[1]),
}  # fmt: skip
_register_all(_COLLECTIONS)

register("ELT", _elt, _common_behind(1), sees_null=True)
register("FIELD", _field, INTEGER, sees_null=True)
register("AS_VALUE", lambda value: value, _first, sees_null=True)
register(
    "COALESCE",
    lambda *values: next((value for value in values if value is not None), None),
    common,
    sees_null=True,
)
register("IFNULL", lambda value, other: other if value is None else value, common, sees_null=True)
register(
    "IF", lambda test, one, other=None: one if test is True else other, _common_behind(1), sees_null=True
)
register(
    "NULLIF",
    lambda value, other: None if other is not None and OPERATORS["="](value, other) else value,
    _first,
    sees_null=True,
)

# -- JSON and URLs ---------------------------------------------------------------------------------------


def _json_field(value: Any, path: str) -> str | None:
    """Return the value at a JSON path such as `$.cart[0].price`, as a string."""
    found = msgspec.json.decode(value) if isinstance(value, str) else value
    for name, index in re.findall(r"\.([^.\[\]]+)|\[(\d+)\]", path):
        found = found[int(index)] if index else found[name]
    return None if found is None else cast(found, STRING)


def _is_json(text: str | None) -> bool:
    try:
        msgspec.json.decode(text or "")
        return True
    except msgspec.DecodeError:
        return False


def _json_concat(*texts: str) -> str:
    values = [msgspec.json.decode(text) for text in texts]
    if all(isinstance(value, dict) for value in values):
        merged: Any = {key: one for value in values for key, one in value.items()}
    else:
        merged = [one for value in values for one in (value if isinstance(value, list) else [value])]
    return _json_text(merged)


def _json_text(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def _url(part: str) -> Callable[[str], Any]:
    return lambda url: getattr(urlsplit(url), part) or None


_JSON_AND_URLS: Final[Table] = {
    "EXTRACTJSONFIELD": (_json_field, STRING), "JSON_CONCAT": (_json_concat, STRING),
    "JSON_ARRAY_LENGTH": (lambda t: len(found) if isinstance(found := msgspec.json.decode(t), list) else None, INTEGER),
    "JSON_ARRAY_CONTAINS": (lambda t, x: x in msgspec.json.decode(t), BOOLEAN),
    "JSON_KEYS": (lambda t: list(msgspec.json.decode(t).keys()), _STRINGS),
    "JSON_RECORDS": (lambda t: {k: _json_text(v) for k, v in msgspec.json.decode(t).items()}, SqlType("MAP", STRING)),
    "JSON_ITEMS": (lambda t: [_json_text(v) for v in msgspec.json.decode(t)], _STRINGS),
    "URL_ENCODE_PARAM": (lambda t: quote_plus(t), STRING), "URL_DECODE_PARAM": (lambda t: unquote_plus(t), STRING),
    "URL_EXTRACT_HOST": (_url("hostname"), STRING), "URL_EXTRACT_PATH": (_url("path"), STRING),
    "URL_EXTRACT_PORT": (_url("port"), INTEGER), "URL_EXTRACT_PROTOCOL": (_url("scheme"), STRING),
    "URL_EXTRACT_QUERY": (_url("query"), STRING), "URL_EXTRACT_FRAGMENT": (_url("fragment"), STRING),
    "URL_EXTRACT_PARAMETER": (lambda t, name: parse_qs(urlsplit(t).query)[name][0], STRING),
}  # fmt: skip
_register_all(_JSON_AND_URLS)

register("IS_JSON_STRING", _is_json, BOOLEAN, sees_null=True)
register("TO_JSON_STRING", _json_text, STRING, sees_null=True)

_register_all(TIMES)
