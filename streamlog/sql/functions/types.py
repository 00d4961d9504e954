"""SQL types, type inference and casts.

    BOOLEAN  INTEGER  BIGINT  DOUBLE  DECIMAL  STRING  BYTES  DATE  TIME  TIMESTAMP  INTERVAL   UUID  ARRAY  MAP  STRUCT
    True     5        5       1.5     Decimal  "a"     b"a"   date  time  datetime   timedelta  str   list   dict dict

ANY is the type of undeclared data, such as a JSON field found in a topic. Operations on ANY inspect each
value at run time. `cast` returns None if it fails, and its caller reports that. Timestamps are in UTC, and
numeric timestamps are in milliseconds.
"""

import math
import re
from collections.abc import Callable, Iterable
from datetime import time, timedelta
from decimal import Decimal
from functools import lru_cache, reduce
from itertools import starmap
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.dates import date, datetime
from streamlog.errors.wording import closest
from streamlog.sql import syntax
from streamlog.sql.functions.timestamps import EPOCH, Months, to_date, to_timestamp
from streamlog.sql.functions.uuids import is_uuid, standard_uuid
from streamlog.sql.functions.zone_marks import without_zone
from streamlog.sql.typedefs import SqlValue
from streamlog.values.durations import parse_duration
from streamlog.values.inexact_parts import InexactPart
from streamlog.values.inference import KINDS, MIXED
from streamlog.values.numbers import (
    EXACT,
    PRECISION_MAX,
    digits_of,
    is_altered,
    is_binary_error,
    paired_scalars,
)
from streamlog.values.times import time_of

ANY: Final = "ANY"
ANY_DECIMAL: Final = "ANY_DECIMAL"
"""Declares a DECIMAL whose values each keep their own scale. Plain DECIMAL means DECIMAL(38, 10)."""
NUMBERS: Final = ("INTEGER", "BIGINT", "DECIMAL", "DOUBLE")
"""The numeric types, from narrowest to widest. Arithmetic results in the wider of the two operand types."""
SYNONYMS: Final = {
    "INT": "INTEGER", "VARCHAR": "STRING", "TEXT": "STRING", "BOOL": "BOOLEAN", "LONG": "BIGINT", "FLOAT": "DOUBLE",
    "REAL": "DOUBLE", "NUMERIC": "DECIMAL", "DEC": "DECIMAL", "BINARY": "BYTES", "VARBINARY": "BYTES",
}  # fmt: skip
NAMES: Final = (
    *("BOOLEAN", *NUMBERS, "STRING", "BYTES", "DATE", "TIME", "TIMESTAMP", "ARRAY", "MAP", "STRUCT", ANY),
    *("INTERVAL", "UUID"),
)
TEMPORAL: Final = ("DATE", "TIME", "TIMESTAMP")
NESTED: Final = ("ARRAY", "MAP", "STRUCT")
_find_zone: Final = re.compile(r"[-+]|Z|UTC|GMT", re.IGNORECASE).search
_INT32, _INT64 = 2**31, 2**63


class SqlType(msgspec.Struct, frozen=True, omit_defaults=True):
    """A SQL type. `element` is the element type of an ARRAY or MAP, and `fields` describes a STRUCT."""

    name: str
    element: SqlType | None = None
    fields: tuple[tuple[str, SqlType], ...] = ()
    precision: int | None = None
    scale: int | None = None
    may_have_fractions: bool = False
    """Whether this BIGINT was inferred from the integers seen so far, so other values may be fractional."""
    keeps_fractions: bool = False
    """Whether this BIGINT is an undeclared number, whose quotients are not truncated."""
    is_from_text: bool = False
    """Whether this number, time or duration was read from text, such as a CSV cell. It can also be used as a string."""
    may_overflow: bool = False
    """Whether this INTEGER is a result of arithmetic, which is exact even if it needs more than 32 bits."""
    holds: SqlType | None = None
    """The type of the values that these strings spell; see `held_types`."""
    inexact_parts: tuple[InexactPart, ...] = ()
    """For a table's key, the decimals and times within it that are strings, because a tuple has them."""

    def __str__(self) -> str:
        if self.holds is not None and self.holds.name == "UUID":
            return "UUID"
        if self.element is None and not self.fields and self.precision is None:
            return self.name
        if self.name == "ARRAY":
            return f"ARRAY<{self.element}>"
        if self.name == "MAP":
            return f"MAP<STRING, {self.element}>"
        if self.name == "STRUCT":
            return f"STRUCT<{', '.join(f'{name} {type}' for name, type in self.fields)}>"
        if self.precision is not None:
            return f"DECIMAL({self.precision}, {self.scale})"
        return self.name

    @property
    def is_number(self) -> bool:
        return self.name in NUMBERS

    @property
    def is_csv_number(self) -> bool:
        """Whether it is a number that was inferred from CSV cells, so that later cells can be text."""
        return self.is_from_text and self.name in ("BIGINT", "DOUBLE")

    @property
    def is_undeclared(self) -> bool:
        """Whether a value of this type can be, or can contain, a number whose type no declaration states."""
        if self.name in NESTED:
            parts = [self.element] if self.element else [type for _, type in self.fields]
            return not parts or any(part.is_undeclared for part in parts)
        return self.name == ANY or self.keeps_fractions

    def contains(self, *names: str) -> bool:
        """Return whether this type, or any type nested in it, has one of the given names."""
        if self.name in names or (self.element is not None and self.element.contains(*names)):
            return True
        return any(type.contains(*names) for _, type in self.fields)

    def mapped(self, change: Callable[[SqlType], SqlType]) -> SqlType:
        """Apply a function to this type and to every type nested in it."""
        fields = tuple((name, type.mapped(change)) for name, type in self.fields)
        return change(replace(self, element=self.element and self.element.mapped(change), fields=fields))


