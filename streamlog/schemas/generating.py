"""Write the schema of a shape in each format, for the results of SQL queries. Every field is nullable."""

from base64 import b64encode
from typing import Any, Final

lazy from google.protobuf.descriptor_pb2 import FileDescriptorProto

from streamlog.schemas.formats.avro_names import NAME
from streamlog.schemas.formats.parsed import dumped
from streamlog.schemas.formats.parsing import parse, require_format
from streamlog.values.shapes import Field, Misfit, TypeShape

RECORD_NAME: Final = "Row"
_AVRO: Final[dict[str, Any]] = {
    **{kind: kind for kind in ("boolean", "int", "long", "double", "string", "bytes")},
    "date": {"type": "int", "logicalType": "date"},
    "time": {"type": "long", "logicalType": "time-micros"},
    "timestamp": {"type": "long", "logicalType": "timestamp-micros"},
}
_JSON: Final[dict[str, Any]] = {
    "boolean": {"type": "boolean"},
    "int": {"type": "integer", "connect.type": "int32"},
    "long": {"type": "integer", "connect.type": "int64"},
    "double": {"type": "number"},
    "string": {"type": "string"},
    "bytes": {"type": "string", "contentEncoding": "base64"},
    "date": {"type": "string", "format": "date"},
    "time": {"type": "string", "format": "time"},
    "timestamp": {"type": "string", "format": "date-time"},
}
_PROTOBUF: Final = {
    "boolean": "BOOL", "int": "INT32", "long": "INT64", "double": "DOUBLE", "string": "STRING", "bytes": "BYTES",
}  # fmt: skip
_PROTOBUF_IMPORTS: Final = {
    "date": ("google/type/date.proto", ".google.type.Date"),
    "time": ("google/type/timeofday.proto", ".google.type.TimeOfDay"),
    "timestamp": ("google/protobuf/timestamp.proto", ".google.protobuf.Timestamp"),
    "decimal": ("confluent/type/decimal.proto", ".confluent.type.Decimal"),
}


def schema_of(type: str, shape: TypeShape, previous: TypeShape | None = None) -> str:
    """Return the text of a schema. Raise Misfit if the format cannot express a field.

    Args:
        type: "AVRO", "JSON" or "PROTOBUF".
        shape: The shape, which must be a record for Protobuf.
        previous: The shape of the subject's latest version, whose Protobuf field numbers are kept.
    """
    require_format(type)
    if type == "AVRO":
        return dumped(_avro(shape, RECORD_NAME))
    if type == "JSON":
        return dumped({"title": RECORD_NAME, **_json(shape)})
    file = FileDescriptorProto(syntax="proto3")
    _fill_message(file, file.message_type.add(name=RECORD_NAME), f".{RECORD_NAME}", shape, previous)
    return parse(type, b64encode(file.SerializeToString()).decode()).text


def _checked(field: Field, format: str) -> Field:
    if not NAME.fullmatch(field.name):
        raise Misfit(f"{format} allows only letters, digits and underscores in a name; rename it with AS")
    return field


def _untyped(shape: TypeShape, format: str) -> Misfit:
    example = "DECIMAL(20, 4)" if shape.kind == "decimal" else "BIGINT or STRING"
    return Misfit(f"{format} needs an exact type; CAST it, for example to {example}")


def _avro(shape: TypeShape, name: str) -> Any:
    if shape.element is not None:
        child = "items" if shape.kind == "array" else "values"
        return {"type": shape.kind, child: ["null", _avro(shape.element, name)]}
    if shape.kind == "decimal" and shape.precision is not None:
        return {"type": "bytes", "logicalType": "decimal", "precision": shape.precision, "scale": shape.scale}
    if shape.kind in _AVRO:
        return _AVRO[shape.kind]
    if shape.kind != "record":
        raise _untyped(shape, "Avro")
    fields = []
    for field in shape.fields:
        try:
            type = _avro(_checked(field, "Avro").shape, f"{name}__{field.name}")
        except Misfit as error:
            raise error.within(field.name) from None
        fields.append({"name": field.name, "type": ["null", type], "default": None})
    return {"type": "record", "name": name, "fields": fields}


def _json(shape: TypeShape) -> dict[str, Any]:
    def nullable(inner: TypeShape) -> dict[str, Any]:
        schema = _json(inner)
        return schema and {**schema, "type": [schema["type"], "null"]}

    if shape.element is not None:
        is_array = shape.kind == "array"
        return {
            "type": "array" if is_array else "object",
            "items" if is_array else "additionalProperties": nullable(shape.element),
        }
    if shape.kind == "decimal":
        digits = {"connect.decimal.precision": str(shape.precision), "scale": str(shape.scale)}
        parameters = {} if shape.precision is None else {"connect.parameters": digits}
        return {"type": "number", "title": "org.apache.kafka.connect.data.Decimal", **parameters}
    if shape.kind == "record":
        properties = {field.name: nullable(field.shape) for field in shape.fields}
        return {"type": "object", "properties": properties, "additionalProperties": False}
    schema: dict[str, Any] = _JSON.get(shape.kind, {})
    return schema


def _fill_message(file: Any, message: Any, scope: str, shape: TypeShape, previous: TypeShape | None) -> None:
    before = {field.name: field for field in (previous.fields if previous else ()) if field.number}
    highest = max((field.number or 0 for field in before.values()), default=0)
    for field in shape.fields:
        old = before.get(field.name)
        highest += old is None
        try:
            added = message.field.add(
                name=_checked(field, "Protobuf").name, number=old.number if old else highest
            )
            _fill_field(file, message, scope, added, field.shape, old.shape if old else None)
        except Misfit as error:
            raise error.within(field.name) from None


def _fill_field(
    file: Any, message: Any, scope: str, field: Any, shape: TypeShape, previous: TypeShape | None
) -> None:
    name = "".join(part[:1].upper() + part[1:] for part in field.name.split("_"))
    field.label = field.LABEL_OPTIONAL if shape.element is None else field.LABEL_REPEATED
    typed, element = field, shape.element or shape
    if shape.kind == "map":
        entry = message.nested_type.add(name=f"{name}Entry", options={"map_entry": True})
        entry.field.add(name="key", number=1, label=field.LABEL_OPTIONAL, type=field.TYPE_STRING)
        field.type, field.type_name = field.TYPE_MESSAGE, f"{scope}.{entry.name}"
        typed = entry.field.add(name="value", number=2, label=field.LABEL_OPTIONAL)
    if element.kind in _PROTOBUF:
        typed.type = getattr(field, f"TYPE_{_PROTOBUF[element.kind]}")
        if shape.element is None:  # `optional`, so that NULL differs from zero
            field.proto3_optional, field.oneof_index = True, len(message.oneof_decl)
            message.oneof_decl.add(name=f"_{field.name}")
    elif element.kind in _PROTOBUF_IMPORTS:
        imported, typed.type_name = _PROTOBUF_IMPORTS[element.kind]
        typed.type = field.TYPE_MESSAGE
        file.dependency.extend({imported}.difference(file.dependency))
    elif element.kind == "record":
        nested = message.nested_type.add(name=f"{name}Struct")
        typed.type, typed.type_name = field.TYPE_MESSAGE, f"{scope}.{nested.name}"
        _fill_message(file, nested, typed.type_name, element, previous and (previous.element or previous))
    elif element.element is not None:
        raise Misfit(
            "Protobuf cannot nest an array or map directly in another; put the inner one in a STRUCT"
        )
    else:
        raise _untyped(element, "Protobuf")
