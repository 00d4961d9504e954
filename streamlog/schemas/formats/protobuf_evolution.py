"""Check whether one Protobuf schema can read the data of another.

Fields are matched by number, so they can be renamed, added and removed. Their types can change only within a
group that has the same encoding.

Source: the behavior of Confluent Schema Registry's Protobuf provider. Unlike that, this module also rejects
two changes that lose data: reading repeated numbers as a single one, and making a string or message required.
"""

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FieldDescriptorProto

from streamlog.schemas.formats.protobuf_values import is_map, is_repeated, is_required

_ENCODINGS: Final = {
    **dict.fromkeys(("int32", "int64", "uint32", "uint64", "bool", "enum"), "varint"),
    **dict.fromkeys(("sint32", "sint64"), "zigzag"),
    **dict.fromkeys(("string", "bytes"), "bytes"),
    **dict.fromkeys(("fixed32", "sfixed32"), "fixed32"),
    **dict.fromkeys(("fixed64", "sfixed64"), "fixed64"),
}


def file_problems(reader: Any, writer: Any) -> Iterator[str]:
    """Yield the reasons why one file descriptor cannot read the messages of another."""
    if reader.package != writer.package:
        yield f"the package is {writer.package!r} in the data, not {reader.package!r} (PACKAGE_CHANGED)"
    yield from _of_scope(reader.message_types_by_name, writer.message_types_by_name, set())


def _of_scope(read: Any, written: Any, seen: set[tuple[str, str]]) -> Iterator[str]:
    for name, message in written.items():
        if message.GetOptions().map_entry:
            continue
        if name in read:
            yield from message_problems(read[name], message, seen)
            yield from _of_scope(read[name].nested_types_by_name, message.nested_types_by_name, seen)
        else:
            yield f"message {message.full_name} is in the data, but not in the reader's schema (MESSAGE_REMOVED)"


def message_problems(reader: Any, writer: Any, seen: set[tuple[str, str]]) -> Iterator[str]:
    """Yield the reasons why one message descriptor cannot read another. `seen` holds the finished pairs."""
    if (reader.full_name, writer.full_name) in seen:
        return
    seen.add((reader.full_name, writer.full_name))
    read, written = reader.fields_by_number, writer.fields_by_number
    for field in reader.fields:
        if is_required(field) and not (field.number in written and is_required(written[field.number])):
            yield f"{_at(field)} is required, but may be absent from the data (REQUIRED_FIELD_ADDED)"
        if field.number in written:
            yield from _of_field(field, written[field.number], _at(field), seen)
    for field in (field for field in writer.fields if field.number not in read):
        oneof = _oneof(field)
        if is_required(field):
            yield f"{_at(field)} is required in the data, but was removed (REQUIRED_FIELD_REMOVED)"
        elif oneof and (
            oneof.name in reader.oneofs_by_name or any(field.number in read for field in oneof.fields)
        ):
            yield f"{_at(field)} was removed from the oneof {oneof.name} (ONEOF_FIELD_REMOVED)"
    for oneof in reader.oneofs:
        before = [written[field.number] for field in oneof.fields if field.number in written]
        if len({(_oneof(field) or field).name for field in before}) > 1:
            names = ", ".join(field.name for field in before)
            yield (
                f"the fields {names} of {writer.name} can be set together in the data, but not in the oneof "
                f"{oneof.name} (MULTIPLE_FIELDS_MOVED_TO_ONEOF)"
            )


def _of_field(reader: Any, writer: Any, where: str, seen: set[tuple[str, str]]) -> Iterator[str]:
    read, written = _type(reader), _type(writer)
    mismatch = f"{where} is written as {_shown(writer)} and cannot be read as {_shown(reader)}"
    encoding = _ENCODINGS.get(read, read)
    if encoding != _ENCODINGS.get(written, written):
        is_scalar = reader.message_type is None and writer.message_type is None
        yield f"{mismatch} (FIELD_{'SCALAR_' * is_scalar}KIND_CHANGED)"
    elif read == "map":
        for number in (1, 2):
            entry, old = reader.message_type.fields_by_number, writer.message_type.fields_by_number
            yield from _of_field(entry[number], old[number], where, seen)
    elif reader.message_type is not None:
        if _local_name(reader.message_type) != _local_name(writer.message_type):
            yield f"{mismatch} (FIELD_NAMED_TYPE_CHANGED)"
        else:
            yield from message_problems(reader.message_type, writer.message_type, seen)
    elif encoding != "bytes" and _is_label_changed(reader, writer):
        yield f"{mismatch} (FIELD_NUMERIC_LABEL_CHANGED)"


def _is_label_changed(reader: Any, writer: Any) -> bool:
    if is_repeated(reader) != is_repeated(writer):
        return bool(is_repeated(writer) or (writer.has_presence and _oneof(writer) is None))
    return is_required(writer) and not is_required(reader) and _oneof(reader) is None


def _oneof(field: Any) -> Any:
    """Return a field's oneof, unless it is the one that `optional` generates."""
    oneof = field.containing_oneof
    return (
        None
        if oneof is None or (len(oneof.fields) == 1 and oneof.name.lstrip("X") == f"_{field.name}")
        else oneof
    )


def _type(field: Any) -> str:
    return (
        "map" if is_map(field) else FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    )


def _shown(field: Any) -> str:
    if is_map(field):
        return "a map"
    label = "repeated " if is_repeated(field) else "required " if is_required(field) else ""
    return label + (_type(field) if field.message_type is None else str(field.message_type.full_name))


def _local_name(message: Any) -> str:
    return str(message.full_name.removeprefix(f"{message.file.package}."))


def _at(field: Any) -> str:
    return f"field {field.name!r} (number {field.number}) of {field.containing_type.name}"