UNKNOWN: Final = SqlType(ANY)
BOOLEAN, INTEGER, BIGINT, DOUBLE, STRING = map(SqlType, ("BOOLEAN", "INTEGER", "BIGINT", "DOUBLE", "STRING"))
BYTES, DATE, TIME, TIMESTAMP, DECIMAL = map(SqlType, ("BYTES", "DATE", "TIME", "TIMESTAMP", "DECIMAL"))
INTEGER_BOOLEAN: Final = SqlType("BOOLEAN", is_from_text=True)
"""A boolean that its database stores as 0 or 1, as SQLite and MySQL do. It can also be used as a number."""
INTERVAL: Final = SqlType("INTERVAL")
"""The type of INTERVAL literals and timestamp differences."""
DURATION: Final = SqlType("INTERVAL", is_from_text=True)
"""The type of an INTERVAL column, which is stored as an ISO 8601 string."""
UUID: Final = SqlType("STRING", holds=SqlType("UUID"))
TYPES_BY_KIND: Final = {
    "integer": BIGINT, "double": DOUBLE, "decimal": DECIMAL, "string": STRING, "boolean": BOOLEAN, "date": DATE,
    "time": TIME, "timestamp": TIMESTAMP, "duration": INTERVAL, "object": SqlType("STRUCT"), "array": SqlType("ARRAY"),
}  # fmt: skip
"""The types of undeclared fields. They omit element and field types, which may differ between records."""


def type_of(written: syntax.Type) -> SqlType | str:
    """Resolve a parsed type, or return an error message if it is invalid."""
    name = SYNONYMS.get(written.name, written.name)
    if name == ANY_DECIMAL:
        return DECIMAL
    if name in ("INTERVAL", "UUID"):
        return DURATION if name == "INTERVAL" else UUID
    if name not in NAMES:
        near = closest(name, [*NAMES, *SYNONYMS])
        return f"unknown type {written.name}" + (
            f"; did you mean {near}?" if near else f"; expected one of {', '.join(NAMES)}"
        )
    if name == "DECIMAL":
        precision, scale = (*written.numbers, 0, 0)[:2] if written.numbers else (38, 10)
        return SqlType(name, precision=precision, scale=scale)
    if name in ("ARRAY", "MAP"):
        if len(written.arguments) != (1 if name == "ARRAY" else 2):
            return f"{name} needs the type of its elements, as in " + (
                "ARRAY<STRING>" if name == "ARRAY" else "MAP<STRING, INT>"
            )
        element = type_of(written.arguments[-1])
        return element if isinstance(element, str) else SqlType(name, element)
    fields = []
    for field, type in written.fields:
        found = type_of(type)
        if isinstance(found, str):
            return found
        fields.append((field, found))
    return SqlType(name, fields=tuple(fields))


def decimal_error(type: SqlType) -> str | None:
    """Return an error message if a new declaration has a DECIMAL with an invalid precision or scale."""
    if type.precision is not None and not max(1, type.scale or 0) <= type.precision <= PRECISION_MAX:
        return f"invalid type {type}: the precision must be from 1 to {PRECISION_MAX}, and at least the scale"
    nested = [
        *([] if type.element is None else [type.element]),
        *(field_type for _, field_type in type.fields),
    ]
    return next(filter(None, map(decimal_error, nested)), None)


