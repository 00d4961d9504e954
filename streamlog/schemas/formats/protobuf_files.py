"""Turn the text or base64 descriptor of a Protobuf file into a descriptor.

Text is compiled by the protoc of `grpcio-tools`. It runs in a subprocess, because it reports errors on the
process's standard error and may abort. It sees only the schema and its references, never other files.
"""

import os
import re
import sys
from base64 import b64decode
from collections.abc import Iterable, Mapping
from functools import lru_cache
from importlib import import_module
from typing import Any, Final
lazy import subprocess
lazy from pathlib import Path
lazy from tempfile import TemporaryDirectory

from google.protobuf import descriptor_pb2, text_format
from google.protobuf.message import DecodeError

from streamlog.errors.schemas import InvalidSchemaError, SchemaRegistryUnavailableError
from streamlog.runtime.http_server import require

File = descriptor_pb2.FileDescriptorProto

COMPILE_SECONDS_MAX: Final = 120
_NAME: Final = "schema.proto"
_PROTOC: Final = (
    "import sys; sys.path.insert(0, sys.argv[1]); from grpc_tools._protoc_compiler import run_main; "
    "sys.exit(run_main([word.encode() for word in ['protoc', *sys.argv[2:]]]))"
)
_IMPORT: Final = re.compile(r"""import\s+(?:public\s+|weak\s+)?["']([^"'\n]+)["']""")
_MAP_ENTRY: Final = re.compile(r"option\s+map_entry\s*=\s*true\s*;")
_ENTRY_MARK: Final = "option no_standard_descriptor_accessor = true;"
"""Replaces `map_entry`, which Confluent's Java client writes out but protoc accepts only in the form `map<K, V>`."""
_STRING_OR_COMMENT: Final = r""""(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'|//[^\n]*|/\*.*?\*/"""
_TOKEN: Final = re.compile(rf"{_STRING_OR_COMMENT}|[\w.+-]+|\S", re.DOTALL)
_PRINTED_MAX: Final = 1_000
_printed: dict[str, bytes] = {}
"""The descriptors of schemas that this process has printed, so that their text needs no compiling."""


def _message(name: str, *fields: str) -> str:
    """Describe a message in Protobuf's text format, given "TYPE name" for each of its fields."""
    listed = [(number, *field.split()) for number, field in enumerate(fields, 1)]
    body = " ".join(
        f'field {{ name: "{field}" number: {number} label: LABEL_OPTIONAL type: TYPE_{kind} }}'
        for number, kind, field in listed
    )
    return f'name: "{name}" {body}'


_META: Final = (
    'package: "confluent" dependency: "google/protobuf/descriptor.proto" '
    f"message_type {{ {_message('Meta', 'STRING doc')} "
    'field { name: "params" number: 2 label: LABEL_REPEATED type: TYPE_MESSAGE '
    'type_name: ".confluent.Meta.ParamsEntry" } '
    'field { name: "tags" number: 3 label: LABEL_REPEATED type: TYPE_STRING } '
    f"nested_type {{ {_message('ParamsEntry', 'STRING key', 'STRING value')} options {{ map_entry: true }} }} }} "
) + " ".join(
    f'extension {{ name: "{name}_meta" number: 1088 label: LABEL_OPTIONAL type: TYPE_MESSAGE '
    f'type_name: ".confluent.Meta" extendee: ".google.protobuf.{name.title().replace("_", "")}Options" }}'
    for name in ("file", "message", "field", "enum", "enum_value")
)
_DECIMAL: Final = (
    'package: "confluent.type" message_type { '
    + _message("Decimal", "BYTES value", "UINT32 precision", "INT32 scale")
    + " }"
)
_BUILT_IN: Final = {
    "confluent/meta.proto": _META,
    "confluent/type/decimal.proto": _DECIMAL,
    "confluent/types/decimal.proto": _DECIMAL,  # its path in confluent-kafka 2.11
    "confluent/type/variant.proto": 'package: "confluent.type" message_type { '
    + _message("Variant", "BYTES metadata", "BYTES value")
    + " }",
    "google/type/date.proto": 'package: "google.type" message_type { '
    + _message("Date", "INT32 year", "INT32 month", "INT32 day")
    + " }",
    "google/type/timeofday.proto": 'package: "google.type" message_type { '
    + _message("TimeOfDay", "INT32 hours", "INT32 minutes", "INT32 seconds", "INT32 nanos")
    + " }",
}


def invalid(problem: str) -> InvalidSchemaError:
    """Create the error for a malformed schema."""
    return InvalidSchemaError(f"invalid Protobuf schema: {problem}")


@lru_cache(256)
def built_in(name: str) -> File | None:
    """Return a file that clients import without a reference, or None. The caller must not modify it."""
    if name in _BUILT_IN:
        return text_format.Parse(_BUILT_IN[name], File(name=name, syntax="proto3"))
    if not re.fullmatch(r"google/(protobuf|type)/[a-z_]+\.proto", name):
        return None
    try:
        module = import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2")
    except ImportError:
        return None
    return File.FromString(module.DESCRIPTOR.serialized_pb)


