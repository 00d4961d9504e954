"""Recognize the records that already fit a declaration, which is many times faster than fitting each one.

Invariant: if a test from this module passes, `fitting.RowFitter` would neither convert nor doubt any of the records.
A failed test proves nothing, and types with constraints, validators or aliases have no test.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Annotated, Any, Final, Literal

import msgspec

from streamlog.values.accepted_types import Accepted, Types
from streamlog.values.described_values import UNDECODABLE
from streamlog.values.descriptions import TEXT, Encoding
from streamlog.values.scalar_fitting import TEXT_CLASSES
from streamlog.values.text_classes import text_class_named

type ColumnTest = Callable[[list[bytes]], bool]

_UUID: Final = r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_SCALARS: Final[dict[str, Any]] = {
    **TEXT_CLASSES,
    "string": str,
    "long": int,
    "double": float,
    "boolean": bool,
    "decimal": Annotated[str, msgspec.Meta(pattern=r"\A-?[0-9]+(\.[0-9]+)?\Z")],
    "uuid": Annotated[str, msgspec.Meta(pattern=rf"\A{_UUID}\Z")],
    "any": Any,
}
_KEY_SPELLINGS: Final = {
    "long": rb"0|-?[1-9][0-9]{0,17}",
    "uuid": _UUID.encode(),
}


def key_test(encoding: Encoding | None) -> ColumnTest | None:
    """Return the test for keys that are stored as text, or None if there is none for their type."""
    if encoding is None or encoding.format != "text" or not all(map(_is_plain, encoding.types)):
        return None
    kind = encoding.types[0].kind
    if kind == "string" and encoding.outline() == TEXT:
        return _test_with(bytes.decode)
    if kind not in _KEY_SPELLINGS:
        return None
    matches = re.compile(_KEY_SPELLINGS[kind]).fullmatch
    return lambda keys: all(map(matches, keys))


def value_test(encoding: Encoding | None) -> ColumnTest | None:
    """Return the test for JSON values, or None if there is none for their type."""
    if encoding is not None and encoding.format == "json":
        with suppress(TypeError, ValueError):  # msgspec also rejects some enum values and field names
            types = encoding.types
            return _test_with(msgspec.json.Decoder(_strict(types[0], types)).decode)
    return None


def _test_with(decode: Callable[[bytes], object]) -> ColumnTest:
    def test(column: list[bytes]) -> bool:
        try:
            for data in column:
                decode(data)
        except UNDECODABLE:
            return False
        return True

    return test


def _is_plain(accepted: Accepted) -> bool:
    has_aliases = any(field.aliases for field in accepted.fields)
    is_parsed = any(map(text_class_named, accepted.checks))
    return not (is_parsed or accepted.limits or accepted.has_validator or accepted.written or has_aliases)


def _strict(accepted: Accepted, types: Types, outer: tuple[int, ...] = ()) -> Any:
    """Return a type that decodes only what needs no conversion. Raise TypeError if there is none.

    `outer` has the positions of the enclosing classes, because a recursive class has no such type.
    """
    kind = accepted.kind
    if not _is_plain(accepted):
        raise TypeError
    if kind in _SCALARS:
        return _SCALARS[kind]
    if kind == "class" and accepted.index not in outer:
        return _strict(types[accepted.index], types, (*outer, accepted.index))
    if kind == "enum" and set(map(type, accepted.values)) in ({str}, {int}):
        return Literal[accepted.values]
    if kind == "record":
        return _struct(accepted, [_strict(field.type, types, outer) for field in accepted.fields])
    parts = [_strict(part, types, outer) for part in accepted.parts if part.kind != "null"]
    if kind == "union" and len(parts) == 1 and len(accepted.parts) == 2:
        return parts[0] | None
    if kind == "array" and parts:
        return list.__class_getitem__(parts[0])
    if kind == "map" and len(parts) == 2 and parts[0] is str:
        return dict.__class_getitem__((str, parts[1]))
    raise TypeError


def _struct(record: Accepted, field_types: list[Any]) -> Any:
    defaults = [
        msgspec.NODEFAULT if field.is_required or field.default_varies else None for field in record.fields
    ]
    specs = [
        (f"f{number}", field_types[number], msgspec.field(name=field.name, default=defaults[number]))
        for number, field in enumerate(record.fields)
    ]
    # An unknown name could be an omitted field in another letter case.
    is_closed = record.forbids_extra or None in defaults
    return msgspec.defstruct("Row", specs, kw_only=True, forbid_unknown_fields=is_closed, gc=False)