def type_of_value(value: object) -> SqlType:
    """Infer the SQL type of a Python value."""
    if isinstance(value, int) and not isinstance(value, bool):
        return INTEGER if -_INT32 <= value < _INT32 else BIGINT
    if isinstance(value, list):
        return SqlType("ARRAY", type_of_value(value[0]) if value else UNKNOWN)
    if isinstance(value, dict):
        return SqlType(
            "STRUCT", fields=tuple((str(name), type_of_value(item)) for name, item in value.items())
        )
    if isinstance(value, (timedelta, Months)):
        return INTERVAL
    kind = next((KINDS[base] for base in type(value).__mro__ if base in KINDS), MIXED)
    return BYTES if kind == "bytes" else TYPES_BY_KIND.get(kind, UNKNOWN)


def type_of_decimal(value: Decimal) -> SqlType:
    """Return the narrowest DECIMAL type of a literal, such as DECIMAL(3, 2) for 7.95."""
    whole, scale = digits_of([value])
    return SqlType("DECIMAL", precision=whole + scale or 1, scale=scale)


def type_of_parameter(value: object) -> SqlType:
    """Return the type of a parameter. A Decimal has that of the same literal, if there is one."""
    sized = type_of_decimal(value) if isinstance(value, Decimal) and value.is_finite() else None
    return type_of_value(value) if sized is None or decimal_error(sized) else sized


DIGITS_MAX: Final = 38
"""The default precision of a DECIMAL, and the precision of sums. Operators can produce more digits."""


def type_of_arithmetic(sign: str, left: SqlType, right: SqlType) -> SqlType:
    """Return the result type of an arithmetic operator.

    A DECIMAL result is widened to hold every possible value, as in ksqlDB.
    """
    both = _digits_of(left), _digits_of(right)
    if not _are_exact(left, right) or None in both:
        return unbounded(either(left, right))
    (whole, scale), (other, more) = both
    if sign == "*":
        return _decimal(whole + other, scale + more)
    if sign == "/":
        return _decimal(whole + more, max(6, scale + other + more + 1))
    return _decimal(max(whole, other) + 1, max(scale, more))


def unbounded(type: SqlType) -> SqlType:
    """Return the type for results of arithmetic in a type."""
    return replace(type, may_overflow=True) if type.name == "INTEGER" else type


def widened(type: SqlType, precision: int | None = PRECISION_MAX) -> SqlType:
    """Return a type whose decimals can hold a sum that exceeds them. Without a `precision`, they are not padded."""
    return type.mapped(lambda part: replace(part, precision=precision) if part.precision else part)


def _are_exact(left: SqlType, right: SqlType) -> bool:
    """Return whether arithmetic on these types results in a DECIMAL."""
    names = {left.name, right.name}
    return "DECIMAL" in names and names <= {"INTEGER", "BIGINT", "DECIMAL"}


def _digits_of(type: SqlType) -> Any:
    """Return the maximum number of digits before and after the decimal point, or None if unknown."""
    if type.name in ("INTEGER", "BIGINT"):
        return (10 if type.name == "INTEGER" else 19), 0
    return None if type.precision is None else (type.precision - (type.scale or 0), type.scale or 0)


