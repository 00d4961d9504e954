"""Avro schemas and values. fastavro reads and writes the bytes.

A column is decoded in one call, as an Avro array. A truncated value could then borrow bytes from the next one,
so each value is preceded by a random marker, and every marker must be read back where it is expected.

Source: the Apache Avro specification, version 1.12.
"""

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import cached_property, partial
from io import BytesIO
from itertools import repeat
from typing import Any, Final
from uuid import UUID
from warnings import warn

from fastavro import parse_schema, schemaless_reader, schemaless_writer
from fastavro.read import LOGICAL_READERS

from streamlog.runtime import SystemRandom
from streamlog.runtime.http_server import require
from streamlog.schemas.formats.avro_bounds import Bounds
from streamlog.schemas.formats.avro_leniency import with_valid_symbols, without_invalid_decimals
from streamlog.schemas.formats.avro_names import (
    NAME,
    OWN_DECIMAL,
    Named,
    Nesting,
    branch_name,
    definition_of,
    invalid,
    resolved,
)
from streamlog.schemas.formats.avro_values import Checkers, IntegralCheckers, JsonCheckers, scalar_shape
from streamlog.schemas.formats.expansion import Expansion, Nested
from streamlog.schemas.formats.parsed import Codec, Dependencies, Parsed, dumped, loaded
from streamlog.schemas.frames import varint
from streamlog.values.branches import with_branches
from streamlog.values.numbers import decimal_from_bytes
from streamlog.values.shapes import Convert, Field, Misfit, TypeShape, either
lazy from streamlog.schemas.formats.avro_evolution import linked, problems
lazy from streamlog.schemas.formats.avro_logical_changes import PLAIN, logical_changes

_MARKER: Final = SystemRandom().getrandbits(64).to_bytes(8, "big")
_OWN_NAME: Final = f"marker_{_MARKER.hex()}"
"""The name of the marker's field and type, which no schema can have chosen too."""
_STRING_OR_COMMENT: Final = re.compile(r'("(?:[^"\\]|\\.)*"?)|//[^\n]*|/\*.*?(?:\*/|$)', re.DOTALL)
_LENIENT: Final = "streamlog-lenient-"
"""The prefix of the logical types whose readers return a value as stored if they cannot convert it."""


def _lenient(read: Callable[..., Any]) -> Callable[..., Any]:
    def lenient(stored: Any, *schemas: Any) -> Any:
        try:
            return read(stored, *schemas)
        except OverflowError, ValueError:
            return stored

    return lenient


def _read_decimal(stored: Any, writer: Any, _: Any) -> Decimal:
    """Unlike fastavro's reader, this limits the number of digits and never rounds."""
    return decimal_from_bytes(stored, writer.get("scale", 0))


LOGICAL_READERS.update(
    {name.replace("-", f"-{_LENIENT}", 1): _lenient(read) for name, read in LOGICAL_READERS.items()}
    | {f"{kind}-{OWN_DECIMAL}": _read_decimal for kind in ("bytes", "fixed")}
)


