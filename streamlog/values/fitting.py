"""Fit a row to the stored declarations of a topic, for writers that lack its classes, such as SQL and imports.

A row is converted without loss, or rejected. If it does not fit but its class may read it anyway, because that coerces
or has a validator, it is *doubtful*: it is written as it is, unless another declaration reads it for certain.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC
from decimal import Decimal
from functools import lru_cache
from math import isfinite
from operator import is_
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec

from streamlog.dates import datetime
from streamlog.values.accepted_types import Accepted, AcceptedField, alternatives, kinds_at
from streamlog.values.descriptions import Encoding, type_name
from streamlog.values.numbers import DECODER, is_exact
from streamlog.values.scalar_fitting import (
    CONVERSIONS,
    NUMBERS,
    TEXT_CLASSES,
    UNCONVERTIBLE,
    check_limits,
    may_coerce,
    member_of,
    number_of,
)
from streamlog.values.shapes import Misfit, TypeShape, to_json, unexpected, with_floats
from streamlog.values.text_classes import parse_text, text_class_named
from streamlog.values.times import in_utc
lazy from streamlog.values.class_changes import varying_fields
lazy from streamlog.values.described_values import UNDECODABLE, from_text
lazy from streamlog.values.keys import in_order

_CONTAINERS: Final[dict[str, Any]] = {"array": list, "tuple": list, "map": dict, "record": dict}
_PLAIN: Final[dict[str, type]] = {"string": str, "long": int, "boolean": bool, "null": type(None)}
_JSON_CLASSES: Final = frozenset({*_PLAIN.values(), *NUMBERS, list, dict})
_WRITTEN_CLASSES: Final[dict[str, tuple[type, ...]]] = {
    **{kind: (cls,) for kind, cls in (_PLAIN | _CONTAINERS).items()},
    **dict.fromkeys(("double", "seconds", "milliseconds"), NUMBERS),
}
_FROM_NUMBER: Final = {"long", "double", "decimal", "boolean", "string", "enum"}
_TARGETS: Final = {
    **dict.fromkeys(("int", "long", "ulong", "double", "decimal"), _FROM_NUMBER),
    **{kind: {"timestamp", "date", "string", "enum"} for kind in ("timestamp", "local", "date")},
    **{kind: {kind, "string", "enum"} for kind in ("time", "uuid", "bytes")},
    **{kind: {"map", "record"} for kind in ("map", "record")},
    "boolean": {"boolean", "enum"},
    "array": {"array", "tuple"},
}
"""The kinds that some values of a column can be converted to. A string may become anything."""
EXPORT_COLUMNS: Final = ("key", "_partition", "_offset", "_timestamp")
"""The columns that sinks add to the fields of a class."""
_RECORDED_KINDS: Final = {*CONVERSIONS, *_CONTAINERS, "enum", "null"}


def way_to_write(is_key: bool) -> str:
    """Return the advice for a writer without the class whose key or value has been rejected."""
    if is_key:
        return "To write it anyway, declare the topic once with key=str and replace=True"
    return "To write it anyway, declare the topic with a class that accepts it, as with `field: Any = None`"


@lru_cache(4096)
def letters_of(name: str) -> str:
    """Return the form in which a column matches a field, despite its letter case and punctuation."""
    return name if name in EXPORT_COLUMNS[1:] else re.sub(r"[\W_]", "", name).upper() or name


class Fitted(NamedTuple):
    """A key or value in the declared format."""

    data: bytes
    doubt: str | None = None
    """The reason why the class may be unable to read it."""


class _Column(NamedTuple):
    """A placeholder for all the values of a kind."""

    kind: str

    def __repr__(self) -> str:
        return f"a column of type {type_name(TypeShape(self.kind))}"


class _Columns(dict[str, Any]):
    """The placeholders for the fields of a nested record."""


def _placeholder(shape: TypeShape) -> Any:
    """Return the placeholder for a column, or one for each field of a record."""
    if shape.kind == "record" and shape.fields:
        return _Columns({field.name: _placeholder(field.shape) for field in shape.fields})
    return _Column(shape.kind)


class _Cells(dict[str, Any]):
    """A row of a CSV file. Unlike a null within a cell's JSON, an empty cell leaves a field its default."""


