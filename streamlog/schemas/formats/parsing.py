"""Parse a schema of any format, importing that format's libraries on first use."""

from functools import lru_cache
from typing import Final

from streamlog.errors.schemas import InvalidSchemaError
from streamlog.runtime.http_server import require
from streamlog.schemas.formats.avro_names import resolved
from streamlog.schemas.formats.parsed import SCHEMA_BYTES_MAX, Dependencies, Parsed, dumped, loaded
lazy from streamlog.schemas.formats.avro import AvroSchema
lazy from streamlog.schemas.formats.json_schema import JsonSchema
lazy from streamlog.schemas.formats.protobuf import ProtobufSchema

TYPES: Final = ("AVRO", "JSON", "PROTOBUF")


def check_text(text: object) -> None:
    """Raise InvalidSchemaError unless `text` is a non-empty string within the size limit."""
    if not isinstance(text, str) or not text or text.isspace():
        raise InvalidSchemaError(f"expected the text of a schema, got {text!r:.60}")
    if len(text) > SCHEMA_BYTES_MAX or len(text.encode(errors="replace")) > SCHEMA_BYTES_MAX:
        raise InvalidSchemaError(f"the schema exceeds the limit of {SCHEMA_BYTES_MAX:,} bytes")


def require_format(type: str) -> None:
    """Raise UnsupportedOperationError, which names the extra, if a format's main library is missing."""
    if type == "AVRO":
        require("fastavro", "Avro", "schemas")
    elif type == "JSON":
        require("jsonschema", "JSON Schema", "schemas")
    elif type == "PROTOBUF":
        require("google.protobuf.descriptor_pool", "Protobuf", "protobuf")
    else:
        raise InvalidSchemaError(f"invalid schema type {type!r:.60}: expected one of {', '.join(TYPES)}")


@lru_cache(512)
def parse(type: str, text: str, dependencies: Dependencies = ()) -> Parsed:
    """Parse a schema. Raise InvalidSchemaError if it is invalid."""
    require_format(type)
    try:
        if type == "AVRO":
            return AvroSchema(text, dependencies)
        if type == "JSON":
            return JsonSchema(text, dependencies)
        return ProtobufSchema(text, dependencies)
    except RecursionError:
        raise InvalidSchemaError("the schema's types are nested too deeply") from None


def parse_new(type: str, text: str, dependencies: Dependencies = ()) -> Parsed:
    """Parse a schema that is about to be registered, with all checks and limits."""
    check_text(text)
    parsed = parse(type, text, dependencies)
    try:
        parsed.text.encode()
        parsed.validate()
    except UnicodeEncodeError:
        raise InvalidSchemaError("the schema contains a character that is not valid Unicode") from None
    except RecursionError:
        raise InvalidSchemaError("the schema's types are nested too deeply") from None
    check_text(parsed.text)
    return parsed


def identity_of(type: str, text: str) -> str:
    """Return a string that is equal for stored schemas that differ only in their spelling.

    Defaults and documentation count as differences. Avro's canonical form omits both, so it is not used.
    """
    try:
        if type == "AVRO":
            named: dict[str, object] = {}
            return dumped([resolved(loaded(text, "schema"), named), named], sort_keys=True)
        return dumped(loaded(text, "schema"), sort_keys=True) if type == "JSON" else text
    except InvalidSchemaError:  # another registry wrote it
        return text
