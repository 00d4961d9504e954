"""JSON Schemas and their values. `jsonschema` validates them, and never fetches a reference.

A schema without `$schema` follows draft 7, as in Confluent's registry.
"""

from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import cached_property, partial
from typing import Any, Final

import msgspec
from jsonschema import Draft7Validator, exceptions, validators
from referencing import Registry, Resource
from referencing.jsonschema import DRAFT7, specification_with

from streamlog.errors.schemas import InvalidSchemaError
from streamlog.files.json_numbers import LOSSLESS
from streamlog.schemas.formats.expansion import Expansion, Nested
from streamlog.schemas.formats.json_evolution import Comparison
from streamlog.schemas.formats.json_keywords import OF_NAMED_SCHEMAS, for_validation
from streamlog.schemas.formats.parsed import Codec, Dependencies, Parsed, dumped, loaded
from streamlog.values.class_fields import has_fields
from streamlog.values.foreign_types import encode_hook
from streamlog.values.instances import fields_of_instance
from streamlog.values.shapes import (
    Convert,
    Field,
    Misfit,
    TypeShape,
    decode_exactly,
    either,
    from_json,
)

CONNECT: Final = "org.apache.kafka.connect.data."
"""The prefix of the titles with which Kafka Connect marks decimals, dates and times."""
_CONNECT_KINDS: Final = {f"{CONNECT}{name}": name.lower() for name in ("Date", "Time", "Timestamp")}
_FORMAT_KINDS: Final = {"date": "date", "time": "time", "date-time": "timestamp", "decimal": "decimal"}
_SIMPLE_KINDS: Final = {"boolean": "boolean", "string": "string", "integer": "long", "number": "double"}
_TYPE_NAMES: Final = {bool: "boolean", int: "integer", float: "number", str: "string", type(None): "null"}
_OF_SCHEMAS: Final = (
    *("additionalProperties", "additionalItems", "unevaluatedProperties", "unevaluatedItems", "items"),
    *("prefixItems", "contains", "propertyNames", "not", "if", "then", "else", "allOf", "anyOf", "oneOf"),
)
_CONSTRAINTS: Final = (
    *("required", "minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf", "pattern"),
    *("minLength", "maxLength", "minItems", "maxItems", "uniqueItems", "description", "examples", "$comment"),
)
_ALTERNATIVES_MAX: Final = 1_000
_encode: Final = msgspec.json.Encoder(enc_hook=encode_hook, decimal_format="number").encode
_decode: Final = msgspec.json.Decoder().decode


def _invalid(problem: str) -> InvalidSchemaError:
    return InvalidSchemaError(f"invalid JSON Schema: {problem}")


def _is_about_constraint(error: exceptions.ValidationError) -> bool:
    """Return whether an error in a schema concerns only a keyword that decoding does not use."""
    path = list(error.absolute_path)
    if error.context:  # one of several alternatives, such as a schema or a list of schemas for "items"
        return any(map(_is_about_constraint, error.context))
    is_name = len(path) > 1 and path[-2] in OF_NAMED_SCHEMAS
    return error.validator == "format" or (bool(path) and path[-1] in _CONSTRAINTS and not is_name)


