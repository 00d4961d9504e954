"""Shapes: the types of a schema's values, independent of its format.

SQL, Arrow and the sinks derive their column types from shapes, and SQL derives schemas from them.

    kind                      Python value
    boolean, string, bytes    bool, str, bytes
    int, long, ulong, double  int of 32, 64 and 64 unsigned bits, float
    decimal, uuid             Decimal, UUID
    date, time                date, time
    timestamp, local          datetime in UTC, naive datetime
    array, map, record        list, dict, dict
    any                       a union of different kinds, or the repetition of a recursive type
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, time, timedelta
from decimal import Decimal, InvalidOperation
from functools import cached_property
from typing import Any, Final
lazy from base64 import b64decode

import msgspec
from msgspec.structs import replace

from streamlog.dates import datetime
from streamlog.values.numbers import DECODER, ENCODER, NON_FINITE, with_finite_numbers
from streamlog.values.times import EPOCH, date_of, time_of, timestamp_of
lazy from streamlog.values.branches import Branch

Convert = Callable[[Any], Any]

_encode: Final = ENCODER.encode
decode_exactly: Final = DECODER.decode


class Misfit(ValueError):
    """A value does not match its schema. `path` is filled in while the exception propagates."""

    def __init__(self, problem: str, *path: str | int) -> None:
        super().__init__(problem)
        self.path = list(path)

    def within(self, step: str | int) -> Misfit:
        """Prepend the field or index that contains the value, and return the exception."""
        self.path.insert(0, step)
        return self

    def __str__(self) -> str:
        where = "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in self.path)
        return f"field {where.removeprefix('.')!r}: {self.args[0]}" if where else str(self.args[0])


def unexpected(expected: str, value: object) -> Misfit:
    """Create the error for a value of the wrong type."""
    return Misfit(
        f"expected {expected}, got {'None' if value is None else f'{type(value).__name__} {value!r:.60}'}"
    )


class Field(msgspec.Struct, frozen=True):
    """A field of a record."""

    name: str
    shape: TypeShape
    default: Any = None
    is_nullable: bool = True
    aliases: tuple[str, ...] = ()
    number: int | None = None
    """The number that identifies a Protobuf field across versions."""
    message: str | None = None
    """The Protobuf message that has the field. The number means something else in other messages."""
    is_required: bool = False
    """Whether the class of a declared topic rejects a record that lacks the field."""


class TypeShape(msgspec.Struct, frozen=True, dict=True):
    """A type. `element` belongs to arrays and maps, `fields` to records, and `precision` to decimals."""

    kind: str
    element: TypeShape | None = None
    fields: tuple[Field, ...] = ()
    precision: int | None = None
    scale: int | None = None
    per_second: int | None = None
    """The unit of the integer as which Avro stores a time or timestamp."""
    symbols: tuple[tuple[int, str], ...] = ()
    """The numbers and names of a Protobuf enum, whose kind is `string`."""
    written: TypeShape | msgspec.UnsetType = msgspec.UNSET
    """The type that a class writes, if that is not the column's own; see `written_shapes`.

    Unless this field is set, it is not encoded, because the digest of a stored shape must not change.
    """

    @property
    def actual(self) -> TypeShape:
        """The type that a class gives an untyped part, if that is known, and otherwise this shape."""
        return self.written if self.kind == "any" and self.written else self

    def mapped(self, change: Callable[[TypeShape], TypeShape]) -> TypeShape:
        """Apply a function to each nested shape, and then to this one."""
        fields = tuple(replace(field, shape=field.shape.mapped(change)) for field in self.fields)
        return change(replace(self, fields=fields, element=self.element and self.element.mapped(change)))

    def has_message_of(self, field: Field) -> bool:
        """Return whether this record is a version of the Protobuf message that a field belongs to."""
        return field.message is not None and (not self.fields or self.fields[0].message == field.message)

    def default_of(self, wanted: Field) -> Any:
        """Return the value of a field that this record lacks. Other messages do not get Protobuf's zeros."""
        is_other = self.fields and self.fields[0].message and not self.has_message_of(wanted)
        return None if is_other else wanted.default

    def contains(self, *kinds: str) -> bool:
        """Return whether this shape, or any that is nested in it, has one of the kinds."""
        if self.kind in kinds or (self.element is not None and self.element.contains(*kinds)):
            return True
        return any(field.shape.contains(*kinds) for field in self.fields)

    def counterpart(self, wanted: Field) -> Field | None:
        """Return the field of this record that corresponds to a field of another version."""
        index = self._index
        if self.has_message_of(wanted):
            return index.get(("number", wanted.number))
        keys = [*(("name", name) for name in (wanted.name, *wanted.aliases)), ("alias", wanted.name)]
        return next((index[key] for key in keys if key in index), None)

    def field_named(self, name: str) -> Field | None:
        """Return a record's field, preferring an exact match of the name to one in another letter case."""
        return self._index.get(("name", name)) or self._index.get(("upper", name.upper()))

    @cached_property
    def _index(self) -> dict[tuple[str, object], Field]:
        """The first field for each name, alias and number."""
        index: dict[tuple[str, object], Field] = {}
        for field in reversed(self.fields):
            index["name", field.name] = index["upper", field.name.upper()] = index["number", field.number] = (
                field
            )
            index.update({("alias", alias): field for alias in field.aliases})
        return index


