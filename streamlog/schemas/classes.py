"""Derive Avro and JSON schemas from classes, and create instances from plain values.

Python                         Avro
bool, int, float, str, bytes   boolean, long, double, string, bytes
Decimal                        decimal(38, 9), or as pydantic's `max_digits` and `decimal_places` specify
datetime, date, time, UUID     timestamp-micros, date, time-micros, uuid
paths, IP addresses, ZoneInfo  string
list, set, tuple[X, ...]       array
dict[str, X]                   map
Enum, Literal                  enum if the values are valid symbols, or else string or long
X | None                       a union, whose first branch matches the field's default
"""

from collections import abc
from collections.abc import Callable
from datetime import time
from decimal import Decimal
from enum import Enum
from functools import partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin
from uuid import UUID

import msgspec
lazy from pydantic.json_schema import GenerateJsonSchema

from streamlog.dates import date, datetime
from streamlog.errors import ConfigError
from streamlog.runtime.frozen_dates import real_class
from streamlog.schemas.formats.avro_names import NAME, Named, branch_name, definition_of, resolved
from streamlog.schemas.formats.avro_values import Checkers
from streamlog.values.class_fields import NO_DEFAULT, fields_of_class, has_fields
from streamlog.values.foreign_types import encode_hook, is_pydantic, pydantic_adapter, storing_defaults
from streamlog.values.pydantic_models import decode_hook
from streamlog.values.shapes import Misfit
from streamlog.values.text_classes import text_class_name

DRAFT: Final = "https://json-schema.org/draft/2020-12/schema"
_TIMESTAMP: Final = {"type": "long", "logicalType": "timestamp-micros"}
_SCALARS: Final[dict[Any, Any]] = {
    NoneType: "null",
    bool: "boolean",
    int: "long",
    float: "double",
    str: "string",
    bytes: "bytes",
    datetime: _TIMESTAMP,
    date: {"type": "int", "logicalType": "date"},
    time: {"type": "long", "logicalType": "time-micros"},
    UUID: {"type": "string", "logicalType": "uuid"},
}
_OF_PYDANTIC: Final[dict[str, Any]] = {
    **dict.fromkeys(("AwareDatetime", "PastDatetime", "FutureDatetime"), _TIMESTAMP),
    "NaiveDatetime": {"type": "long", "logicalType": "local-timestamp-micros"},
    **dict.fromkeys(("PastDate", "FutureDate"), _SCALARS[date]),
    "EmailStr": "string",
}
_ENCODINGS: Final = ("Json", "EncodedBytes", "EncodedStr")
_ARRAYS: Final = (list, set, frozenset, abc.Sequence, abc.Set, abc.MutableSequence)
_MAPS: Final = (dict, abc.Mapping, abc.MutableMapping)


def unsupported(cls: object, format: str, reason: object) -> ConfigError:
    """Create the error for a class from which no schema can be derived."""
    name = getattr(cls, "__name__", None) or f"{cls!r:.80}"
    return ConfigError(f"serde.{format}({name}) is not supported: {reason}", option="schema", value=name)


# -- Avro ------------------------------------------------------------------------------------------------


def avro_schema_of(cls: Any) -> Any:
    """Return the Avro schema of a class as JSON data. Raise ConfigError if a field has no Avro type."""
    try:
        schema = _AvroTypes().of(cls)
        named: Named = {}
        resolved(schema, named)
        _fill_defaults(schema, named, Checkers(named))
    except (Misfit, NameError) as error:
        raise unsupported(cls, "avro", error) from None
    return schema


