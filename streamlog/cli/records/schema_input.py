"""Read schema files, and convert the input of `produce` to registered data or to the formats of a declared topic."""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from streamlog.cli.failures import CommandError, about
from streamlog.errors import InvalidSchemaError, SerializationError
from streamlog.files import content_of
from streamlog.files.column_types import types_of
from streamlog.files.json_records import BadLine
from streamlog.record import Headers
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.declarations.descriptions import declarations_of
lazy from streamlog.client.declarations.typed_input import TypedInput
lazy from streamlog.files.declared_input import typed_cells
lazy from streamlog.schemas.registry import registry_of

TYPES: Final = ("AVRO", "PROTOBUF", "JSON")
_AVRO_TYPES: Final = ("record", "enum", "fixed", "map", "int", "long", "float", "double", "bytes")
_JSON_KEYWORDS: Final = {
    "$schema", "$id", "$ref", "properties", "anyOf", "oneOf", "allOf", "enum", "const", "format", "pattern",
    "minLength", "maxLength", "minItems", "maxItems", "uniqueItems",
}  # fmt: skip
_READ_BYTES_MAX: Final = 1 << 20
"""More than the registry accepts, so that it reports its own limit."""

type Encode = Callable[[bytes, Headers], bytes]


def add_schema_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `produce` for registered schemas."""
    group = parser.add_argument_group("schemas")
    for option, part in (("--schema", "value"), ("--key-schema", "key")):
        group.add_argument(
            option,
            nargs="?",
            const="",
            metavar="SCHEMA",
            help=f"convert each {part} from JSON with the latest schema of TOPIC-{part}; SCHEMA is another subject, "
            f"or a schema file to register under TOPIC-{part} first",
        )
    group.add_argument(
        "--message", metavar="NAME", help="with --schema: the Protobuf message (default: the first)"
    )


def read_schema(path: str, type: str | None) -> tuple[str, str]:
    """Return the text of a schema file, or of stdin for `-`, and its type, which is detected unless given."""
    with about(path), sys.stdin.buffer if path == "-" else open(path, "rb") as file:
        data = b""
        for chunk in content_of(iter(lambda: file.read(_READ_BYTES_MAX), b""), path):
            data += chunk
            if len(data) >= _READ_BYTES_MAX:
                break
    try:
        text = data.decode("utf-8", "strict" if len(data) < _READ_BYTES_MAX else "replace")
    except UnicodeDecodeError:
        raise CommandError(f"{path} is not a schema, because it is not UTF-8 text") from None
    return text, type or _type_of(path, text)


def _type_of(path: str, text: str) -> str:
    suffix = Path(path).suffix.lower()
    if suffix == ".avsc":
        return "AVRO"
    if suffix == ".proto" or not text.lstrip().startswith(("{", "[", '"')):
        return "PROTOBUF"
    try:
        document = msgspec.json.decode(text)
    except msgspec.DecodeError, RecursionError:  # the format's parser reports the error
        return "JSON" if '"$schema"' in text else "AVRO"
    while isinstance(document, dict) and document.get("type") not in _AVRO_TYPES:
        kind = document.get("type")
        if (
            kind in ("object", "integer", "number")
            or isinstance(kind, list)
            or document.keys() & _JSON_KEYWORDS
        ):
            return "JSON"
        document = document.get("items")
    return "AVRO"


def _declared_encoder(typed: TypedInput) -> Encode:
    """Return the conversion to a declaration."""

    def convert(data: bytes, row_headers: Headers) -> bytes:
        try:
            return typed.converted(data, row_headers)
        except ValueError as error:
            raise BadLine(f"{error}; to store it unchecked, pass --raw") from None

    return convert


def encoder(cluster: Cluster, arguments: argparse.Namespace, is_key: bool) -> Encode | None:
    """Return the function that converts a key or value, as an option or a declaration asks. It raises BadLine."""
    given = arguments.key_schema if is_key else arguments.schema
    if given is None:
        if arguments.raw or not (declarations := declarations_of(cluster, arguments.topic)):
            return None
        has_cells = arguments.format == "csv" and not is_key
        typed = TypedInput(arguments.topic, declarations, is_key=is_key, has_cells=has_cells)
        if typed.format != "schema":
            return _declared_encoder(typed) if typed.is_checked else None
    subject = f"{arguments.topic}-{'key' if is_key else 'value'}"
    registry = registry_of(cluster)
    version: Any = "latest"
    if given and (Path(given).is_file() or given.endswith((".avsc", ".json"))):
        try:
            version = registry.register(subject, *read_schema(given, None)).version
        except InvalidSchemaError as error:
            raise CommandError(
                f"{given}: {error}. If it is an input file, put it before the option"
            ) from None
    elif given:
        subject = given
    message = None if is_key else arguments.message
    encode = registry.json_encoder(subject, version, message=message)
    shape = registry.writer(registry.get(subject, version), message).codec.shape

    def convert(data: bytes, row_headers: Headers) -> bytes:
        if is_key and shape.kind in ("string", "uuid") and not data.startswith(b'"'):
            data = msgspec.json.encode(data.decode(errors="replace"))
        elif not is_key and (types := types_of(row_headers)) and not types.is_native:
            data = typed_cells(msgspec.json.decode(data), types.specs, shape)
        try:
            encoded: bytes = encode(data)
        except SerializationError as error:
            is_csv = not is_key and b"," in data and not data.lstrip().startswith((b"{", b"["))
            hint = "; for CSV, add --format csv" if is_csv else ""
            raise BadLine(str(error).replace("the value", "the key", is_key) + hint) from None
        return encoded

    return convert