ANY: Final = TypeShape("any")


class Deferred(TypeShape, frozen=True, kw_only=True):
    """A recursive or oversized type. Its kind is `any`, but its values are still converted between versions."""

    expand: Callable[[], TypeShape]
    """Returns one level of the type, in which the records are deferred again."""
    is_sparse: bool = False
    """Whether values may omit fields and have undeclared ones, as in JSON."""


def without_deferred(shape: TypeShape) -> TypeShape:
    """Replace the deferred types within a shape with plain `any`."""
    return shape.mapped(lambda part: ANY if isinstance(part, Deferred) else part)


def without_symbols(shape: TypeShape) -> TypeShape:
    """Replace the enums within a shape with plain strings, and deferred types, which may have some, with `any`."""
    return without_deferred(shape).mapped(lambda part: replace(part, symbols=()))


def either(shapes: Iterable[TypeShape]) -> TypeShape:
    """Return the shape of a value that has any one of several shapes. Records contribute all their fields."""
    first, *others = [*shapes] or [ANY]
    if any(other != first for other in others):  # the numbers of different enums are unrelated
        first, *others = map(without_symbols, (first, *others))
    if all(other == first for other in others):
        return first
    kinds = {first.kind, *(other.kind for other in others)}
    if kinds == {"record"}:
        fields: dict[str, list[Field]] = {}
        for field in (field for shape in (first, *others) for field in shape.fields):
            fields.setdefault(field.name, []).append(field)
        merged = [Field(name, either(field.shape for field in same)) for name, same in fields.items()]
        return TypeShape("record", fields=tuple(merged))
    if len(kinds) == 1 and any(shape.per_second for shape in (first, *others)):
        return TypeShape(first.kind)
    return TypeShape("long") if kinds == {"int", "long"} else ANY


_DIGITS: Final = {"int": 10, "long": 19, "ulong": 20}


def widened(shape: TypeShape, other: TypeShape, keeps_names: bool = False) -> TypeShape:
    """Return the common type of two versions: `shape`, widened to hold the corresponding values of `other`.

    If there is no such type, the result is `shape`. If `keeps_names` is true, records also get the fields
    whose names only `other` has.
    """
    kinds = {shape.kind, other.kind}
    if shape == other:
        return shape
    if kinds == {"record"}:
        pairs = [(field, other.counterpart(field)) for field in shape.fields]
        fields = [
            field if old is None else replace(field, shape=widened(field.shape, old.shape, keeps_names))
            for field, old in pairs
        ]
        names = {field.name.upper() for field in fields}
        fields += [field for field in other.fields if keeps_names and field.name.upper() not in names]
        return replace(shape, fields=tuple(fields))
    if shape.element is not None and other.element is not None:
        return replace(shape, element=widened(shape.element, other.element, keeps_names))
    if "array" in kinds and "map" not in kinds and "any" not in kinds:  # Protobuf's `repeated`
        return TypeShape("array", widened(shape.element or shape, other.element or other, keeps_names))
    if not kinds <= {*_DIGITS, "double", "decimal"} or kinds == {"double", "decimal"}:
        return shape
    if len(kinds) == 1 and "decimal" not in kinds:
        return shape
    if "double" in kinds or kinds == {"int", "long"}:
        return shape if shape.kind in ("double", "long") and other.kind != "double" else other
    digits = [(_DIGITS.get(side.kind, side.precision), side.scale or 0) for side in (shape, other)]
    if not all(precision for precision, _ in digits):
        return TypeShape("decimal")
    scale = max(scale for _, scale in digits)
    whole = max((precision or 0) - scale for precision, scale in digits)
    return TypeShape("decimal", precision=whole + scale, scale=scale)


