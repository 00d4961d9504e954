"""SQL functions on JSON strings.

A fraction is respelled as a DOUBLE, so that 1.50 becomes 1.5, unless that would change its value. The `ksql.`
forms keep every number as it was written.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final

import msgspec

from streamlog.sql.functions.signatures import STRING_ARRAY, STRING_MAP, Definitions, Implementation
from streamlog.sql.functions.types import BOOLEAN, INTEGER, STRING, cast
from streamlog.sql.typedefs import SqlValue

type Decode = Callable[[Any], Any]


def _fraction(text: str) -> float | msgspec.Raw:
    """Return a JSON number as a float if that keeps its value, and otherwise as it was written."""
    number = float(text)
    try:
        is_exact = repr(number) == text or Decimal(repr(number)) == Decimal(text)
    except ArithmeticError:  # The exponent is beyond even the range of Decimal.
        is_exact = False
    return number if is_exact else msgspec.Raw(text)


_decode: Final = msgspec.json.Decoder(float_hook=_fraction).decode
_decode_as_written: Final = msgspec.json.Decoder(float_hook=msgspec.Raw).decode
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode
_STEP: Final = re.compile(
    r"""
      \.?\[\s*(?: (?P<index>-?\d+) | "(?P<double>(?:[^"\\]|\\.)*)" | '(?P<single>(?:[^'\\]|\\.)*)' )\s*\]
    | \."(?P<quoted>(?:[^"\\]|\\.)*)"
    | \.(?P<name>[^.\[\]"*][^.\[\]]*)
    """,
    re.VERBOSE | re.DOTALL,
)


@lru_cache(256)
def parse_path(path: str) -> tuple[str | int, ...]:
    """Split a JSON path such as `$.cart[0]["unit price"]` into field names and array indexes.

    Raises:
        ValueError: The path is malformed, or can select several values.
    """
    rest = path[1:] if path[:2] in ("$", "$.", "$[") else path if path[:1] in ("", ".", "[") else f".{path}"
    steps: list[str | int] = []
    at = 0
    while at < len(rest):
        step = _STEP.match(rest, at)
        if step is None:
            raise ValueError(
                f'invalid JSON path {path!r:.80}; expected steps such as $.name, $[0] or $["a name"], '
                "without wildcards, slices or filters"
            )
        kind = str(step.lastgroup)
        if kind == "index":
            steps.append(int(step[kind]))
        else:
            steps.append(step[kind] if kind == "name" else re.sub(r"\\(.)", r"\1", step[kind]))
        at = step.end()
    return tuple(steps)


def _extract(decode: Decode, document: Any, path: str) -> Any:
    """Return the value at a JSON path as a string, or None if there is no such value."""
    found = decode(document) if isinstance(document, (str, bytes)) else document
    for step in parse_path(path):
        if isinstance(step, int):
            found = found[step] if isinstance(found, list) and 0 <= step < len(found) else None
        else:
            found = found.get(step) if isinstance(found, dict) else None
    return _to_json(found) if isinstance(found, (list, dict, msgspec.Raw)) else cast(found, STRING)


def _to_json(value: SqlValue) -> str:
    return _encode(value).decode()


def _is_json(text: str | None) -> bool:
    try:
        _decode_as_written("" if text is None else text)
    except msgspec.DecodeError:
        return False
    return True


def _concat(decode: Decode, *documents: str) -> str:
    values = [decode(document) for document in documents]
    if all(isinstance(value, dict) for value in values):
        return _to_json({key: item for value in values for key, item in value.items()})
    return _to_json([item for value in values for item in (value if isinstance(value, list) else [value])])


def _array_contains(document: str | None, wanted: Any) -> bool | None:
    if document is None:
        return None
    try:
        array = msgspec.json.decode(document)
    except msgspec.DecodeError:
        return False
    wanted = msgspec.json.decode(_encode(wanted))
    return isinstance(array, list) and any(
        element == wanted and isinstance(element, bool) == isinstance(wanted, bool) for element in array
    )


def _of(kind: type, function: Implementation, decode: Decode = _decode) -> Implementation:
    """Return a function of a JSON document that is NULL unless the document is an array or object (`kind`)."""
    return lambda document: function(value) if isinstance(value := decode(document), kind) else None


FUNCTIONS: Final[Definitions] = {
    "EXTRACTJSONFIELD": (partial(_extract, _decode), STRING),
    "JSON_CONCAT": (partial(_concat, _decode), STRING),
    "JSON_ARRAY_LENGTH": (_of(list, len), INTEGER),
    "JSON_KEYS": (_of(dict, list), STRING_ARRAY),
    "JSON_RECORDS": (
        _of(dict, lambda fields: {key: _to_json(field) for key, field in fields.items()}),
        STRING_MAP,
    ),
    "JSON_ITEMS": (_of(list, lambda items: list(map(_to_json, items))), STRING_ARRAY),
}
NULL_AWARE: Final[Definitions] = {
    "IS_JSON_STRING": (_is_json, BOOLEAN),
    "JSON_ARRAY_CONTAINS": (_array_contains, BOOLEAN),
    "TO_JSON_STRING": (lambda value: msgspec.json.encode(value).decode(), STRING),
}
KSQL_FORMS: Final[dict[str, Implementation]] = {
    "JSON_RECORDS": _of(
        dict,
        lambda fields: {
            key: field if isinstance(field, str) else _to_json(field) for key, field in fields.items()
        },
        _decode_as_written,
    ),
    "EXTRACTJSONFIELD": partial(_extract, _decode_as_written),
    "JSON_CONCAT": partial(_concat, _decode_as_written),
    "JSON_ITEMS": _of(list, lambda items: list(map(_to_json, items)), _decode_as_written),
    "TO_JSON_STRING": _to_json,
}
"""ksqlDB also omits the quotes around strings in JSON_RECORDS, and around decimals in TO_JSON_STRING."""