class _AvroTypes:
    """Converts annotations. A field's default remains a Python value until `_fill_defaults`."""

    def __init__(self) -> None:
        self.names: dict[type, str] = {}
        self.alternatives: set[str] = set()

    def of(self, annotation: Any, metadata: tuple[Any, ...] = ()) -> Any:
        origin = get_origin(annotation)
        arguments = get_args(annotation)
        if encoded := [name for annotation in metadata if (name := type(annotation).__name__) in _ENCODINGS]:
            raise Misfit(f"pydantic's {encoded[0]} would decode the value again when it is read")
        if origin is Annotated:
            return self.of(arguments[0], (*metadata, *arguments[1:]))
        if origin in (Union, UnionType):
            return self._union([self.of(argument, metadata) for argument in arguments])
        if origin is Literal:
            return self._union([self.of(type(value)) for value in arguments])
        if (origin in _ARRAYS and arguments) or (origin is tuple and arguments[1:] == (...,)):
            return {"type": "array", "items": self.of(arguments[0])}
        if origin in _MAPS and arguments and self.of(arguments[0]) == "string":
            return {"type": "map", "values": self.of(arguments[1])}
        for attribute in ("__supertype__", "__value__"):  # NewType and type aliases
            if not isinstance(annotation, type) and hasattr(annotation, attribute):
                return self.of(getattr(annotation, attribute), metadata)
        is_class = origin is None and isinstance(annotation, type)
        found = self._class(annotation, metadata) if is_class else None
        if found is None:
            raise Misfit(f"the type {annotation.__name__ if is_class else annotation} has no Avro equivalent")
        return found

    def _class(self, cls: Any, metadata: tuple[Any, ...]) -> Any:
        if cls is Decimal:
            given = [
                annotation for outer in metadata for annotation in (outer, *getattr(outer, "metadata", ()))
            ]
            digits, places = (
                next(
                    (value for constraint in given if (value := getattr(constraint, name, None)) is not None),
                    None,
                )
                for name in ("max_digits", "decimal_places")
            )
            scale = 9 if places is None else places
            precision = 38 if digits is None else digits + scale if places is None else digits
            return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}
        if (cls := real_class(cls)) in _SCALARS or cls.__module__.startswith("pydantic."):
            return _SCALARS.get(cls) or _OF_PYDANTIC.get(cls.__name__)
        if text_class_name(cls):
            return "string"
        if cls in self.names:
            return self.names[cls]
        if issubclass(cls, Enum):
            values = [member.value for member in cls]
            if all(isinstance(value, str) and NAME.fullmatch(value) for value in values):
                return {"type": "enum", "name": self._name(cls), "symbols": values}
            return self._union([self.of(type(value)) for value in values])
        if not has_fields(cls) or getattr(cls, "__pydantic_root_model__", False):
            return None
        record: dict[str, Any] = {"type": "record", "name": self._name(cls), "fields": []}
        for field in fields_of_class(cls):
            try:
                if not NAME.fullmatch(field.name):
                    raise Misfit("Avro allows only letters, digits and underscores in a name")
                default = {} if field.default is NO_DEFAULT else {"default": field.default}
                record["fields"].append(
                    {"name": field.name, "type": self.of(field.annotation, field.metadata), **default}
                )
            except Misfit as error:
                raise error.within(field.name) from None
        return record

    def _name(self, cls: type) -> str:
        name = "_".join(NAME.findall(cls.__name__)) or "Record"
        while name in self.names.values():  # classes from different modules
            name += "_"
        self.names[cls] = name
        return name

    def _union(self, types: list[Any]) -> Any:
        branches: dict[str, Any] = {}
        for branch in (branch for type in types for branch in (type if isinstance(type, list) else [type])):
            name = branch["name"] if isinstance(branch, dict) and "name" in branch else branch_name(branch)
            first = branches.setdefault(name, branch)
            if first != branch and not (isinstance(first, dict) and "name" in first):
                raise Misfit(f"an Avro union cannot have two types that are both written as {name}")
        if len(named := branches.keys() & self.names.values()) > 1:
            self.alternatives |= named
        listed = sorted(branches.values(), key=lambda branch: branch != "null")
        return listed[0] if len(listed) == 1 else listed