class JsonSchema(Parsed, Codec):
    """A JSON Schema.

    Attributes:
        root: The parsed JSON.
        targets: For the `id()` of each object with a `$ref`, the schema that it refers to.
    """

    type = "JSON"

    def __init__(self, text: str, dependencies: Dependencies) -> None:
        self.root = loaded(text, "JSON Schema")
        if not isinstance(self.root, (dict, bool)):
            raise _invalid(f"expected an object, got {self.root!r:.80}")
        self.text = dumped(self.root)
        try:
            kind: Any = validators.validator_for(self.root, default=Draft7Validator)
        except TypeError, AttributeError:
            raise _invalid('"$schema" must be a string') from None
        self.problem: str | None = None
        """The first violation that does not prevent reading. Another registry may have accepted the schema."""
        self._check_keywords(kind)
        self._draft = specification_with(kind.META_SCHEMA.get("$id", kind.META_SCHEMA.get("id", "")), DRAFT7)
        others = [(name, self._resource(loaded(other, f"schema {name}"))) for name, other in dependencies]
        registry: Any = Registry().with_resources(others)
        self.targets: dict[int, Any] = {}
        self._expanded: dict[int, list[dict[str, Any]]] = {}
        self._link(self.root, registry.resolver_with_root(self._resource(self.root)), set())
        adapted = [(name, self._resource(for_validation(other.contents))) for name, other in others]
        self._validator = kind(for_validation(self.root), registry=Registry().with_resources(adapted))

    def _check_keywords(self, kind: Any) -> None:
        """Raise InvalidSchemaError if a keyword that describes the structure of the values is invalid."""
        for error in kind(kind.META_SCHEMA, format_checker=kind.FORMAT_CHECKER).iter_errors(
            for_validation(self.root)
        ):
            problem = f"{error.message:.200} at {error.json_path}"
            if not _is_about_constraint(error):
                raise _invalid(problem)
            self.problem = self.problem or problem

    def _resource(self, document: Any) -> Any:
        return Resource.from_contents(document, self._draft)

    def _link(self, node: Any, resolver: Any, seen: set[int]) -> None:
        """Resolve each `$ref` that can be reached from a node."""
        pending = [(node, resolver)]
        while pending:
            node, resolver = pending.pop()
            if not isinstance(node, dict) or id(node) in seen:
                continue
            seen.add(id(node))
            if "$ref" in node:
                try:
                    found = resolver.lookup(node["$ref"])
                except Exception:
                    self.problem = self.problem or (
                        f"$ref {node['$ref']!r:.200} is neither in the schema nor among its references; "
                        "nothing is fetched from a URL, so register that schema and list it as a reference"
                    )
                    continue
                if not isinstance(found.contents, (dict, bool)):
                    raise _invalid(f"$ref {node['$ref']!r:.200} does not refer to a schema")
                self.targets[id(node)] = found.contents
                pending.append((found.contents, found.resolver))
            for child in _children(node):
                pending.append((child, resolver.in_subresource(self._draft.create_resource(child))))

    def validate(self) -> None:
        if self.problem:
            raise _invalid(self.problem)
        for target in self.targets.values():
            chain = set()
            while id(target) in self.targets:
                if id(target) in chain:
                    raise _invalid(f"$ref {target['$ref']!r:.200} refers to itself")
                chain.add(id(target))
                target = self.targets[id(target)]

    def problems(self, writer: JsonSchema) -> list[str]:
        if writer.text == self.text and not self.targets:
            return []
        if problem := self.problem or writer.problem:
            return [f"an invalid schema cannot be compared: {problem}"]
        return Comparison(writer.targets | self.targets).run(writer.root, self.root)

    # -- values ------------------------------------------------------------------------------------------

    def codec(self, indexes: tuple[int, ...] = ()) -> Codec:
        return self

    def check(self, document: Any) -> None:
        """Raise Misfit unless decoded JSON is valid."""
        if self.problem:
            raise Misfit(f"it cannot be validated, because the schema is invalid: {self.problem}")
        error = exceptions.best_match(self._validator.iter_errors(document))
        if error is not None:
            raise Misfit(f"{error.message:.300}", *error.absolute_path)

    def encode(self, value: Any) -> bytes:
        data = _encode(self._with_text_decimals(value, self.root) if self._has_decimals else value)
        if b"null" in data:
            reject_non_finite(value)
        self.check(_decode(data))
        return data

    @cached_property
    def _has_decimals(self) -> bool:
        return self.shape.contains("decimal")

    def _with_text_decimals(self, value: Any, node: Any) -> Any:
        """Convert a `Decimal` to a string where the schema has one. Streams read such strings as `Decimal`."""
        if not isinstance(value, (Decimal, list, dict)):
            return value
        choices = self._alternatives(node)
        if isinstance(value, Decimal):
            is_text = any(each.get("format") == "decimal" for each in choices)
            return (
                str(value)
                if is_text and all(each.get("type") in ("string", "null") for each in choices)
                else value
            )
        if isinstance(value, list):
            items = next((each["items"] for each in choices if "items" in each), None)
            return [self._with_text_decimals(item, items) for item in value]
        properties = {name: child for each in choices for name, child in each.get("properties", {}).items()}
        other = next(
            (each["additionalProperties"] for each in choices if "additionalProperties" in each), None
        )
        return {
            name: self._with_text_decimals(item, properties.get(name, other)) for name, item in value.items()
        }

    def decode(self, data: bytes, start: int) -> Any:
        return self._decode(data[start:])

    @cached_property
    def _decode(self) -> Callable[[bytes], Any]:
        """The decoder of plain values. A declared decimal does not become a float that would round it."""
        return LOSSLESS.decode if self.shape.contains("decimal") else _decode

    @cached_property
    def _typed(self) -> Convert | None:
        is_native = not self.shape.contains("bytes", "decimal", "date", "time", "timestamp")
        return None if is_native else from_json(self.shape, is_lenient=True)

    def decode_all(self, column: Sequence[bytes], start: int, is_typed: bool) -> list[Any]:
        convert = self._typed if is_typed else None
        if convert is None:
            decode = self._decode
            return [decode(data[start:]) for data in column]
        return [convert(decode_exactly(data[start:])) for data in column]

    # -- shape -------------------------------------------------------------------------------------------

    @cached_property
    def shape(self) -> TypeShape:
        return self._shape(self.root, Expansion(is_sparse=True).nested)

    def _alternatives(self, node: Any, depth: int = 0) -> list[dict[str, Any]]:
        """Expand references and unions into schemas that each have at most one type."""
        if not isinstance(node, dict) or depth > 8:
            return [{}]
        if id(node) not in self._expanded:
            groups = [[subschema] for subschema in node.get("allOf", ())]
            groups += [node[key] for key in ("anyOf", "oneOf") if node.get(key)]
            groups += [[self.targets[id(node)]]] if id(node) in self.targets else []
            found = _by_type(node)
            for branches in groups:
                others = [
                    alternative
                    for branch in branches
                    for alternative in self._alternatives(branch, depth + 1)
                ]
                if len(found) * len(others) > _ALTERNATIVES_MAX:
                    break
                found = [
                    both for first in found for other in others if (both := _both(first, other)) is not None
                ]
            self._expanded.setdefault(id(node), found or [{}])
        return self._expanded[id(node)]

    def _shape(self, node: Any, nested: Nested) -> TypeShape:
        alternatives = [
            alternative for alternative in self._alternatives(node) if alternative.get("type") != "null"
        ]
        shapes = [self._shape_of_type(alternative, nested) for alternative in alternatives]
        kinds = {shape.kind for shape in shapes}
        if len(kinds) > 1 and kinds <= {"long", "double", "decimal"}:
            return TypeShape("decimal" if "decimal" in kinds else "double")
        return either(shapes)

    def _shape_of_type(self, node: dict[str, Any], nested: Nested) -> TypeShape:
        name = node.get("type") or ("object" if "properties" in node else None)
        if name not in ("object", "array"):
            return _scalar(node, name)
        properties = node.get("properties") if name == "object" else None
        child = properties or node.get("additionalProperties" if name == "object" else "items")
        if properties:
            return nested(id(child), len(properties), partial(self._record_shape, properties))
        kind = "map" if name == "object" else "array"
        return nested((kind, id(child)), 1, lambda inner: TypeShape(kind, self._shape(child, inner)))

    def _record_shape(self, properties: dict[str, Any], nested: Nested) -> TypeShape:
        fields = [
            self._field(key, subschema, self._shape(subschema, nested))
            for key, subschema in properties.items()
        ]
        return TypeShape("record", fields=tuple(fields))

    def _field(self, name: str, node: Any, shape: TypeShape) -> Field:
        default = node.get("default") if isinstance(node, dict) else None
        convert = from_json(shape)
        if default is not None and convert is not None:
            try:
                default = convert(decode_exactly(_encode(default)))
            except Misfit:
                default = None
        is_nullable = any(
            alternative.get("type", "null") == "null" for alternative in self._alternatives(node)
        )
        return Field(name, shape, default, is_nullable)