def _decimal(whole: int, scale: int) -> SqlType:
    """Create a DECIMAL type with the given numbers of digits before and after the decimal point."""
    scale = min(scale, PRECISION_MAX // 2)
    return SqlType("DECIMAL", precision=min(PRECISION_MAX, whole + scale), scale=scale)


def common(types: Iterable[SqlType]) -> SqlType:
    """Apply `either` to several types. ANY is ignored, because it is also the type of NULL."""
    known = list(dict.fromkeys(type for type in types if type.name != ANY))
    return reduce(either, known) if known else UNKNOWN


def either(left: SqlType, right: SqlType) -> SqlType:
    """Return the common type of two, or ANY if they have none."""
    if left.name == right.name and left.name in TEMPORAL:
        return SqlType(left.name)
    if left == right:
        return left
    if left.name == right.name == "INTERVAL":
        return DURATION
    if left.holds or right.holds or left.inexact_parts or right.inexact_parts:
        return either(*(replace(type, holds=None, inexact_parts=()) for type in (left, right)))
    if _are_exact(left, right):
        both = _digits_of(left), _digits_of(right)
        return DECIMAL if None in both else _decimal(*map(max, *both))
    if left.is_number and right.is_number:
        return max(
            left,
            right,
            key=lambda type: (
                NUMBERS.index(type.name),
                type.keeps_fractions,
                type.may_have_fractions,
                type.may_overflow,
            ),
        )
    if left.name == right.name and left.name in ("ARRAY", "MAP"):
        return SqlType(left.name, either(left.element or UNKNOWN, right.element or UNKNOWN))
    if left.fields and [name for name, _ in left.fields] == [name for name, _ in right.fields]:
        pairs = zip(left.fields, right.fields, strict=True)
        return SqlType(
            "STRUCT",
            fields=tuple((name, either(field_type, other)) for (name, field_type), (_, other) in pairs),
        )
    return TIMESTAMP if {left.name, right.name} == set(MOMENTS) else UNKNOWN


def needs_promotion(type: SqlType, to: SqlType) -> bool:
    """Return whether the values of a type differ from the same values in its common type with another."""
    if type.element is not None and to.element is not None:
        return needs_promotion(type.element, to.element)
    if type.fields and to.fields:
        pairs = zip(type.fields, to.fields, strict=True)
        return any(needs_promotion(field_type, other) for (_, field_type), (_, other) in pairs)
    return (type.name, to.name) in (("DECIMAL", "DOUBLE"), ("DATE", "TIMESTAMP"))


def promoted(value: SqlValue, to: SqlType) -> SqlValue:
    """Convert a value for which `needs_promotion` is true. Parts of other types stay as they are."""
    if isinstance(value, list):
        return [promoted(item, to.element or UNKNOWN) for item in value]
    if isinstance(value, dict):
        types = dict(to.fields)
        return {name: promoted(item, to.element or types.get(name, UNKNOWN)) for name, item in value.items()}
    return cast(value, to) if (type(value), to.name) in ((Decimal, "DOUBLE"), (date, "TIMESTAMP")) else value


MOMENTS: Final = ("DATE", "TIMESTAMP")


def type_of_moving(sign: str, left: SqlType, right: SqlType, is_in_days: bool) -> SqlType | None:
    """Return the result type of date and time arithmetic, or None if the operation is not of that kind.

    For example, TIMESTAMP - TIMESTAMP is an INTERVAL, DATE - DATE is a number of days, TIMESTAMP + INTERVAL
    is a TIMESTAMP, and DATE + 1 is a DATE. So is DATE + INTERVAL if the interval `is_in_days` or months.
    """
    names = (left.name, right.name)
    if sign in "*/" and "INTERVAL" in names:
        return DOUBLE if names == ("INTERVAL", "INTERVAL") else INTERVAL
    if sign not in "+-" or not {*MOMENTS, "INTERVAL"} & set(names):
        return None
    if "INTERVAL" in names:
        other = left if right.name == "INTERVAL" else right
        if other.name == "DATE":
            return DATE if is_in_days else TIMESTAMP
        return other if other.name in ("INTERVAL", "TIMESTAMP") else UNKNOWN
    if "TIMESTAMP" in names:
        return INTERVAL if sign == "-" else None
    if names[1] in ("INTEGER", "BIGINT"):
        return DATE
    return BIGINT if sign == "-" and names == ("DATE", "DATE") else UNKNOWN


# -- casts -----------------------------------------------------------------------------------------------


def cast(value: SqlValue, to: SqlType) -> SqlValue:
    """Cast a value to a SQL type, returning None if it cannot be converted."""
    if value is None or to.name == ANY:
        return value
    try:
        return _CASTS[to.name](value, to)
    except ValueError, TypeError, ArithmeticError, AttributeError, KeyError:
        return None


def loses_values(given: SqlValue, converted: SqlValue) -> bool:
    """Return whether a cast turned a value, or any of its elements or fields, into NULL."""
    return any(new is None and old is not None for old, new in paired_scalars(given, converted))


def changes_values(given: SqlValue, converted: SqlValue) -> bool:
    """Return whether a cast rounded or truncated a value, or any of its elements or fields."""
    return any(starmap(is_rounded, paired_scalars(given, converted)))


def is_rounded(old: SqlValue, new: SqlValue) -> bool:
    """Return whether a cast rounded or truncated a scalar. An integer always fits a DOUBLE."""
    if type(new) is Decimal and type(old) in (str, float, Decimal):
        number = Decimal(str(old).strip())
        return number != new and not is_binary_error(number, new)
    if type(old) is str and type(new) is int:
        return bool(Decimal(old.strip()) != new)
    if type(old) is datetime and type(new) is date:
        return old.time() != time()
    return not (type(old) is int and type(new) is float) and is_altered(old, new)


def _to_integer(value: SqlValue, to: SqlType) -> int | None:
    if isinstance(value, str):
        value = Decimal(_digits(value))
    if isinstance(value, (datetime, date, time)):
        return None
    limit = _INT32 if to.name == "INTEGER" and not to.may_overflow else _INT64
    return int(value) if -limit - 1 < value < limit else None  # `int` truncates towards zero.


def _to_double(value: SqlValue, to: SqlType) -> float:
    number = float(_digits(value) if isinstance(value, str) else value)
    return number if number == number else math.nan  # One NaN object, so that all of them form one group.


def _to_time(value: SqlValue, to: SqlType) -> time:
    if isinstance(value, datetime):
        return value.time().replace(fold=0)
    if not isinstance(value, time):
        return time_of(value).replace(fold=bool(_find_zone(value)))
    utc: datetime = without_zone(datetime.combine(EPOCH, value))
    return utc.time()


def _digits(text: str) -> str:
    """Strip a numeric string and reject underscores, which Python would accept in `1_000`."""
    if "_" in text:
        raise ValueError
    return text.strip()


def text_of(value: SqlValue) -> str:
    """Convert a value to a string for concatenation. Unlike CAST, this formats timestamps with `str`."""
    if isinstance(value, str):
        return value
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    return str(value) if isinstance(value, date) else _to_text(value, STRING)


def _to_text(value: SqlValue, to: SqlType) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, datetime):
        return value.strftime("%Y-%m-%dT%H:%M:%S.") + f"{value.microsecond // 1000:03d}"
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, Months):
        return f"{value.count} months"
    if isinstance(value, (list, dict)):
        return msgspec.json.encode(value).decode()
    if isinstance(value, float) and not math.isfinite(value):
        return str(Decimal(value))  # NaN, Infinity or -Infinity
    if isinstance(value, Decimal) and abs(value.adjusted()) <= PRECISION_MAX:
        return format(value, "f")
    return str(value)