class RowFitter:
    """The conversion of rows to the keys or the values of one declared topic."""

    def __init__(
        self,
        topic: str,
        encodings: Iterable[Encoding | None],
        *,
        is_key: bool = False,
        has_cells: bool = False,
        is_sql: bool = False,
        is_stored: bool = False,
    ) -> None:
        """Prepare the conversion.

        Args:
            topic: The name of the topic, for messages.
            encodings: The keys or values of its declarations, oldest first. A row may fit any of them.
            is_key: Whether they are keys, which must be spelled exactly as the class spells them.
            has_cells: Whether the fields are the cells of a CSV file, in which an empty one means no value.
            is_sql: Whether naive times are in UTC, and decimals are written as strings.
            is_stored: Whether the rows are being read, so that they need only be readable.
        """
        self._has_cells = has_cells
        self._is_stored = is_stored
        self._subject = f"topic {topic!r} cannot hold this {'key' if is_key else 'value'}"
        known = [encoding for encoding in encodings if encoding]
        self._declarations = [
            _Declaration(encoding, is_key, has_cells, is_sql) for encoding in reversed(known)
        ]
        self._field_order = max((encoding.field_order for encoding in known), default=())
        self.is_typed = any(declaration.types[0].kind != "any" for declaration in self._declarations)
        """Whether any declaration has a type. Otherwise, there is nothing to fit a row to."""

    def fit(self, row: Any) -> Fitted:
        """Encode decoded JSON or Python values for the newest declaration that can read them. Raises `Misfit`."""
        declaration, value, doubts = self._best(_Cells(row) if self._has_cells and type(row) is dict else row)
        try:
            if not self._is_stored:
                declaration.check_defaults(value)
            data = declaration.encode(value)
            return Fitted(
                in_order(data, self._field_order) if self._field_order else data,
                str(doubts[0]) if doubts else None,
            )
        except (ValueError, OverflowError) as error:
            raise Misfit(f"{self._subject}: {row!r:.60}: {error}") from None

    def check_columns(self, shapes: Mapping[str, TypeShape]) -> None:
        """Raise `Misfit` if no row with these columns can fit."""
        self._best({name: _placeholder(shape) for name, shape in shapes.items()})

    def check_column(self, shape: TypeShape) -> None:
        """Raise `Misfit` if no value of a column can fit as the entire key or value."""
        self._best(_placeholder(shape))

    def kinds_at(self, path: Iterable[str]) -> set[str]:
        """Return the kinds that the classes write at a path of field names, even if its column is untyped."""
        names = list(path)
        return {kind for declaration in self._declarations for kind in kinds_at(declaration.types, names)}

    def _best(self, row: Any) -> tuple[_Declaration, Any, list[Misfit]]:
        doubtful = []
        errors = []
        for declaration in self._declarations:
            doubts: list[Misfit] = []
            try:
                value = declaration.fit(row, declaration.types[0], doubts)
            except (Misfit, RecursionError) as error:
                errors.append(str(error))
                continue
            if not doubts:
                return declaration, value, doubts
            doubtful.append((declaration, value, doubts))
        if doubtful:
            return doubtful[0]
        raise Misfit(f"{self._subject}: {errors[0]}")


