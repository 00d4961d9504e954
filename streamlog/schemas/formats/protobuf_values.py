"""Convert Protobuf messages to and from plain values.

unset number, string, ...    its zero value; None if the field tracks presence, as `optional` does
unset message                None
enum                         the name, or the number as a string if the schema lacks it
well-known types             Timestamp, Date, TimeOfDay, Decimal, Struct and the wrappers become Python values
time that Python lacks       its fields, as for a Date without a year, 24:00 or a leap second
"""

from collections.abc import Callable, Mapping
from datetime import time, timedelta
from decimal import Decimal
from functools import cached_property, partial
from operator import attrgetter
from typing import Any, Final, NamedTuple

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError

from streamlog.dates import date, datetime
from streamlog.errors import SerializationError
from streamlog.errors.wording import did_you_mean
from streamlog.schemas.formats.expansion import Expansion, Nested
from streamlog.schemas.formats.naive_times import as_instant
from streamlog.schemas.formats.parsed import Codec
from streamlog.values.numbers import PRECISION_MAX, decimal_from_bytes
from streamlog.values.shapes import (
    Convert,
    Field,
    Misfit,
    TypeShape,
    from_json,
    unexpected,
)
from streamlog.values.times import EPOCH

_DEPTH_MAX: Final = 100
"""The levels of messages that the `protobuf` library parses. An entry of a map is a message too."""
_TIMES: Final = ("date", "time", "timestamp")
_KINDS: Final = {
    FieldDescriptor.CPPTYPE_BOOL: "boolean",
    FieldDescriptor.CPPTYPE_INT32: "int",
    FieldDescriptor.CPPTYPE_UINT32: "long",
    FieldDescriptor.CPPTYPE_INT64: "long",
    FieldDescriptor.CPPTYPE_UINT64: "ulong",
    FieldDescriptor.CPPTYPE_FLOAT: "double",
    FieldDescriptor.CPPTYPE_DOUBLE: "double",
    FieldDescriptor.CPPTYPE_ENUM: "string",
    FieldDescriptor.CPPTYPE_STRING: "string",
}


