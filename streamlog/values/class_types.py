"""Derive the `accepted_types` of a Python type from the library that decodes it, which is msgspec or pydantic."""

import re
from collections.abc import Callable, Hashable
from enum import Enum, Flag
from typing import Any, Final, get_origin

import msgspec
from msgspec.structs import replace

from streamlog.dates import date, datetime
from streamlog.runtime.frozen_dates import real_class
from streamlog.values.accepted_types import ANYTHING, NULL, STRING, Accepted, AcceptedField, alternatives
from streamlog.values.class_fields import decoded_type
from streamlog.values.dataclass_unions import TAG, tags_of
from streamlog.values.foreign_types import is_pydantic, json_form, pydantic_adapter, union_members
from streamlog.values.pydantic_aliases import validation_paths
from streamlog.values.text_classes import text_class_name
lazy from streamlog.values.defaults import EXTERNAL, stable_default
lazy from streamlog.values.pydantic_serializers import Schema, serialized, written_type

_KINDS: Final = {
    "none": "null", "bool": "boolean", "int": "long", "float": "double", "str": "string", "bytes": "bytes",
    "bytearray": "bytes", "decimal": "decimal", "uuid": "uuid", "datetime": "timestamp", "date": "date",
    "time": "time", "timedelta": "duration", "url": "string", "multi-host-url": "string", "json": "string",
}  # fmt: skip
_LIMITS: Final = (
    "gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz", "max_digits",
    "decimal_places", "version", "allow_inf_nan",
)  # fmt: skip
_WRAPPED: Final = {"json-or-python": "json_schema", "lax-or-strict": "strict_schema"}
"""The part of each such schema that states the type of the JSON."""
_TEMPORAL: Final = ("datetime", "date", "time", "timedelta")
_TEMPORAL_OPTIONS: Final = {"ser_json_temporal", "ser_json_timedelta"}


def accepted_by(annotation: Any) -> tuple[Accepted, ...]:
    """Return the type that a serde of an annotation reads, followed by its classes."""
    classes = union_members(annotation)
    found = _Classes()
    if tags := tags_of(classes):
        root = Accepted("union", tuple(_tagged(cls, tag, found) for cls, tag in tags.items()), tag=TAG)
    elif all(map(is_pydantic, classes)):
        root = _Pydantic(found).type_of(pydantic_adapter(annotation).core_schema, {})
    else:
        root = _of_msgspec(msgspec.inspect.type_info(decoded_type(annotation)), found)
    return root, *found.types[1:]


class _Classes:
    """The classes that have been found. The first position is reserved for the type that contains them."""

    def __init__(self) -> None:
        self.types = [ANYTHING]
        self._indexes: dict[Hashable, int] = {}

    def reference(self, identity: Hashable, derive: Callable[[], Accepted]) -> Accepted:
        """Return a reference to a class, which is derived only once."""
        if identity not in self._indexes:
            index = self._indexes[identity] = len(self.types)
            self.types.append(ANYTHING)
            self.types[index] = derive()
        return Accepted("class", index=self._indexes[identity])


def _limits(get: Callable[[str], Any]) -> dict[str, Any]:
    return {name: limit for name in _LIMITS if (limit := json_form(get(name))) is not None}


def _enum(cls: Any) -> Accepted:
    if issubclass(cls, Flag):  # its members can be combined
        return Accepted("long")
    has_fallback = next(base for base in cls.__mro__ if "_missing_" in vars(base)) is not Enum
    return Accepted("enum", values=tuple(map(json_form, cls)), has_validator=has_fallback)


def _field(
    name: str,
    accepted: Accepted,
    is_required: bool,
    default: Any,
    factory: Any,
    encode: Callable[[Any], Any] = json_form,
) -> AcceptedField:
    if callable(factory):
        default = stable_default(factory)
        if default is msgspec.NODEFAULT or default is EXTERNAL:
            return AcceptedField(name, accepted, default_varies=True, default_is_external=default is EXTERNAL)
    return AcceptedField(name, accepted, is_required, None if default is None else encode(default))


# -- msgspec ---------------------------------------------------------------------------------------------


def _tagged(cls: Any, tag: str, classes: _Classes) -> Accepted:
    record = _record(msgspec.inspect.type_info(decoded_type(cls)), classes)
    fields = [field for field in record.fields if field.name != TAG]
    return replace(
        record, fields=(AcceptedField(TAG, Accepted("enum", values=(tag,))), *fields), keeps_order=False
    )