def may_be_versions(first: TypeShape, second: TypeShape) -> bool:
    """Return whether values of two shapes can be equal after conversion."""
    if first.kind == second.kind == "record":
        return any(map(second.counterpart, first.fields))
    kinds = first.kind, second.kind
    return (
        len(set(kinds)) == 1
        or set(kinds) <= set(_DIGITS)
        or kinds in _PROMOTIONS
        or kinds[::-1] in _PROMOTIONS
    )


# -- reading a value as another version ------------------------------------------------------------------


def _text(value: Any) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


_PROMOTIONS: Final[dict[tuple[str, str], Convert]] = {
    **{(kind, "double"): float for kind in ("int", "long", "ulong")},
    **{(kind, "decimal"): Decimal for kind in ("int", "long", "ulong")},
    **{(kind, "string"): _text for kind in ("bytes", "int", "long")},
    **{(kind, "boolean"): bool for kind in ("int", "long", "ulong")},
    **{("boolean", kind): int for kind in ("int", "long", "ulong")},
    ("string", "bytes"): str.encode,
    ("any", "decimal"): lambda value: Decimal(str(value)),
    ("local", "timestamp"): lambda value: value.replace(tzinfo=UTC),
    ("timestamp", "local"): lambda value: value.replace(tzinfo=None),
    ("date", "timestamp"): lambda value: datetime.combine(value, time(), UTC),
    ("date", "local"): lambda value: datetime.combine(value, time()),
    ("int", "date"): lambda days: EPOCH.date() + timedelta(days),
    **{("date", kind): lambda value: (value - EPOCH.date()).days for kind in ("int", "long")},
}
_TIMES: Final = ("time", "timestamp", "local")


