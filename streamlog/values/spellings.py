"""The spellings of equal keys: in the versions of a schema, and with decimals and times in other forms."""

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

from streamlog.values.class_fields import DATACLASS_WITH_PSEUDO_FIELDS, declared_fields
from streamlog.values.identity import identity
from streamlog.values.numbers import EXACT, PRECISION_MAX, trimmed
from streamlog.values.shapes import ANY, Convert, TypeShape, conversion
from streamlog.values.times import in_utc, timestamp_of

NOT_HELD = sentinel("NOT_HELD")
"""The result for a key that another version of its schema cannot hold."""
_TIMESTAMP: Final = re.compile(r"(\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d:\d\d)(?:\.(\d+))?([Zz]|[+-]\d\d:\d\d)")


def first_held(respellings: Sequence[Convert], key: Any) -> Any:
    """Return the first result that is not `NOT_HELD`."""
    for respell in respellings:
        if (other := respell(key)) is not NOT_HELD:
            return other
    return key


def respelling(source: TypeShape, target: TypeShape, keeps_scales: bool = False) -> Convert:
    """Return a function that returns a key as another version would have written it, or else `NOT_HELD`.

    A decimal whose scale that version does not fix loses its trailing zeros, unless `keeps_scales` is true.
    """
    there = conversion(source, target)
    back = conversion(target, source)
    own = conversion(source, source)
    has_numbers = target.contains("decimal", "double") or source.contains("decimal", "double")
    if source == target and not has_numbers:
        return own or (lambda key: key)

    def respell(key: Any) -> Any:
        other = key if there is None else there(key)
        if source != target:
            again = other if back is None else back(other)
            wanted = key if own is None else own(key)
            if identity(_without_nulls(again)) != identity(_without_nulls(wanted)):
                return NOT_HELD
        return _numbers_as(other, target, keeps_scales) if has_numbers else other

    return respell


def _without_nulls(value: Any) -> Any:
    """Remove null fields, which a conversion adds for the optional properties that a JSON object lacks."""
    if not isinstance(value, dict):
        return value
    return {name: _without_nulls(item) for name, item in value.items() if item is not None}


def _numbers_as(value: Any, shape: TypeShape, keeps_scales: bool) -> Any:
    """Spell the numbers within a value as a shape does, if that leaves them equal."""
    if isinstance(value, dict):
        shapes = {field.name: field.shape for field in shape.fields}
        return {
            name: _numbers_as(item, shape.element or shapes.get(name, ANY), keeps_scales)
            for name, item in value.items()
        }
    if isinstance(value, list):
        return [_numbers_as(item, shape.element or ANY, keeps_scales) for item in value]
    if type(value) not in (int, float, Decimal) or shape.kind == "any":
        return value
    found = trimmed(value)
    if shape.kind == "double":
        found = float(found) if abs(found) < 1e308 else value
    elif shape.kind != "decimal":
        found = int(found) if abs(found) < 1e308 else value
    elif type(value) is Decimal and shape.scale is not None:
        found = scaled_like(value, Decimal(1).scaleb(-shape.scale))
    elif keeps_scales:
        return value
    return found if found == value else value


def with_times(value: Any, shape: TypeShape, spell: Callable[[re.Match[str]], str]) -> Any:
    """Respell the RFC 3339 timestamps in a JSON value. The groups are the seconds, the fraction and the zone."""
    if isinstance(value, dict):
        shapes = {field.name: field.shape for field in shape.fields}
        return {
            name: with_times(item, shape.element or shapes.get(name, ANY), spell)
            for name, item in value.items()
        }
    if isinstance(value, list):
        return [with_times(item, shape.element or ANY, spell) for item in value]
    match = shape.kind == "timestamp" and isinstance(value, str) and _TIMESTAMP.fullmatch(value)
    return spell(match) if match else value


def time_in_style(match: re.Match[str], zone: str = "Z", digits: int = 0) -> str:
    """Spell a timestamp in a zone, with at least that many digits of its fraction."""
    try:
        offset = timestamp_of(match[1] + "Z") - timestamp_of(match[1] + zone)
        found = in_utc(timestamp_of(match[1] + match[3])) + offset
    except ValueError, OverflowError:
        return match[0]
    fraction = (match[2] or "").rstrip("0").ljust(digits, "0")
    return f"{found.isoformat()[:19]}{fraction and '.'}{fraction}{zone}"


def scaled_like(value: Any, model: Any) -> Any:
    """Give the decimals within a value the scales that another value has there, if that leaves them equal."""
    if isinstance(value, dict) and isinstance(model, dict):
        return {name: scaled_like(item, model.get(name)) for name, item in value.items()}
    if isinstance(value, list) and isinstance(model, list) and model:
        return [scaled_like(item, model[0]) for item in value]
    if type(value) is not Decimal or type(model) is not Decimal:
        return value
    if max(abs(value.adjusted()), abs(_scale(model))) >= PRECISION_MAX // 2:
        return value
    found = value.quantize(model, context=EXACT)
    return found if found == value else value


def omitted_default(key: Any, stored: Any) -> str | None:
    """Return a dataclass field of a key that the JSON value of a stored key lacks, unless its default is None."""
    if isinstance(key, (tuple, list)) and isinstance(stored, list):
        return next(filter(None, map(omitted_default, key, stored)), None)
    if not isinstance(stored, dict):
        return None
    if not isinstance(key, dict):
        cls = type(key)
        names = declared_fields(cls, DATACLASS_WITH_PSEUDO_FIELDS)
        key = {name: item for name, item in getattr(key, "__dict__", {}).items() if name in names}
        for name in key:
            is_required = not hasattr(cls, name) and stored.keys() < key.keys()
            if name not in stored and (is_required or getattr(cls, name, None) is not None):
                return f"{cls.__name__}.{name}"
    return omitted_default(list(key.values()), [stored.get(name) for name in key])


def _scale(number: Decimal) -> int:
    return -int(number.as_tuple().exponent)