def imported(names: Iterable[str], known: Mapping[str, File], found: dict[str, File]) -> dict[str, File]:
    """Add the named files to `found`, each after those that it imports. Unknown names are left out."""
    for name in names:
        file = known.get(name) or built_in(name)
        if file is not None and name not in found:
            imported(file.dependency, known, found)
            found[name] = file
    return found


def remember(text: str, file: File) -> None:
    """Note the descriptor that a schema was printed from."""
    if len(_printed) >= _PRINTED_MAX:
        _printed.clear()
    _printed[text] = file.SerializeToString()


def file_of(name: str, text: str, known: Mapping[str, File]) -> File:
    """Return a new descriptor called `name`. Raise InvalidSchemaError unless its imports are known."""
    if (data := _printed.get(text)) is not None:
        file = File.FromString(data)
    elif re.fullmatch("[A-Za-z0-9+/]+={0,2}", text.strip()):
        try:
            file = File.FromString(b64decode(text.strip(), validate=True))
        except ValueError, DecodeError:
            raise invalid("it is neither .proto text nor a base64 FileDescriptorProto") from None
    else:
        available = imported(_IMPORT.findall(text), known, {})
        file = File.FromString(
            _compiled(text, descriptor_pb2.FileDescriptorSet(file=available.values()).SerializeToString())
        )
    for other in file.dependency:
        if other not in known and built_in(other) is None:
            raise invalid(f"the import {other!r:.200} is not among the references")
    file.name = name
    return file


def registered_file_of(name: str, text: str, known: Mapping[str, File]) -> tuple[File, str | None]:
    """Like `file_of`, but accept custom options that are not imported, as Confluent's parser does.

    Returns:
        The descriptor, and the reason why protoc rejects the original text, if it does.
    """
    try:
        return file_of(name, text, known), None
    except InvalidSchemaError as error:
        if 'Option "(' not in str(error):
            raise
        meta = "" if "confluent/meta.proto" in _IMPORT.findall(text) else ' import "confluent/meta.proto";'
        return file_of(name, _without_custom_options(text) + meta, known), str(error)


def _without_custom_options(text: str) -> str:
    """Remove the comments and the custom options, except for Confluent's, which describe decimals."""
    tokens = [token for token in _TOKEN.findall(text) if not token.startswith(("//", "/*"))]
    kept: list[str] = []
    depth = None  # of the brackets within the option that is being removed
    for token, following in zip(tokens, [*tokens[1:], ""], strict=True):
        if depth is None:
            if (
                token == "("
                and kept[-1:] in (["option"], ["["], [","])
                and not re.match(r"\.?confluent\.", following)
            ):
                depth = 0
            else:
                kept.append(token)
        elif depth or token not in (";", ",", "]"):
            depth += (token in ("{", "[")) - (token in ("}", "]"))
        else:
            depth = None
            if token != ",":  # otherwise the next option takes its place
                opening = kept.pop()
                kept += ["]"] if opening == "," else []
    return " ".join(kept)


@lru_cache(256)
def _compiled(text: str, imports: bytes) -> bytes:
    tools = require("grpc_tools", "parsing .proto text", "protobuf")
    options = ["--proto_path=source", "--descriptor_set_in=imports", "--descriptor_set_out=output", _NAME]
    command = [sys.executable, "-I", "-S", "-c", _PROTOC, os.path.dirname(tools.__path__[0]), *options]
    with TemporaryDirectory(prefix="streamlog-protoc-") as name:
        folder = Path(name)
        (folder / "source").mkdir()
        (folder / "source" / _NAME).write_bytes(_MAP_ENTRY.sub(_ENTRY_MARK, text).encode(errors="replace"))
        (folder / "imports").write_bytes(imports)
        try:
            done = subprocess.run(
                command, cwd=folder, capture_output=True, timeout=COMPILE_SECONDS_MAX, check=False
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise SchemaRegistryUnavailableError(f"protoc could not be run: {error}") from error
        if done.returncode:
            raise _failure(done.stderr.decode(errors="replace"))
        (file,) = descriptor_pb2.FileDescriptorSet.FromString((folder / "output").read_bytes()).file
    if _MAP_ENTRY.search(text):
        _restore_map_entries(file.message_type)
    return file.SerializeToString()


def _failure(report: str) -> Exception:
    lines = [line for line in report.splitlines() if "warning:" not in line]
    if not any(_NAME in line for line in lines):
        return SchemaRegistryUnavailableError(f"protoc failed: {report[-500:]}")
    if missing := re.search(r'Import ("[^\n]*") was not found', report):
        return invalid(f"the import {missing[1]:.200} is not among the references")
    problems = [re.sub(rf"^\S*{_NAME}:(\d+):\d+:", r"line \1:", line) for line in lines if _NAME in line]
    return invalid(f"{'; '.join(problems[:3]):.600}")


def _restore_map_entries(messages: Iterable[Any]) -> None:
    for message in messages:
        if message.options.no_standard_descriptor_accessor and message.name.endswith("Entry"):
            message.options.ClearField("no_standard_descriptor_accessor")
            message.options.map_entry = True
        _restore_map_entries(message.nested_type)