class _Declaration:
    """The conversion to one declaration. Its methods return the same object for a value that fits as it is."""

    def __init__(self, encoding: Encoding, is_key: bool, has_cells: bool, is_sql: bool) -> None:
        self._encoding = encoding
        self._is_key = is_key
        self._has_cells = has_cells
        self._is_sql = is_sql
        self.types = encoding.types
        self._is_binary = encoding.format == "msgpack"
        self._has_omitted_varying = False
        """Whether any row has lacked a field whose default varies. Until then, no row is searched for one."""

    def check_defaults(self, value: Any) -> None:
        """Raise `Misfit` if a fitted value leaves a field that its class writes to a factory such as `uuid4`."""
        shape = self._encoding.shape
        for path, field in varying_fields(value, self.types).items() if self._has_omitted_varying else ():
            if not field.default_is_external and (
                not shape.fields or shape.field_named(path.partition(".")[0])
            ):
                raise Misfit(
                    f"it lacks {path!r}, whose default factory may give another value at each read, and none in "
                    "SQL; supply a value for it"
                )

    def encode(self, value: Any) -> bytes:
        """Return the bytes of a value that has been fitted."""
        if self._is_binary:
            return msgspec.msgpack.encode(with_floats(value))
        if self._encoding.format == "json" and self.types[0].kind != "any":
            return to_json(value)
        text = str(value).encode() if self._encoding.format == "text" else to_json(value)
        return from_text(text, self._encoding, is_key=self._is_key)

    def fit(self, value: Any, accepted: Accepted, doubts: list[Misfit]) -> Any:
        """Convert a value or raise `Misfit`. A doubtful part is left as it is, and is reported in `doubts`."""
        if type(value) is _PLAIN.get(accepted.kind) and not (accepted.limits or accepted.checks):
            return value
        given = value
        if type(value) not in _JSON_CLASSES and type(value) not in (_Column, _Columns, _Cells):
            value = list(value) if isinstance(value, tuple) else msgspec.to_builtins(value)
        if accepted.written and self._has_own_format(value, accepted):
            return given
        try:
            fitted = self._converted(value, accepted, doubts)
        except Misfit as error:
            example = {"boolean": True}.get(value.kind, 0) if type(value) is _Column else value
            is_coerced = accepted.coerces and may_coerce(example, accepted.kind)
            if not accepted.has_validator and not is_coerced:
                raise
            doubts.append(error)
            return given
        if (
            accepted.has_validator
            and not self._has_cells
            and type(value) not in (dict, _Columns, list, Decimal)
            and fitted != value
        ):
            # A validator may give "12" another meaning than 12.
            doubts.append(unexpected(f"a value such as {fitted!r:.60}", value))
            return given
        if accepted.checks and not accepted.has_validator and type(value) not in (_Column, _Columns):
            _check_text(fitted, accepted)
        return fitted

    def _has_own_format(self, value: Any, accepted: Accepted) -> bool:
        """Return whether a value has the form that a custom serializer writes, which its class must read."""
        assert accepted.written is not None
        return type(value) in _WRITTEN_CLASSES.get(accepted.written.kind, ()) and any(
            option.has_validator or may_coerce(value, option.kind)
            for option in alternatives(accepted, self.types)
        )

    def _converted(self, value: Any, accepted: Accepted, doubts: list[Misfit]) -> Any:
        kind = accepted.kind
        if kind == "class":
            return self.fit(value, self.types[accepted.index], doubts)
        if kind == "union":
            return self._union(value, accepted, doubts)
        if kind not in _RECORDED_KINDS:
            return msgspec.to_builtins(with_floats(value), order="sorted") if self._is_key else value
        if type(value) is _Column:
            if kind not in _TARGETS.get(value.kind, _RECORDED_KINDS):
                raise Misfit(f"expected {_name(accepted)}, got {value!r}")
            return value
        if kind in _CONTAINERS:
            fitted = self._container(value, accepted, doubts)
        else:
            try:
                fitted = (
                    member_of(value, accepted.values) if kind == "enum" else self._scalar(value, accepted)
                )
            except UNCONVERTIBLE:
                raise unexpected(_name(accepted), value) from None
        if accepted.limits:
            check_limits(fitted, accepted)
        # A UUID is spelled as its class does, because SQL compares it as a string.
        return str(msgspec.convert(fitted, UUID)) if kind == "uuid" and not accepted.written else fitted

    def _scalar(self, value: Any, accepted: Accepted) -> Any:
        kind = accepted.kind
        value = CONVERSIONS[kind](value)
        if kind == "double" and not isfinite(value):  # msgspec reads no spelling of NaN from JSON
            if not accepted.limits.get("allow_inf_nan", accepted.coerces or self._is_binary):
                raise ValueError
        elif kind == "double" and self._is_key:
            return float(value)
        elif kind == "decimal":
            if not number_of(value).is_finite() and not accepted.limits.get(
                "allow_inf_nan", not accepted.coerces
            ):
                raise ValueError
            needs_text = self._is_sql or self._is_key or self._is_binary
            # pydantic reads a JSON number through a float.
            if needs_text or (type(value) is Decimal and accepted.coerces and not is_exact(value)):
                return str(value)
        elif kind == "timestamp" and self._is_sql and "tz" in accepted.limits:
            found = msgspec.convert(value, datetime)
            aware = found if found.tzinfo else found.replace(tzinfo=UTC)
            return msgspec.to_builtins(aware if accepted.limits["tz"] else in_utc(found))
        elif kind == "bytes" and self._is_binary:
            return msgspec.convert(value, bytes)
        elif self._is_key and kind in TEXT_CLASSES:
            return msgspec.to_builtins(msgspec.convert(value, TEXT_CLASSES[kind]))
        return value

    def _union(self, value: Any, union: Accepted, doubts: list[Misfit]) -> Any:
        """Convert a value to the first member that reads it as it is, or else to the first that can hold it."""
        parts = [part for part in union.parts if part.kind != "null"]
        if value is None and len(parts) < len(union.parts):
            return None
        if len(parts) == 1:
            return self.fit(value, parts[0], doubts)
        row = _parsed(value) if union.tag else None
        if isinstance(row, dict):
            parts = self._named_members(row, union)
        results = []
        errors = []
        for part in parts:
            own: list[Misfit] = []
            try:
                results.append((self.fit(value, part, own), own, part))
            except Misfit as error:
                errors.append(error)
        if not results:
            raise max(errors, key=lambda error: len(error.path))
        fitted, own, _ = min(
            results, key=lambda result: (bool(result[1]), result[0] is not value, result[2].kind == "string")
        )
        doubts += own
        return fitted

    def _named_members(self, row: dict[str, Any], union: Accepted) -> list[Accepted]:
        """Return the classes of a union that the tag of a row may name."""
        tag = row.get(union.tag, next((row[name] for name in row if name.upper() == union.tag.upper()), None))
        members = {
            str(name): member
            for member in alternatives(union, self.types)
            for field in member.fields
            for name in (field.type.values if field.name == union.tag else ())
        }
        if type(tag) is _Column or not members:
            return list(union.parts)
        if str(tag) not in members:
            raise unexpected(" or ".join(map(repr, members)), tag).within(union.tag)
        return [members[str(tag)]]

    def _container(self, given: Any, accepted: Accepted, doubts: list[Misfit]) -> Any:
        value = _parsed(given)
        parts = accepted.parts
        if not isinstance(value, _CONTAINERS[accepted.kind]):
            raise unexpected(_name(accepted), given)
        if accepted.kind == "record":
            return self._record(value, accepted, doubts)
        if accepted.kind == "map":
            value = dict(sorted(value.items())) if self._is_key else value
            keys = [self._part(key, key, parts[0], doubts) for key in value]
            keys = (
                keys
                if self._is_binary
                else [key if type(key) is str else to_json(key).decode() for key in keys]
            )
            if len(set(keys)) < len(keys):
                raise unexpected("a map with distinct keys", given)
            items = [self._part(key, item, parts[1], doubts) for key, item in value.items()]
            is_same = keys == list(value) and all(map(is_, items, value.values()))
            return value if is_same else dict(zip(keys, items, strict=True))
        if accepted.kind == "array":
            parts *= len(value)
        elif not accepted.limits.get("min_length", len(parts)) <= len(value) <= len(parts):
            raise unexpected(f"an array of {len(parts)} items", given)
        items = [self._part(index, item, parts[index], doubts) for index, item in enumerate(value)]
        return value if all(map(is_, items, value)) else items

    def _record(self, given: dict[str, Any], record: Accepted, doubts: list[Misfit]) -> Any:
        row = dict(given)
        is_same = True
        has_cells = type(given) is _Cells
        for field in record.fields:
            # Most fields are plain, and fit as they are.
            value = row.get(field.name, "")
            accepted = field.type
            if (
                type(value) is _PLAIN.get(accepted.kind)
                and value != ""
                and not (accepted.limits or accepted.checks or field.aliases)
            ):
                continue
            name = field.name if field.name in row and not field.aliases else _name_in(row, field, record)
            try:
                if name is None:
                    if field.is_required:
                        raise Misfit(f"it has no column {field.name!r}, only {', '.join(given):.200}")
                    self._has_omitted_varying |= field.default_varies
                    continue
                value = row[name]
                if has_cells and value in (None, ""):
                    value = self._empty_cell(value, field)
                elif (
                    self._is_sql
                    and value is None
                    and field.default is None
                    and not field.default_varies
                    and not field.is_required
                ):
                    value = self._empty_cell(None, field)  # SQL reads an absent field as NULL
                if value is msgspec.NODEFAULT:
                    del row[name]
                    self._has_omitted_varying |= field.default_varies
                    continue
                value = self._part(field.name, value, field.type, doubts)
            except Misfit as error:
                if not record.has_validator:
                    raise
                doubts.append(error)  # the other fields are still converted
                continue
            is_same = is_same and value is row[name]
            row[name] = value
            if name not in field.read_names:
                wanted = field.name if field.name in field.read_names else field.read_names[0]
                row = {wanted if other == name else other: item for other, item in row.items()}
        if record.forbids_extra:
            may_be_union = bool(self._encoding.tag) or type(given) is _Columns
            for name in sorted(row.keys() - {name for field in record.fields for name in field.read_names}):
                # The columns of a union's other classes are null, and a computed field can be computed again.
                extra = row.pop(name)
                may_be_null = extra is None or (type(extra) in (_Column, _Columns) and may_be_union)
                if not may_be_null and name not in record.computed:
                    raise Misfit(f"the class forbids extra fields, got {extra!r:.60}", name)
        if self._is_key and not doubts:  # the class writes all of its fields, and no others
            items = [
                (field.name, row.get(_name_in(row, field, record) or "", field.default))
                for field in record.fields
            ]
            return dict(items if record.keeps_order else sorted(items))
        return given if is_same and row.keys() == given.keys() else row

    def _part(self, step: str | int, value: Any, accepted: Accepted, doubts: list[Misfit]) -> Any:
        """Convert a field or an item, and add its name or index to any error or doubt."""
        known = len(doubts)
        try:
            value = self.fit(value, accepted, doubts)
        except Misfit as error:
            raise error.within(step) from None
        for doubt in doubts[known:]:
            doubt.within(step)
        return value

    def _empty_cell(self, cell: str | None, field: AcceptedField) -> Any:
        """Return the value of an empty cell, or `NODEFAULT` if the field is left to its default."""
        members = list(alternatives(field.type, self.types))
        kinds = {"string" if "" in member.values else member.kind for member in members}
        if cell == "" and kinds & {"string", "bytes", "any"}:
            return cell
        if field.default is not None:
            return msgspec.NODEFAULT
        if kinds & {"null", "any"}:
            return None
        if not field.is_required:
            return msgspec.NODEFAULT
        return "" if kinds & {"string", "bytes"} else None


