"""The spellings of equal keys: in the versions of a schema, and with numbers such as 1 and 1.0."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, time, timezone
from decimal import Decimal
from math import copysign
from operator import not_
from typing import Any, Final

from streamlog.values.class_fields import DATACLASS_WITH_PSEUDO_FIELDS, declared_fields
from streamlog.values.identity import identity
from streamlog.values.numbers import EXACT, PRECISION_MAX, trimmed
from streamlog.values.shapes import ANY, Convert, TypeShape, conversion
from streamlog.values.times import in_utc, timestamp_of

NOT_HELD: Final = object()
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
    except (ValueError, OverflowError):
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


class NumberSpellings:
    """Detects computed keys whose numbers or times are spelled so that equal ones can have different bytes.

    The spelling of a computed key is part of the output and of stored state, so it cannot be normalized.
    """

    def __init__(self, types_in: Callable[[Sequence[Any]], set[type]]) -> None:
        """`types_in` returns the types of the values in a column."""
        self._types_in = types_in
        self._examples: dict[tuple[Any, ...], dict[str, Any]] = {}
        """For each position within a key, a number of each spelling that has been seen there."""

    @property
    def has_numbers(self) -> bool:
        """Whether any key has had a number."""
        return bool(self._examples)

    def conflict(self, keys: Sequence[Any], position: tuple[Any, ...] = ()) -> tuple[Any, Any] | None:
        """Add keys, and return two values with conflicting spellings if there have been any.

        One time with an offset or one -0.0 is a conflict, because another step may compute its equal.
        """
        kinds = self._types_in(keys)
        for kind in kinds & {tuple, list, dict}:
            some = keys if len(kinds) == 1 else [key for key in keys if type(key) is kind]
            for step, column in _columns(some, kind):
                if found := self.conflict(column, (*position, step)):
                    return found
        for kind in kinds - {int, str, bytes}:
            if found := _unusual(keys, kind, len(kinds) > 1):
                return found
        if kinds.isdisjoint((int, float, Decimal, bool)):
            return None
        seen = self._examples.setdefault(position, {})
        if bool in kinds:
            seen["boolean"] = True
        if int in kinds and "integer" not in seen:
            seen["integer"] = next(key for key in keys if type(key) is int)
        if float in kinds and "whole" not in seen:
            floats = [key for key in keys if type(key) is float]
            seen["float"] = floats[0]
            if (whole := next(filter(float.is_integer, floats), None)) is not None:
                seen["whole"] = whole
        for number in (key for key in keys if type(key) is Decimal) if Decimal in kinds else ():
            _note_decimal(seen, number)
        pairs = [("integer", "whole"), ("integer", "shortest"), ("float", "shortest")]
        pairs += [("boolean", "integer"), ("boolean", "whole"), ("boolean", "shortest")]
        if "padded" in seen and _scale(seen["padded"]) > _scale(seen["shortest"]):
            pairs.append(("shortest", "padded"))
        return next(
            (
                (seen[spelling], seen[other])
                for spelling, other in pairs
                if spelling in seen and other in seen
            ),
            None,
        )


def _unusual(keys: Sequence[Any], kind: type, is_mixed: bool) -> tuple[Any, Any] | None:
    """Return the first time with an offset or negative zero among the keys of a type, as a conflict."""
    values: Iterable[Any] = (key for key in keys if type(key) is kind) if is_mixed else keys
    if issubclass(kind, (datetime, time)):
        return next(((at, at) for at in values if at.tzinfo is not timezone.utc and at.utcoffset()), None)
    zeros = filter(not_, values) if kind in (float, Decimal) else ()
    return next(((zero, abs(zero)) for zero in zeros if copysign(1, zero) < 0), None)


def _columns(keys: Sequence[Any], kind: type) -> Iterable[tuple[Any, Sequence[Any]]]:
    if kind is dict:
        return [(name, [key.get(name) for key in keys]) for name in set().union(*keys)]
    return enumerate(zip(*keys, strict=False))


def _scale(number: Decimal) -> int:
    return -int(number.as_tuple().exponent)


def _note_decimal(seen: dict[str, Any], number: Decimal) -> None:
    """Keep the decimal with the smallest scale, and the one with the largest that ends in a zero."""
    if not number.is_finite():
        return
    _, digits, exponent = number.as_tuple()
    if "shortest" not in seen or not number.same_quantum(seen["shortest"]):
        seen["shortest"] = min(seen.get("shortest", number), number, key=_scale)
    if not digits[-1] and ("padded" not in seen or -int(exponent) > _scale(seen["padded"])):
        seen["padded"] = number