def _of_msgspec(info: Any, classes: _Classes) -> Accepted:
    name = type(info).__name__.removesuffix("Type").lower()
    limits = _limits(lambda limit: getattr(info, limit, None))

    def each(*parts: Any) -> tuple[Accepted, ...]:
        return tuple(_of_msgspec(part, classes) for part in parts)

    if name == "metadata":
        return _of_msgspec(info.type, classes)
    if name == "union":
        tags = [part.tag_field for part in info.types if getattr(part, "tag_field", None)]
        return Accepted("union", each(*info.types), tag=tags[0] if len(tags) > 1 else "")
    if name in ("enum", "literal"):
        return _enum(info.cls) if name == "enum" else Accepted("enum", values=info.values)
    if name == "tuple":
        return Accepted("tuple", each(*info.item_types))
    if hasattr(info, "item_type"):
        return Accepted("array", each(info.item_type), limits=limits)
    if hasattr(info, "value_type"):
        return Accepted("map", each(info.key_type, info.value_type), limits=limits)
    if hasattr(info, "fields"):
        return classes.reference(info.cls, lambda: _record(info, classes))
    if name == "custom" and real_class(info.cls) in (date, datetime):  # freezegun hides them from msgspec
        name = real_class(info.cls).__name__
    if name == "custom" and is_pydantic(info.cls):
        return _Pydantic(classes).type_of(pydantic_adapter(info.cls).core_schema, {})
    if name == "custom" and (class_name := text_class_name(info.cls)):
        # The kind stays `any`, because another one would make each stored class with such a field a changed one.
        return Accepted("any", written=STRING, checks=(class_name,))
    return Accepted(_KINDS.get(name, "any"), limits=limits)


def _record(info: Any, classes: _Classes) -> Accepted:
    fields = [
        _field(
            own.encode_name, _of_msgspec(own.type, classes), own.required, own.default, own.default_factory
        )
        for own in info.fields
    ]
    if getattr(info, "tag_field", None):
        fields.insert(0, AcceptedField(info.tag_field, Accepted("enum", values=(info.tag,))))
    if isinstance(info, msgspec.inspect.NamedTupleType) or getattr(info, "array_like", False):
        limits = {"min_length": sum(field.is_required for field in fields)}
        return Accepted("tuple", tuple(field.type for field in fields), limits=limits)
    return Accepted(
        "record",
        fields=tuple(fields),
        forbids_extra=getattr(info, "forbid_unknown_fields", False),
        checks=("__post_init__",) if hasattr(get_origin(info.cls) or info.cls, "__post_init__") else (),
        keeps_order=not isinstance(info, msgspec.inspect.TypedDictType),
    )


# -- pydantic --------------------------------------------------------------------------------------------


