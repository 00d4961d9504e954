"""The record formats of `produce` and `consume`.

    value       the value and a newline
    key         the key and a newline
    key-value   the key, a separator, the value and a newline
    raw         the value only
    full        all fields, in human-readable form
    json        one object per line: topic, partition, offset, timestamp, key, value, headers

A format can also be a template (see `templates`). In JSON, a key or value that is not valid UTF-8 is written
as {"base64": "..."}, and a null one as null. The other formats print the word "null" by default, as Kafka's
console consumer does, except that `raw` prints nothing.
"""

from argparse import ArgumentTypeError
from base64 import b64encode
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from streamlog.cli.records.input_lines import terminator
from streamlog.cli.records.templates import EXAMPLE, BadTemplate, from_kcat, parse_template
from streamlog.cli.terminal import when
from streamlog.errors.wording import did_you_mean, readable
from streamlog.files.json_records import STORED, DecodedRecord
from streamlog.record import Record

NULL: Final = b"null"
CONSUME_FORMATS: Final = ("value", "json", "key-value", "key", "raw", "full")
PRODUCE_FORMATS: Final = ("value", "json", "key-value", "csv", "parquet")

_encode_json = msgspec.json.Encoder().encode

type Format = Callable[[Iterable[Record]], bytes]


def record_format(text: str) -> str:
    """Validate `consume --format`, a format name or a template. Raise ArgumentTypeError if invalid."""
    if text in CONSUME_FORMATS:
        return text
    template = from_kcat(text)
    if template is not None:
        raise ArgumentTypeError(f"'{text}': did you mean '{template}'?")
    if "{" in text:
        try:
            parse_template(text, b"")
        except BadTemplate as error:
            raise ArgumentTypeError(str(error)) from error
        return text
    hint = did_you_mean(text, CONSUME_FORMATS)
    raise ArgumentTypeError(
        f"invalid format {text!r}: expected {', '.join(CONSUME_FORMATS)}, or a template such as {EXAMPLE}{hint}"
    )


def make_format(
    name: str, separator: bytes, *, null: bytes | None = None, preserve_line_ends: bool = False
) -> Format:
    """Return a function that formats a list of records as bytes.

    Args:
        name: One of CONSUME_FORMATS, or a template.
        separator: The bytes between key and value in the `key-value` format.
        null: The bytes to write for a null key or value. Defaults to "null", or to nothing for `raw`.
        preserve_line_ends: Omit the newline after a value that had none in the input, so that files are
            reproduced exactly.
    """
    end = terminator if preserve_line_ends else _newline
    missing = null if null is not None else b"" if name == "raw" else NULL
    if name not in CONSUME_FORMATS:
        write = parse_template(name, missing)
        return lambda records: b"".join(map(write, records))

    def shown(data: bytes | None) -> bytes:
        return missing if data is None else data

    match name:
        case "value":
            return lambda records: b"".join(
                [shown(r.value) + (end(r) if r.headers else b"\n") for r in records]
            )
        case "raw":
            return lambda records: b"".join([shown(r.value) for r in records])
        case "key":
            return lambda records: b"".join([shown(r.key) + b"\n" for r in records])
        case "key-value":
            return lambda records: b"".join(
                [
                    shown(r.key) + separator + shown(r.value) + (end(r) if r.headers else b"\n")
                    for r in records
                ]
            )
        case "json":
            return lambda records: b"".join([_encode_json(record_document(r)) + b"\n" for r in records])
        case _:
            return lambda records: b"".join([full(r) + b"\n" for r in records])


def _newline(record: Record) -> bytes:
    return b"\n"


def record_document(record: Record) -> dict[str, Any]:
    """Convert a record to a JSON object."""
    document = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "key": text_or_base64(record.key),
        "value": text_or_base64(record.value),
        "headers": [[name, text_or_base64(value)] for name, value in record.headers],
    }
    if isinstance(record, DecodedRecord):
        stored = record_document(record.stored)
        document[STORED] = {name: data for name, data in stored.items() if data != document[name]}
    return document


def text_or_base64(data: bytes | None) -> str | dict[str, str] | None:
    """Convert bytes to a JSON value without loss."""
    if data is None:
        return None
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(data).decode()}


def full(record: Record) -> bytes:
    """Format a record as one human-readable line."""
    parts = [f"{record.topic}-{record.partition}@{record.offset}", when(record.timestamp)]
    if record.key is not None:
        parts.append(f"key={readable(record.key)}")
    parts += [f"{name}={'null' if value is None else readable(value)}" for name, value in record.headers]
    parts.append("null" if record.value is None else readable(record.value))
    return "  ".join(parts).encode("utf-8", "backslashreplace")