def _fill_defaults(schema: Any, named: Named, checkers: Checkers) -> None:
    """Replace each default in a nested schema with its JSON form."""
    for branch in schema if isinstance(schema, list) else ():
        _fill_defaults(branch, named, checkers)
    if not isinstance(schema, dict):
        return
    _fill_defaults(schema.get("items", schema.get("values")), named, checkers)
    flat_fields = definition_of(schema["name"], named)["fields"] if schema["type"] == "record" else ()
    for field, flat in zip(schema.get("fields", ()), flat_fields, strict=True):
        _fill_defaults(field["type"], named, checkers)
        if "default" in field:
            try:
                checked = checkers.of(flat["type"])(field["default"])
            except Misfit as error:
                raise Misfit(f"its default does not match its type: {error}", field["name"]) from None
            field["default"] = _as_json(checked)
            if isinstance(field["type"], list):
                index = list(map(branch_name, flat["type"])).index(checked[0])
                field["type"].insert(0, field["type"].pop(index))


def union_members(cls: Any) -> dict[str, type]:
    """Return the classes that share a union with another class, by the name of their Avro record."""
    types = _AvroTypes()
    types.of(cls)
    return {name: cls for cls, name in types.names.items() if name in types.alternatives and has_fields(cls)}


def with_members(value: Any, builders: dict[str, Callable[[Any], Any]]) -> Any:
    """Replace the `(name, fields)` of each record in a union with an instance, or else with its fields."""
    if isinstance(value, tuple):
        build = builders.get(value[0].rpartition(".")[2])
        fields = with_members(value[1], builders)
        return fields if build is None else build(fields)
    if isinstance(value, dict):
        return {name: with_members(item, builders) for name, item in value.items()}
    return [with_members(item, builders) for item in value] if isinstance(value, list) else value


def _as_json(checked: Any) -> Any:
    if isinstance(checked, tuple):
        return _as_json(checked[1])
    if isinstance(checked, dict):
        return {name: _as_json(item) for name, item in checked.items()}
    if isinstance(checked, list):
        return list(map(_as_json, checked))
    if isinstance(checked, float) and checked - checked != 0:
        return str(Decimal(checked))
    return checked.decode("latin-1") if isinstance(checked, bytes) else checked


def _converted(cls: Any, value: Any) -> Any:
    try:
        return msgspec.convert(value, cls, dec_hook=decode_hook)
    except msgspec.ValidationError as error:
        if "got `FakeDate" not in str(error):
            raise
    # Under freezegun, fastavro returns subclasses of `date` and `datetime`, which msgspec rejects.
    plain = msgspec.to_builtins(value, enc_hook=encode_hook, builtin_types=(bytes, Decimal))
    return msgspec.convert(plain, cls, dec_hook=decode_hook)


def builder(cls: Any) -> Callable[[Any], Any]:
    """Return a function that validates a plain value and creates an instance. Unknown fields are ignored."""
    build: Callable[[Any], Any]
    if is_pydantic(cls):
        validate = pydantic_adapter(cls).validator.validate_python
        build = partial(validate, strict=False)
    else:
        try:
            msgspec.json.Decoder(cls, dec_hook=decode_hook)
        except TypeError as error:
            raise unsupported(cls, "avro", error) from None
        build = storing_defaults(partial(_converted, cls), cls)
    if not has_fields(cls):
        return build
    names = [field.name for field in fields_of_class(cls)]
    config = getattr(cls, "__struct_config__", None)
    if issubclass(cls, tuple) or (config is not None and config.array_like):
        defaults = [field.default for field in fields_of_class(cls)]
        return lambda value: build(list(map(value.get, names, defaults)))
    if forbids_unknown_fields(cls):
        return lambda value: build({name: value[name] for name in names if name in value})
    return build


def forbids_unknown_fields(cls: Any) -> bool:
    """Return whether a class rejects data that has other fields than its own."""
    options = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", None) or {}
    return options.get("extra") == "forbid" or getattr(
        getattr(cls, "__struct_config__", None), "forbid_unknown_fields", False
    )


# -- JSON Schema -----------------------------------------------------------------------------------------