class _Pydantic:
    """The translation of one core schema."""

    def __init__(self, classes: _Classes) -> None:
        self._classes = classes
        self._definitions: dict[str, Schema] = {}

    def type_of(self, schema: Schema, config: Schema) -> Accepted:
        """Return the type of a part of the schema, within a model that has this configuration."""
        config = schema.get("config", config)
        accepted = self._read(schema, config)
        serializer = schema.get("serialization", {})
        is_custom = "function" in serializer and not _is_built_in(serializer["function"])
        if not is_custom and not (schema["type"] in _TEMPORAL and config.keys() & _TEMPORAL_OPTIONS):
            return accepted
        kind = next(alternatives(accepted, self._classes.types)).kind
        annotated = self.type_of(serializer.get("return_schema", {"type": "any"}), {})
        return replace(accepted, written=written_type(kind, schema, config, annotated))

    def _read(self, schema: Schema, config: Schema) -> Accepted:
        name = schema["type"]
        limits = _limits(schema.get)

        def each(*parts: Schema | None) -> tuple[Accepted, ...]:
            return tuple(self.type_of(part, config) if part else ANYTHING for part in parts)

        self._definitions.update({part["ref"]: part for part in schema.get("definitions", ())})
        if name in _KINDS:
            return _scalar(schema, config)
        if name == "definition-ref":
            target = self._definitions[schema["schema_ref"]]
            return self._classes.reference(target["ref"], lambda: self.type_of(target, config))
        if name == "enum":
            return _enum(schema["cls"])
        if name == "literal":
            return Accepted("enum", values=tuple(map(json_form, schema["expected"])))
        if name == "nullable":
            return Accepted("union", (*each(schema["schema"]), NULL))
        if name == "union":  # a choice may have a label
            return Accepted(
                "union",
                each(*(choice[0] if type(choice) is tuple else choice for choice in schema["choices"])),
            )
        if name == "tagged-union":
            tag = schema["discriminator"]
            return Accepted("union", each(*schema["choices"].values()), tag=tag if type(tag) is str else "")
        if name in ("list", "set", "frozenset", "deque", "generator"):
            return Accepted("array", each(schema.get("items_schema")), limits=limits)
        if name == "tuple":
            kind = "array" if "variadic_item_index" in schema else "tuple"
            return Accepted(kind, each(*schema["items_schema"]), limits=limits)
        if name == "dict":
            return Accepted(
                "map", each(schema.get("keys_schema"), schema.get("values_schema")), limits=limits
            )
        if name in ("model-fields", "typed-dict", "dataclass-args"):
            return self._record(schema, config)
        [inner] = each(schema["steps"][0] if name == "chain" else schema.get(_WRAPPED.get(name, "schema")))
        function = schema["function"]["function"] if name.startswith("function-") else None
        if getattr(getattr(function, "__self__", None), "__name__", "") in ("EmailStr", "NameEmail"):
            inner = Accepted("string", limits={**inner.limits, "pattern": "@"}, coerces=True)
        elif function is not None and not _is_built_in(function):
            inner = replace(inner, checks=(*inner.checks, getattr(function, "__name__", "")))
        return replace(inner, has_validator=True) if _runs_code_first(schema) else inner

    def _record(self, schema: Schema, config: Schema) -> Accepted:
        given = schema["fields"]
        named = given.items() if isinstance(given, dict) else [(field["name"], field) for field in given]
        computed = [
            field.get("alias") or field["property_name"] for field in schema.get("computed_fields", ())
        ]
        return Accepted(
            "record",
            fields=tuple(self._field(name, field, config) for name, field in named),
            computed=tuple(computed),
            forbids_extra=(schema.get("extra_behavior") or config.get("extra_fields_behavior")) == "forbid",
        )

    def _field(self, attribute: str, field: Schema, config: Schema) -> AcceptedField:
        inner = field["schema"]
        name = field.get("serialization_alias") or attribute
        paths = validation_paths(attribute, field.get("validation_alias"), config)
        # A field that can come from within another one need not be present itself.
        is_required = field.get("required", inner["type"] != "default") and max(map(len, paths)) == 1
        names = tuple(dict.fromkeys(path[0] for path in paths if len(path) == 1))
        accepted = self.type_of(inner, config)

        def encode(default: Any) -> Any:
            plain = None if accepted.written else json_form(default)
            return serialized(default, inner, config) if plain is None else plain

        found = _field(
            name, accepted, is_required, inner.get("default"), inner.get("default_factory"), encode
        )
        return found if names == (name,) else replace(found, aliases=names)


def _scalar(schema: Schema, config: Schema) -> Accepted:
    kind = _KINDS[schema["type"]]
    limits = _limits(schema.get)
    if kind == "bytes":  # pydantic writes bytes as UTF-8, not as base64
        return STRING
    if "max_digits" in limits and "decimal_places" in limits:
        limits["whole_digits"] = limits["max_digits"] - limits["decimal_places"]
    if "tz_constraint" in schema:
        limits["tz"] = schema["tz_constraint"] != "naive"
    if schema["type"].endswith("url"):
        schemes = "|".join(map(re.escape, schema.get("allowed_schemes", ()))) or r"[a-z][-+.\w]*"
        limits["pattern"] = rf"(?i)^\s*({schemes}):"
    if kind == "string" and limits and schema.get("strip_whitespace", config.get("str_strip_whitespace")):
        limits["strip_whitespace"] = True
    # Even in strict mode, pydantic reads times and decimals in its own way.
    is_strict = kind in ("long", "double") and schema.get("strict", config.get("strict"))
    return Accepted(kind, limits=limits, coerces=not is_strict)


def _runs_code_first(schema: Schema) -> bool:
    """Return whether the application's code gets the data before pydantic checks its type."""
    if schema["type"] in ("function-before", "function-wrap"):
        return not _is_built_in(schema["function"]["function"])
    if schema.get("custom_init"):
        return not _is_built_in(schema["cls"].__init__)
    return bool(schema.get("on_error", "raise") != "raise")


def _is_built_in(function: Any) -> bool:
    """Return whether a function implements a type of a library, such as a URL, instead of changing one."""
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    return module.partition(".")[0] in ("pydantic", "sqlmodel", "sqlalchemy")