def _by_type(node: dict[str, Any]) -> list[dict[str, Any]]:
    """Split a schema into one for each of the types that its own keywords allow."""
    types = node.get("type")
    if types is None and (values := [node["const"]] if "const" in node else node.get("enum")):
        types = list(dict.fromkeys(_TYPE_NAMES.get(type(value)) for value in values))
    return [{**node, "type": type_name} for type_name in types] if isinstance(types, list) else [node]


def _both(first: dict[str, Any], other: dict[str, Any]) -> dict[str, Any] | None:
    """Merge two schemas that a value must both match. Return None if their types exclude each other."""
    types = {first.get("type"), other.get("type")} - {None}
    if len(types) > 1 and types != {"integer", "number"}:
        return None
    merged = {**other, **first, **({"type": min(types, key=str)} if types else {})}
    own = first.get("properties")
    more = other.get("properties")
    if own and more:
        typed = {name: schema for name, schema in more.items() if not _has_type(own.get(name))}
        merged["properties"] = {**own, **typed}
    elif own or more:
        merged["properties"] = own or more  # the same object, by which `_shape_of_type` detects recursion
    return merged


def _has_type(node: Any) -> bool:
    return isinstance(node, dict) and not node.keys().isdisjoint(("type", "$ref", "allOf", "anyOf", "oneOf"))