def check_written_names(cls: Any) -> None:
    """Raise ConfigError if pydantic would write a field of a model under a name that its schema lacks."""
    read, written = (pydantic_adapter(cls).json_schema(mode=mode) for mode in ("validation", "serialization"))
    known = read.get("$defs", {})
    for own, other in [
        (written, read),
        *((definition, known.get(key)) for key, definition in written.get("$defs", {}).items()),
    ]:
        for name, field in own.get("properties", {}).items() if other and "properties" in other else ():
            if name not in other["properties"] and not field.get("readOnly"):
                reason = (
                    f"{own.get('title')} writes the field {name!r}, but reads it under another name; use alias= "
                    "instead of validation_alias= or serialization_alias="
                )
                raise unsupported(cls, "json_schema", reason)


def _pydantic_schema(cls: Any, marks_decimals: bool) -> Any:

    class WithDecimals(GenerateJsonSchema):
        """Marks decimals as msgspec does. pydantic's own schema for them is that of `float | str`."""

        def decimal_schema(self, schema: Any) -> Any:
            found = super().decimal_schema(schema)
            for branch in found.get("anyOf", [found]):
                if branch.get("type") == "string":
                    branch["format"] = "decimal"
            return found

    generator = WithDecimals if marks_decimals else GenerateJsonSchema
    return pydantic_adapter(cls).json_schema(schema_generator=generator)


def _mark_times(info: Any, node: Any, definitions: dict[str, Any], seen: set[tuple[int, int]]) -> None:
    """Add the formats that msgspec omits for a `datetime` or `time` that need not have a time zone."""
    if not isinstance(node, dict) or (id(info), id(node)) in seen:
        return
    seen.add((id(info), id(node)))
    pairs = [(info, branch) for branch in node.get("anyOf", ())]
    pairs += [(info, definitions.get(node.get("$ref", "").rpartition("/")[2]))]
    pairs += [(member, node) for member in getattr(info, "types", ())]
    for name, child in (
        ("type", node),
        ("item_type", node.get("items")),
        ("value_type", node.get("additionalProperties")),
    ):
        pairs += [(getattr(info, name), child)] if hasattr(info, name) else []
    properties = node.get("properties", {})
    tag_field = getattr(info, "tag_field", None)
    if tag_field is None or properties.get(tag_field) == {"enum": [info.tag]}:
        pairs += [(field.type, properties.get(field.encode_name)) for field in getattr(info, "fields", ())]
    format = {"DateTimeType": "date-time", "TimeType": "time"}.get(type(info).__name__)
    if format and node.get("type") == "string" and node.get("format", "partial-time") == "partial-time":
        node["format"] = format
    for pair in pairs:
        _mark_times(*pair, definitions, seen)


def _text_schema(cls: type) -> dict[str, Any]:
    # freezegun hides them from msgspec.
    if format := {date: "date", datetime: "date-time"}.get(real_class(cls)):
        return {"type": "string", "format": format}
    if text_class_name(cls) is None:
        raise NotImplementedError  # msgspec then names the type in its own error
    return {"type": "string"}


def json_schema_of(cls: Any, marks_types: bool = True) -> Any:
    """Return the JSON Schema of a class. Its objects are closed, so that a later version may add properties."""
    try:
        schema = (
            _pydantic_schema(cls, marks_types)
            if is_pydantic(cls)
            else msgspec.json.schema(cls, schema_hook=_text_schema)
        )
    except Exception as error:
        raise unsupported(cls, "json_schema", error) from None
    definitions = schema.pop("$defs", {})
    if marks_types and not is_pydantic(cls):
        _mark_times(msgspec.inspect.type_info(cls), schema, definitions, set())
    (only,) = schema["allOf"] if list(schema) == ["allOf"] else [schema]
    if list(only) == ["$ref"]:  # Confluent's clients expect the title and properties at the top
        name = only["$ref"].rpartition("/")[2]
        schema = definitions[name]
        if f'"{only["$ref"]}"'.encode() not in msgspec.json.encode(definitions):
            del definitions[name]
    for definition in (schema, *definitions.values()):
        if "properties" in definition:
            definition.setdefault("additionalProperties", False)
    return {"$schema": DRAFT, **schema, **({"$defs": definitions} if definitions else {})}