def is_repeated(field: Any) -> bool:
    """Return whether a field is repeated, in any supported version of `protobuf`."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)


def is_required(field: Any) -> bool:
    """Return whether a field is required, in any supported version of `protobuf`."""
    return bool(field.is_required if hasattr(field, "is_required") else field.label == field.LABEL_REQUIRED)


def is_map(field: Any) -> bool:
    """Return whether a field is a map."""
    return field.message_type is not None and field.message_type.GetOptions().map_entry


class _WellKnown(NamedTuple):
    kind: str
    python: Any
    read: Convert
    write: Callable[[Any, Any], object]


def _write_timestamp(message: Any, value: datetime) -> None:
    since = as_instant(value) - EPOCH
    message.seconds, message.nanos = since.days * 86_400 + since.seconds, since.microseconds * 1000


def _write_date(message: Any, value: date) -> None:
    message.year, message.month, message.day = value.year, value.month, value.day


def _write_time(message: Any, value: time) -> None:
    message.hours, message.minutes, message.seconds = value.hour, value.minute, value.second
    message.nanos = value.microsecond * 1000


def _write_decimal(message: Any, value: Decimal | int) -> None:
    sign, digits, exponent = Decimal(value).as_tuple()
    if not isinstance(exponent, int):
        raise unexpected("a finite Decimal", value)
    if max(len(digits), abs(exponent)) > PRECISION_MAX:
        raise unexpected(f"a Decimal with at most {PRECISION_MAX:,} digits", value)
    number = int(Decimal((sign, digits, 0)))
    message.value = number.to_bytes((number.bit_length() + 8) // 8, "big", signed=True)
    message.precision, message.scale = len(digits), -exponent


def _read_decimal(message: Any) -> Decimal:
    return decimal_from_bytes(message.value, message.scale)


_WRAPPERS: Final = {
    "Bool": "boolean", "Int32": "int", "UInt32": "long", "Int64": "long", "UInt64": "ulong", "Float": "double",
    "Double": "double", "String": "string", "Bytes": "bytes",
}  # fmt: skip
_WELL_KNOWN: Final[dict[str, _WellKnown]] = {
    "google.protobuf.Timestamp": _WellKnown(
        "timestamp",
        datetime,
        lambda message: EPOCH + timedelta(0, message.seconds, message.nanos // 1000),
        _write_timestamp,
    ),
    "google.type.Date": _WellKnown(
        "date",
        date,
        lambda message: date(message.year, message.month, message.day) if message.ByteSize() else None,
        _write_date,
    ),
    "google.type.TimeOfDay": _WellKnown(
        "time",
        time,
        lambda message: time(message.hours, message.minutes, message.seconds, message.nanos // 1000),
        _write_time,
    ),
    "confluent.type.Decimal": _WellKnown("decimal", (Decimal, int), _read_decimal, _write_decimal),
    **{
        f"google.protobuf.{name}": _WellKnown(
            "any",
            object,
            json_format.MessageToDict,
            lambda message, value: json_format.ParseDict(value, message),
        )
        for name in ("Struct", "Value", "ListValue")
    },
    **{
        f"google.protobuf.{name}Value": _WellKnown(
            kind, object, attrgetter("value"), lambda message, value: setattr(message, "value", value)
        )
        for name, kind in _WRAPPERS.items()
    },
}


class MessageCodec(Codec):
    """Converts the values of one message type."""

    def __init__(self, descriptor: Any) -> None:
        self.descriptor = descriptor
        self._class = message_factory.GetMessageClass(descriptor)
        self._readers: dict[str, Convert] = {}
        self._read = self._reader(descriptor)

    def decode(self, data: bytes, start: int) -> Any:
        return self._read(self._class.FromString(data[start:]))

    def encode(self, value: Any) -> bytes:
        message: Any = self._class()
        _fill(message, value)
        if not message.IsInitialized():
            raise Misfit("it is required", message.FindInitializationErrors()[0])
        return self.serialized(message)

    def serialized(self, message: Any) -> bytes:
        """Return the bytes of a message. Raise Misfit if it is nested too deeply to be parsed."""
        data: bytes = message.SerializeToString(deterministic=True)
        if len(data) >= _DEPTH_MAX and self._may_be_too_deep:
            try:
                self._class.FromString(data)
            except DecodeError:
                raise Misfit(f"it has more than {_DEPTH_MAX} levels of messages and map entries") from None
        return data

    @cached_property
    def _may_be_too_deep(self) -> bool:
        level = {self.descriptor}
        for _ in range(_DEPTH_MAX):
            level = {field.message_type for message in level for field in message.fields} - {None}
        return bool(level)

    def encode_json(self, document: Any) -> bytes:
        return self.encode(_message_from_json(self.descriptor, document))

    def _reader(self, descriptor: Any) -> Convert:
        name = descriptor.full_name
        if name in _WELL_KNOWN:
            known = _WELL_KNOWN[name]
            return partial(self._read_time, known.read) if known.kind in _TIMES else known.read
        if name not in self._readers:
            fields: list[tuple[str, Convert]] = []
            self._readers[name] = lambda message: {key: read(message) for key, read in fields}
            fields += [(field.name, self._field_reader(field)) for field in descriptor.fields]
        return self._readers[name]

    def _read_time(self, read: Convert, message: Any) -> Any:
        try:
            return read(message)
        except ValueError, OverflowError:
            self.has_read_raw_values = True
            return {field.name: getattr(message, field.name) for field in message.DESCRIPTOR.fields}

    def _element_reader(self, field: Any) -> Convert | None:
        if field.enum_type is None:
            return None if field.message_type is None else self._reader(field.message_type)
        names = _enum_names(field)
        return lambda number: names.get(number) or str(number)

    def _field_reader(self, field: Any) -> Convert:
        name, get = field.name, attrgetter(field.name)
        if is_map(field):
            read = self._element_reader(field.message_type.fields_by_name["value"]) or (
                lambda element: element
            )
            return lambda message: {_key_text(key): read(item) for key, item in sorted(get(message).items())}
        convert = self._element_reader(field)
        if is_repeated(field):
            return lambda message: list(get(message) if convert is None else map(convert, get(message)))
        value: Convert = get if convert is None else lambda message: convert(get(message))
        if _is_nullable(field):
            return lambda message: value(message) if message.HasField(name) else None
        return value

    @cached_property
    def shape(self) -> TypeShape:
        return self._shape(self.descriptor, Expansion().nested)

    def _shape(self, descriptor: Any, nested: Nested) -> TypeShape:
        name = descriptor.full_name
        if name in _WELL_KNOWN:
            return TypeShape(_WELL_KNOWN[name].kind)
        return nested(name, len(descriptor.fields), partial(self._record_shape, descriptor))

    def _record_shape(self, descriptor: Any, nested: Nested) -> TypeShape:
        name = descriptor.full_name
        defaults = self._reader(descriptor)(message_factory.GetMessageClass(descriptor)())
        fields = []
        for field in descriptor.fields:
            element = field.message_type.fields_by_name["value"] if is_map(field) else field
            if element.message_type is not None:
                shape = self._shape(element.message_type, nested)
            elif element.enum_type is not None:
                shape = TypeShape("string", symbols=tuple(sorted(_enum_names(element).items())))
            else:
                shape = _scalar_shape(element)
            if is_repeated(field):
                shape = TypeShape("map" if is_map(field) else "array", shape)
            identity = field.number, name.removeprefix(f"{descriptor.file.package}.")
            fields.append(Field(field.name, shape, defaults[field.name], _is_nullable(field), (), *identity))
        return TypeShape("record", fields=tuple(fields))


def _enum_names(field: Any) -> dict[int, str]:
    return {value.number: value.name for value in reversed(field.enum_type.values)}


def _scalar_shape(field: Any) -> TypeShape:
    return TypeShape("bytes" if field.type == field.TYPE_BYTES else _KINDS[field.cpp_type])


def _message_from_json(descriptor: Any, value: Any) -> Any:
    """Convert JSON to a plain value. Unlike a shape, a descriptor also describes recursive messages."""
    if (known := _WELL_KNOWN.get(descriptor.full_name)) is not None:
        return _scalar_from_json(TypeShape(known.kind), value)
    for field in descriptor.fields if isinstance(value, dict) else ():
        try:
            if value.get(field.name) is not None:
                value[field.name] = _field_from_json(field, value[field.name])
        except Misfit as error:
            raise error.within(field.name) from None
    return value


def _field_from_json(field: Any, value: Any) -> Any:
    if is_map(field) and isinstance(value, dict):
        element = field.message_type.fields_by_name["value"]
        return {key: _field_from_json(element, item) for key, item in value.items()}
    if field.message_type is None:
        convert = partial(_scalar_from_json, _scalar_shape(field))
    else:
        convert = partial(_message_from_json, field.message_type)
    return list(map(convert, value)) if is_repeated(field) and isinstance(value, list) else convert(value)


def _scalar_from_json(shape: TypeShape, value: Any) -> Any:
    convert = from_json(shape)
    return value if convert is None else convert(value)


def _is_nullable(field: Any) -> bool:
    return bool(field.has_presence and not field.has_default_value)


def _key_text(key: object) -> str:
    return str(key).lower() if isinstance(key, bool) else str(key)


def _fill(message: Any, value: Any) -> None:
    """Set an empty message to a plain value. Raise Misfit if it does not match."""
    descriptor = message.DESCRIPTOR
    message.SetInParent()
    known = _WELL_KNOWN.get(descriptor.full_name)
    if known is not None and not (known.kind in _TIMES and type(value) is dict):
        if not isinstance(value, known.python):
            raise unexpected(f"a {known.kind}", value)
        known.write(message, value)
        return
    if not isinstance(value, Mapping):
        raise unexpected("a dict", value)
    for name, item in value.items():
        field = descriptor.fields_by_name.get(name)
        if field is None:
            hint = did_you_mean(str(name), list(descriptor.fields_by_name))
            raise Misfit(f"{descriptor.full_name} has no such field{hint}", str(name))
        try:
            if item is not None:
                _set(message, field, item)
        except Misfit as error:
            raise error.within(name) from None
        except SerializationError:
            raise
        except (TypeError, ValueError, json_format.ParseError) as error:
            raise Misfit(f"{item!r:.60} does not fit: {error}", name) from None


def _set(message: Any, field: Any, value: Any) -> None:
    target = getattr(message, field.name)
    if field.containing_oneof is not None and (other := message.WhichOneof(field.containing_oneof.name)):
        raise Misfit(f"it is in the same oneof as {other!r}, which is also set")
    if is_map(field):
        if not isinstance(value, Mapping):
            raise unexpected("a dict", value)
        key_field, value_field = (field.message_type.fields_by_name[name] for name in ("key", "value"))
        for key, item in value.items():
            if isinstance(key, str) and key_field.type != key_field.TYPE_STRING:
                key = key == "true" if key in ("true", "false") else int(key)
            if value_field.message_type is None:
                target[key] = _scalar(value_field, item)
            else:
                _fill(target[key], item)
    elif is_repeated(field):
        if not isinstance(value, (list, tuple)):
            raise unexpected("a list", value)
        for item in value:
            if field.message_type is None:
                target.append(_scalar(field, item))
            else:
                _fill(target.add(), item)
    elif field.message_type is not None:
        _fill(target, value)
    else:
        setattr(message, field.name, _scalar(field, value))


def _scalar(field: Any, value: Any) -> Any:
    if value is None or isinstance(value, bool) != (field.type == field.TYPE_BOOL):
        raise unexpected(f"a value of the type {_KINDS[field.cpp_type]}", value)
    if field.enum_type is None or not isinstance(value, str):
        return value
    if value in field.enum_type.values_by_name:
        return field.enum_type.values_by_name[value].number
    if not value.removeprefix("-").isdecimal():
        raise unexpected(f"one of {', '.join(field.enum_type.values_by_name):.200}", value)
    return int(value)