def _scalar(node: dict[str, Any], name: Any) -> TypeShape:
    title = node.get("title")
    if title == f"{CONNECT}Decimal":
        parameters = node.get("connect.parameters")
        digits = (
            [str(parameters.get(key)) for key in ("connect.decimal.precision", "scale")]
            if isinstance(parameters, dict)
            else [""]
        )
        if all(map(str.isdecimal, digits)):
            return TypeShape("decimal", precision=int(digits[0]), scale=int(digits[1]))
        return TypeShape("decimal")
    if name == "integer" and (
        title in _CONNECT_KINDS or node.get("connect.type") in ("int8", "int16", "int32")
    ):
        return TypeShape(_CONNECT_KINDS.get(str(title), "int"))
    if name == "string" and (node.get("contentEncoding") == "base64" or node.get("connect.type") == "bytes"):
        return TypeShape("bytes")
    return TypeShape(
        (name == "string" and _FORMAT_KINDS.get(node.get("format", ""))) or _SIMPLE_KINDS.get(name, "any")
    )


def _children(node: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the schemas that are directly inside a schema."""
    for keyword, value in node.items():
        if keyword in OF_NAMED_SCHEMAS and isinstance(value, dict):
            yield from (subschema for subschema in value.values() if isinstance(subschema, dict))
        elif keyword in _OF_SCHEMAS:
            yield from (
                subschema
                for subschema in (value if isinstance(value, list) else [value])
                if isinstance(subschema, dict)
            )


def reject_non_finite(value: Any) -> None:
    """Raise Misfit if a value contains NaN or an infinity, which would be written as null."""
    if isinstance(value, float) and value - value != 0:
        raise Misfit(f"JSON has no {value}")
    if has_fields(type(value)):
        value = fields_of_instance(value)
    children = (
        value.items()
        if isinstance(value, dict)
        else enumerate(value)
        if isinstance(value, (list, tuple))
        else ()
    )
    for step, child in children:
        try:
            reject_non_finite(child)
        except Misfit as error:
            raise error.within(step) from None