class AvroSchema(Parsed, Codec):
    """An Avro schema.

    Attributes:
        root: The schema in the flat form of `avro_names`.
        named: The named types, including those of the references.
    """

    type = "AVRO"

    def __init__(self, text: str, dependencies: Dependencies) -> None:
        self.named: Named = {}
        for name, other in dependencies:
            own: Named = {}
            resolved(loaded(_without_comments(other), f"referenced schema {name}"), own)
            self.named |= own
        document = loaded(_without_comments(text), "Avro schema")
        own = {}
        self.root = resolved(document, own)
        self.text = dumped(document)
        self.named |= own
        self._check_structure()
        nesting = Nesting(self.root, self.named, prefix="")
        self._nested = nesting.schema
        self._bounds = Bounds(self.root, self.named)
        self._ambiguous = frozenset(nesting.ambiguous)
        self.has_ambiguous_unions = bool(self._ambiguous)
        self.tagged_records = frozenset(nesting.interchangeable)
        self._is_record = isinstance(self._nested, dict) and self._nested["type"] == "record"
        self._for_reading = _parsed(self._nested)
        self._checkers = Checkers(self.named)
        self._for_columns: dict[int, Any] = {}

    # -- validation --------------------------------------------------------------------------------------

    def _check_structure(self) -> None:
        """Apply the checks that even a registered schema must pass, and ignore its invalid decimals."""
        self._check_node(self.root)
        for definition in self.named.values():
            self._check_definition(definition)
        self._declared = self.root, self.named
        self.root = without_invalid_decimals(self.root)
        self.named = {name: without_invalid_decimals(definition) for name, definition in self.named.items()}

    def _check_node(self, node: Any) -> None:
        if isinstance(node, list):
            names = list(map(branch_name, node))
            if "union" in names or len(set(names)) < len(names):
                raise invalid(f"the union of {', '.join(names):.200} repeats a type or contains a union")
            for branch in node:
                self._check_node(branch)
        elif isinstance(node, dict) and node["type"] in ("array", "map"):
            self._check_node(node["items" if node["type"] == "array" else "values"])
        else:
            definition_of(node, self.named)

    def _check_definition(self, definition: dict[str, Any]) -> None:
        name = definition["name"]
        kind = definition["type"]
        if kind == "fixed":
            if type(definition.get("size")) is not int or definition["size"] < 0:
                raise invalid(f'fixed {name} needs a "size" in bytes')
            return
        names = (
            definition.get("symbols") if kind == "enum" else [field["name"] for field in definition["fields"]]
        )
        if not isinstance(names, list):
            raise invalid(f'enum {name} needs a list of "symbols"')
        seen = set()
        for symbol in names:
            if not isinstance(symbol, str) or symbol in seen:
                raise invalid(f"the name {symbol!r:.80} in {name} is invalid or appears twice")
            seen.add(symbol)
        for field in definition["fields"] if kind == "record" else ():
            self._check_node(field["type"])

    def validate(self) -> None:
        if self._declared != (self.root, self.named):
            _parsed(Nesting(*self._declared).schema)  # fastavro explains what is wrong with the decimal
        for name, definition in self.named.items():
            if not all(map(NAME.fullmatch, name.split("."))):
                raise invalid(f"{name!r:.80} is not a valid name")
            fields = definition["fields"] if definition["type"] == "record" else ()
            symbols = definition["symbols"] if definition["type"] == "enum" else ()
            for symbol in (*symbols, *(field["name"] for field in fields)):
                if not NAME.fullmatch(symbol):
                    raise invalid(f"the name {symbol!r:.80} in {name} is invalid")
            for field in fields:
                if problem := self._default_problem(field):
                    where = f"field {field['name']!r} of {name}"
                    raise invalid(f"the default of {where} does not match its type: {problem}")

    def _default_problem(self, field: dict[str, Any]) -> str | None:
        try:
            if "default" in field:
                self._checkers.of(field["type"])(self._checkers.default(field["type"], field["default"]))
        except Misfit as error:
            return str(error)
        return None

    @cached_property
    def _with_valid_defaults(self) -> Named:
        """The named types without the invalid defaults that another registry has accepted."""
        named = dict(self.named)
        for name, definition in self.named.items():
            if definition["type"] == "record":
                fields = [dict(field) for field in definition["fields"]]
                for field in filter(self._default_problem, fields):
                    del field["default"]
                named[name] = {**definition, "fields": fields}
        return named

    # -- evolution ---------------------------------------------------------------------------------------

    def problems(self, writer: AvroSchema) -> list[str]:
        require("avro.compatibility", "checking the compatibility of Avro schemas", "schemas")
        return problems(linked(self.root, self.named), linked(writer.root, writer.named))

    def warnings(self, old: AvroSchema) -> list[str]:
        return list(logical_changes(self.root, self.named, old.root, old.named))

    def misreadings(self, old: AvroSchema) -> list[str]:
        return [change for change in self.warnings(old) if PLAIN not in change]

    # -- values ------------------------------------------------------------------------------------------

    def codec(self, indexes: tuple[int, ...] = ()) -> Codec:
        if self.root in ("bytes", {"type": "bytes"}):
            warn(
                'streamlog reads and writes the Avro schema "bytes" with its length, which Confluent\'s '
                "serializers omit; to exchange bytes with them, put the bytes in a record",
                stacklevel=1,
            )
        return self

    @cached_property
    def _writing(self) -> tuple[Convert, Any]:
        return self._checkers.of(self.root), _parsed(Nesting(self.root, self.named, logical=False).schema)

    @cached_property
    def _check_integral(self) -> Convert:
        return IntegralCheckers(self.named).of(self.root)

    def encode(self, value: Any) -> bytes:
        try:
            checked = self._writing[0](value)
        except Misfit:
            checked = self._check_integral(value)
        return self._write(checked)

    def _write(self, checked: Any) -> bytes:
        buffer = BytesIO()
        schemaless_writer(buffer, self._writing[1], checked)
        if self._bounds.is_needed:
            try:
                self._bounds.check(buffer.getvalue(), 0)
            except ValueError as error:
                raise Misfit(f"it could not be read back: {error}") from None
        return buffer.getvalue()

    @cached_property
    def _check_json(self) -> Convert:
        return JsonCheckers(self.named).of(self.root)

    def encode_json(self, document: Any) -> bytes:
        return self._write(self._check_json(document))

    def decode(self, data: bytes, start: int, reader: Any = None, has_names: bool = False) -> Any:
        """Decode a value. `reader` is the `for_resolution` of a schema to convert it to.

        If `has_names` is true, a record in a union is returned as a tuple of its name and its fields.
        A value of a logical type that Python cannot represent, such as the year 10000, is returned as stored.
        """
        with_names = has_names or self.has_ambiguous_unions
        try:
            value = self._read(self._for_reading, data, start, reader, with_names)
        except OverflowError, ValueError:
            value = self._read(self._for_lenient_reading, data, start, reader, with_names)
            self.has_read_raw_values = True
        return with_branches(value, self._ambiguous) if with_names and not has_names else value

    @cached_property
    def _for_lenient_reading(self) -> Any:
        return _parsed(Nesting(self.root, self.named, prefix=_LENIENT).schema)

    def _read(self, schema: Any, data: bytes, start: int, reader: Any, has_names: bool) -> Any:
        buffer = BytesIO(data)
        buffer.seek(start)
        try:
            if self._bounds.is_needed:
                self._bounds.check(data, start)
            value = schemaless_reader(buffer, schema, reader, has_names)
        except EOFError, IndexError, StopIteration, MemoryError:
            raise ValueError("the data is truncated, or was not written with this schema") from None
        if buffer.tell() != len(data):
            raise ValueError(f"{len(data) - buffer.tell()} bytes are left over after the value")
        return value

    @cached_property
    def for_resolution(self) -> Any:
        """The schema as fastavro needs it to read data of other versions."""
        named: Named = {}
        parsed = _parsed(Nesting(self.root, self._with_valid_defaults, defaults=True).schema, named)
        for name, definition in named.items():  # fastavro does not apply logical types to a default
            for field, flat in zip(
                definition.get("fields", ()), self.named[name].get("fields", ()), strict=False
            ):
                if (default := self._default(flat)) is not None:
                    field["default"] = default
        for branch in parsed if isinstance(parsed, list) else [parsed]:
            if isinstance(branch, dict):  # parsing it again would reject those defaults
                branch.update({"__fastavro_parsed": True, "__named_schemas": named})
        return parsed

    def decode_all(self, column: Sequence[bytes], start: int, is_typed: bool) -> list[Any]:
        if self._bounds.is_needed or self._ambiguous or len(column) < 4:
            return super().decode_all(column, start, is_typed)
        if start not in self._for_columns:
            marker = {"type": "fixed", "name": _OWN_NAME, "size": len(_MARKER) + start}
            item = self._nested
            if not self._is_record:
                item = {
                    "type": "record",
                    "name": f"{_OWN_NAME}_",
                    "fields": [{"name": "value", "type": item}],
                }
            item = {**item, "fields": [{"name": _OWN_NAME, "type": marker}, *item["fields"]]}
            self._for_columns[start] = _parsed({"type": "array", "items": item})
        data = b"".join((varint(len(column)), _MARKER, _MARKER.join(column), b"\0"))
        buffer = BytesIO(data)
        items: Any = schemaless_reader(buffer, self._for_columns[start], None)
        markers = set(map(dict.pop, items, repeat(_OWN_NAME)))
        if (
            markers != {_MARKER + column[0][:start]}
            or len(items) != len(column)
            or buffer.tell() != len(data)
        ):
            raise ValueError("a value is truncated or has bytes left over")
        values: list[Any] = items if self._is_record else [item["value"] for item in items]
        return values

    # -- shape -------------------------------------------------------------------------------------------

    @cached_property
    def shape(self) -> TypeShape:
        return self._shape(self.root, Expansion().nested)

    def _shape(self, node: Any, nested: Nested) -> TypeShape:
        if isinstance(node, list):
            return either(self._shape(branch, nested) for branch in node if branch != "null")
        definition = definition_of(node, self.named)
        kind = definition["type"]
        if kind in ("array", "map"):
            return TypeShape(kind, self._shape(definition["items" if kind == "array" else "values"], nested))
        if kind != "record":
            return scalar_shape(definition)
        return nested(node, len(definition["fields"]), partial(self._record_shape, definition))

    def _record_shape(self, definition: dict[str, Any], nested: Nested) -> TypeShape:
        fields = [
            Field(
                field["name"],
                self._shape(field["type"], nested),
                str(default) if isinstance(default := self._default(field), UUID) else default,
                isinstance(field["type"], list) and "null" in field["type"],
                tuple(field.get("aliases", ())),
            )
            for field in definition["fields"]
        ]
        return TypeShape("record", fields=tuple(fields))

    def _default(self, field: dict[str, Any]) -> Any:
        """Return a field's default as it would be decoded, or None if it has no valid one."""
        if field.get("default") is None:
            return None
        node = field["type"]
        buffer = BytesIO()
        try:
            value = self._checkers.of(node)(self._checkers.default(node, field["default"]))
            schemaless_writer(buffer, _parsed(Nesting(node, self.named, logical=False).schema), value)
            buffer.seek(0)
            return schemaless_reader(buffer, _parsed(Nesting(node, self.named).schema), None)
        except ValueError, OverflowError:  # another registry has accepted it
            return None


def _without_comments(text: str) -> str:
    """Blank out comments, which Java's parser accepts. Errors keep their line and column."""
    if "//" not in text and "/*" not in text:
        return text
    return _STRING_OR_COMMENT.sub(lambda found: found[1] or re.sub(".", " ", found[0]), text)


def _parsed(schema: Any, named: Named | None = None) -> Any:
    try:
        return parse_schema(with_valid_symbols(schema), named)
    except RecursionError:
        raise
    except Exception as error:
        raise invalid(str(error)) from None