def _to_boolean(value: SqlValue, to: SqlType) -> bool | None:
    if isinstance(value, str):
        word = value.strip().lower()
        return (
            True
            if word in ("true", "t", "yes", "y")
            else False
            if word in ("false", "f", "no", "n")
            else None
        )
    return bool(value) if isinstance(value, (bool, int)) else None


def _to_decimal(value: SqlValue, to: SqlType) -> Decimal | None:
    found = value if type(value) is Decimal else Decimal(_digits(str(value)))
    if not found.is_finite():
        return None
    if to.scale is None or to.precision is None:
        return found
    found = EXACT.quantize(found, _unit(to.scale))
    if not found:
        return found.copy_abs()  # There is no negative zero.
    return found if found.adjusted() < to.precision - to.scale else None


@lru_cache(None)
def _unit(scale: int) -> Decimal:
    return Decimal((0, (1,), -scale))


def _to_bytes(value: SqlValue) -> bytes | None:
    return None if isinstance(value, int) else bytes(value)  # Python would allocate that many zero bytes.


def _to_string(value: SqlValue, to: SqlType) -> str | None:
    if to != UUID:
        return _to_text(value, to)
    return str(standard_uuid(value)) if is_uuid(value) else None


def _to_interval(value: SqlValue, to: SqlType) -> timedelta | Months | None:
    if isinstance(value, dict):  # as a result stores it
        return msgspec.convert(value, Months)
    return value if isinstance(value, (timedelta, Months)) else parse_duration(value)


def _to_list(value: SqlValue, to: SqlType) -> list[SqlValue]:
    if not isinstance(value, (list, tuple)):
        raise TypeError
    return [cast(item, to.element or UNKNOWN) for item in value]


def _to_map(value: SqlValue, to: SqlType) -> dict[str, SqlValue]:
    return {str(key): cast(item, to.element or UNKNOWN) for key, item in value.items()}


def _to_struct(value: SqlValue, to: SqlType) -> dict[str, SqlValue]:
    if not to.fields:
        return dict(value)
    by_name = {str(name).upper(): item for name, item in value.items()}
    return {name: cast(value.get(name, by_name.get(name.upper())), type) for name, type in to.fields}


_CASTS: Final[dict[str, Callable[[Any, SqlType], Any]]] = {
    "BOOLEAN": _to_boolean,
    "INTEGER": _to_integer,
    "BIGINT": _to_integer,
    "DOUBLE": _to_double,
    "DECIMAL": _to_decimal,
    "STRING": _to_string,
    "BYTES": lambda value, to: value.encode() if isinstance(value, str) else _to_bytes(value),
    "DATE": lambda value, to: to_date(value),
    "TIME": _to_time,
    "TIMESTAMP": lambda value, to: to_timestamp(value),
    "INTERVAL": _to_interval,
    "ARRAY": _to_list,
    "MAP": _to_map,
    "STRUCT": _to_struct,
}