def _of_integer(kind: str, per_second: int) -> Convert:
    def convert(number: int) -> Any:
        found = EPOCH + timedelta(microseconds=number * 1_000_000 // per_second)
        return (
            found if kind == "timestamp" else found.time() if kind == "time" else found.replace(tzinfo=None)
        )

    return convert


def _as_integer(per_second: int) -> Convert:
    def convert(value: datetime | time) -> int:
        found = value if isinstance(value, datetime) else datetime.combine(EPOCH, value)
        return (found.replace(tzinfo=UTC) - EPOCH) // timedelta(microseconds=1) * per_second // 10**6

    return convert


def _by_number(source: TypeShape, target: TypeShape) -> Convert:
    """Convert between Protobuf enums and integers. A name that the target lacks is kept."""
    numbers: Any = {name: number for number, name in source.symbols}
    names = dict(target.symbols)
    if not names:
        kind = bool if target.kind == "boolean" else int
        return lambda value: kind(int(numbers.get(value, value)))
    names = {number: name for number, name in source.symbols if name not in names.values()} | names
    return lambda value: names.get(number := int(numbers.get(value, value))) or str(number)


def _lenient(convert: Convert) -> Convert:
    """Leave a value that cannot be converted as it is, so that only its own column reports it."""

    def lenient(value: Any) -> Any:
        try:
            return convert(value)
        except ValueError, ArithmeticError, TypeError, AttributeError:
            return value

    return lenient


def conversion(source: TypeShape, target: TypeShape) -> Convert | None:
    """Return the function that converts non-null values to another version's shape, or None if they have it.

    UUIDs become strings, because no table has a type for them.
    """
    if source.kind == "uuid":
        return str
    if source == target and not source.contains("uuid"):
        return None
    if isinstance(source, Deferred) or isinstance(target, Deferred):
        return _DeferredConversion(source, target)
    if source.kind == target.kind == "record":
        readers = [(field.name, field_reader(source, field)) for field in target.fields]
        return lambda value: _like(value, {name: read(value) for name, read in readers})
    if target.kind == "array" and source.kind not in ("array", "map", "any"):
        single = conversion(source, target.element or ANY)
        return lambda value: [value if single is None else single(value)]
    if source.kind == target.kind and source.element is not None and target.element is not None:
        return each_item(source.kind, conversion(source.element, target.element))
    convert = _PROMOTIONS.get((source.kind, target.kind))
    if source.kind in ("int", "long") and target.kind in _TIMES and target.per_second:
        convert = _of_integer(target.kind, source.per_second or target.per_second)
    elif source.kind in _TIMES and target.kind in ("int", "long") and source.per_second:
        convert = _as_integer(target.per_second or source.per_second)
    elif (source.symbols or target.symbols) and all(
        side.symbols or side.kind in (*_DIGITS, "boolean") for side in (source, target)
    ):
        convert = _by_number(source, target)
    return convert and _lenient(convert)


class _DeferredConversion:
    """Converts values of any depth without recursion. Fields that the target lacks are kept, as `any` holds them."""

    def __init__(self, source: TypeShape, target: TypeShape) -> None:
        self._source, self._target = source, target
        self._is_sparse = any(isinstance(side, Deferred) and side.is_sparse for side in (source, target))
        self._expansions: dict[object, TypeShape] = {}
        self._pairs: dict[tuple[int, int], list[tuple[Field | None, Field]]] = {}

    def __call__(self, value: Any) -> Any:
        result = [value]
        pending: list[tuple[Any, Any, TypeShape, TypeShape]] = [(result, 0, self._source, self._target)]
        while pending:
            parent, key, source, target = pending.pop()
            if (value := parent[key]) is None:
                continue
            source, target = self._expanded(source), self._expanded(target)
            if source.kind == target.kind == "record":
                parent[key] = (
                    self._record(value, source, target, pending) if isinstance(value, dict) else value
                )
            elif source.element and target.element and isinstance(value, (list, dict)):
                parent[key] = items = value.copy()
                keys = items if isinstance(items, dict) else range(len(items))
                pending += [(items, each, source.element, target.element) for each in keys]
            elif convert := conversion(source, target):
                parent[key] = convert(value)
        return result[0]

    def _expanded(self, shape: TypeShape) -> TypeShape:
        if not isinstance(shape, Deferred):
            return shape
        return self._expansions.get(shape.expand) or self._expansions.setdefault(shape.expand, shape.expand())

    def _record(self, value: dict[str, Any], source: TypeShape, target: TypeShape, pending: list[Any]) -> Any:
        """Rename and add a record's fields, and append those that remain to be converted to `pending`."""
        if (key := (id(source), id(target))) not in self._pairs:
            self._pairs[key] = [(source.counterpart(field), field) for field in target.fields]
        record, others = _like(value, dict(value) if self._is_sparse else {}), dict(value)
        for old, new in self._pairs[key]:
            if old is not None and old.name in value:
                others.pop(old.name, None)
                if old.message and new.shape.kind == "array" != old.shape.kind:
                    record[new.name] = field_reader(source, new)(value)
                else:
                    record[new.name] = value[old.name]
                    pending.append((record, new.name, old.shape, new.shape))
            elif new.default is not None or not self._is_sparse:
                record.setdefault(new.name, source.default_of(new))
        for name, item in others.items():
            record.setdefault(name, item)
        return record


def _like(record: dict[str, Any], fields: dict[str, Any]) -> dict[str, Any]:
    return Branch(record.name, fields) if type(record) is Branch else fields


def field_reader(record: TypeShape, wanted: Field) -> Convert:
    """Return a function that reads a field of another version from a value of the shape `record`."""
    default, found = record.default_of(wanted), record.counterpart(wanted)
    if found is None:
        return lambda value: default
    source = found.shape if found.message == wanted.message else without_symbols(found.shape)
    name, convert = found.name, conversion(source, wanted.shape)
    if convert is None:
        return lambda value: value.get(name, default)
    if found.message and wanted.shape.kind == "array" != found.shape.kind:
        absent = found.default  # Protobuf does not store it
        return lambda value: [] if (item := value.get(name)) in (None, absent) else convert(item)
    return lambda value: None if (item := value.get(name, default)) is None else convert(item)


def field_column(record: TypeShape, wanted: Field, values: list[Any]) -> list[Any]:
    """Apply `field_reader` to many values, of which none is None."""
    found, default = record.counterpart(wanted), wanted.default
    if found is None or conversion(found.shape, wanted.shape) is not None:
        return list(map(field_reader(record, wanted), values))
    name = found.name
    return [value.get(name, default) for value in values]


def each_item(kind: str, convert: Convert | None) -> Convert | None:
    """Extend a function to the elements of an array or map."""
    if convert is None:
        return None

    def converted(items: Iterable[tuple[Any, Any]]) -> Iterator[tuple[Any, Any]]:
        for key, item in items:
            try:
                yield key, None if item is None else convert(item)
            except Misfit as error:
                raise error.within(key) from None

    if kind == "map":
        return lambda value: dict(converted(value.items())) if isinstance(value, dict) else value
    return lambda value: (
        [item for _, item in converted(enumerate(value))] if isinstance(value, list) else value
    )


# -- JSON ------------------------------------------------------------------------------------------------


def to_json(value: Any, shape: TypeShape | None = None) -> bytes:
    """Encode a decoded value as JSON. Numbers that JSON lacks become strings, such as "NaN"."""
    data = _encode(value)
    if b"null" in data and (shape is None or shape.contains("double", "any")):
        return _encode(with_finite_numbers(value))
    return data


def from_json(shape: TypeShape, is_lenient: bool = False) -> Convert | None:
    """Return the function that converts the result of `decode_exactly` to a shape, or None if it has it.

    The function raises `Misfit` for a malformed string, unless `is_lenient` is true. It leaves other
    mismatches to the format's encoder.
    """
    if shape.element is not None:
        return each_item(shape.kind, from_json(shape.element, is_lenient))
    if shape.kind != "record":
        found = _FROM_JSON.get(shape.kind)
        return _lenient(found) if found and is_lenient else found
    converters = [
        (field.name, convert) for field in shape.fields if (convert := from_json(field.shape, is_lenient))
    ]

    def record(value: Any) -> Any:
        for name, convert in converters if isinstance(value, dict) else ():
            if value.get(name) is not None:
                try:
                    value[name] = convert(value[name])
                except Misfit as error:
                    raise error.within(name) from None
        return value

    return record if converters else None


def with_defaults(shape: TypeShape) -> Convert | None:
    """Return the function that adds the defaults of the properties that JSON objects omit, if there are any."""
    if isinstance(shape, Deferred):
        return _DeferredConversion(shape, shape)
    if shape.element is not None:
        return each_item(shape.kind, with_defaults(shape.element))
    defaults = {field.name: field.default for field in shape.fields if field.default is not None}
    nested = [(field.name, fill) for field in shape.fields if (fill := with_defaults(field.shape))]

    def record(value: Any) -> Any:
        if isinstance(value, dict):
            value = value | {name: default for name, default in defaults.items() if name not in value}
            value.update({name: fill(value[name]) for name, fill in nested if name in value})
        return value

    return record if defaults or nested else None


def with_floats(value: Any) -> Any:
    """Replace the decimals that `decode_exactly` has created with floats."""
    if isinstance(value, dict):
        return {name: with_floats(item) for name, item in value.items()}
    if isinstance(value, list):
        return [with_floats(item) for item in value]
    return float(value) if isinstance(value, Decimal) else value


def _parser(expected: str, parse: Convert, of_integer: Convert | None = None) -> Convert:
    def convert(value: Any) -> Any:
        try:
            if isinstance(value, str):
                return parse(value)
            return of_integer(value) if of_integer is not None and type(value) is int else value
        except ValueError, OverflowError, InvalidOperation:
            raise unexpected(expected, value) from None

    return convert


def _timestamp(text: str) -> datetime:
    found = timestamp_of(text)
    return found.replace(tzinfo=UTC) if found.tzinfo is None else found


def _double(value: Any) -> Any:
    return float(value) if isinstance(value, Decimal) or value in NON_FINITE else value


def _integer(value: Any) -> Any:
    if not isinstance(value, Decimal):
        return value
    return int(value) if value.adjusted() < 40 and value == value.to_integral_value() else float(value)


_FROM_JSON: Final[dict[str, Convert]] = {
    "any": with_floats,
    "double": _double,
    **dict.fromkeys(("int", "long", "ulong"), _integer),
    "bytes": _parser("base64", lambda text: b64decode(text, validate=True)),
    "decimal": _parser("a decimal number", Decimal, Decimal),
    # The integer forms are those of Kafka Connect.
    "date": _parser("an ISO 8601 date", date_of, lambda days: EPOCH.date() + timedelta(days)),
    "time": _parser(
        "an ISO 8601 time",
        time_of,
        lambda ms: (EPOCH + timedelta(milliseconds=ms)).time(),
    ),
    "timestamp": _parser("an ISO 8601 timestamp", _timestamp, lambda ms: EPOCH + timedelta(milliseconds=ms)),
    "local": _parser("an ISO 8601 timestamp", lambda text: _timestamp(text).replace(tzinfo=None)),
}