def _check_text(value: Any, accepted: Accepted) -> None:
    """Raise `Misfit` if a field for a path, an IP address or a time zone cannot read a value."""
    try:
        for cls in filter(None, map(text_class_named, accepted.checks)):
            parse_text(cls, value)
    except ValueError as error:
        raise Misfit(str(error)) from None


def _name_in(row: dict[str, Any], field: AcceptedField, record: Accepted) -> str | None:
    """Return the name under which a row has a field.

    It may differ in case, unless another field has that name. It may also differ in punctuation, unless that is
    ambiguous, or a validator may look for the row's own spelling.
    """
    names = (*field.aliases, field.name)
    if (exact := next((name for name in names if name in row), None)) is not None:
        return exact
    wanted = set(map(letters_of, names))
    similar = [
        name
        for name in row
        if (letters_of(name) in wanted or name.upper() == field.name.upper())
        and all(name not in other.read_names for other in record.fields)
    ]
    if not similar:
        return None
    if by_case := [name for name in similar if name.upper() in map(str.upper, names)]:
        return by_case[0]
    has_rival = any(other is not field and letters_of(other.name) in wanted for other in record.fields)
    return None if len(similar) > 1 or has_rival or record.has_validator else similar[0]


def _parsed(value: Any) -> Any:
    """Return the value of JSON text, or else the value itself."""
    if type(value) is str:
        with suppress(*UNDECODABLE):
            return DECODER.decode(value)
    return value


def _name(accepted: Accepted) -> str:
    if accepted.kind == "enum":
        return f"{' or '.join(map(repr, accepted.values)):.200}"
    return type_name(TypeShape(accepted.kind))
