"""Convert records that have a registered schema to JSON, for the sinks that read fields.

A sink selects the conversion with its attribute `reads`:

    "json"      the value as `consume` prints it
    "columns"   the same, with the header of `files.column_types`, which gives each field the schema's type

A key becomes JSON too, except that a string is not quoted. `schema_headers` has what the JSON does not show.
Dead letters keep the original bytes.
"""

import json
import re
from base64 import b64encode
from collections.abc import Callable
from decimal import Decimal
from functools import cache
from operator import attrgetter
from typing import Any, Final

import msgspec

from streamlog.connectors.running.schema_headers import (
    KEY_SCHEMA,
    VALUE_SCHEMA,
    KeySchema,
    KeyVersions,
    ValueSchema,
    has_binary_key,
    with_key_versions,
)
from streamlog.errors import DeserializationError
from streamlog.files.column_types import HEADER, SCHEMA_TYPES
from streamlog.files.json_numbers import LOSSLESS, may_be_inexact
from streamlog.schemas import frames
from streamlog.schemas.decoding import DecodedColumn, may_be_registered
from streamlog.schemas.registry import Registry, if_available, json_of, with_data
from streamlog.schemas.tables import key_shapes
from streamlog.values.numbers import trimmed
from streamlog.values.shapes import TypeShape, to_json
from streamlog.values.spellings import NOT_HELD, respelling, time_in_style, with_times
lazy from streamlog.connectors.running.key_scales import KeyScales
lazy from streamlog.connectors.running.refusals import Refusal
lazy from streamlog.record import Headers, Record
lazy from streamlog.schemas.decoding import Writer

_TIMES: Final = ("date", "time", "timestamp", "local")
_NOT_ASCII: Final = re.compile(r"[^\0-\x7f]+")


def decoded_records(
    registry: Registry,
    records: list[Record],
    reads: str,
    refused: list[Refusal],
    scales: KeyScales,
) -> tuple[list[Record], list[Record]]:
    """Return the converted records and their originals. Add those that do not match their schema to `refused`."""
    converted = list(records)
    decoded = registry.decoded(records, is_key=True)
    unknown = _unknown_ids(registry, records, decoded, is_key=True)
    for writer, rows, keys in decoded.groups:
        converters = {
            topic: _key_converter(registry, writer, topic, reads, scales)
            for topic in {records[row].topic for row in rows}
        }
        for topic in converters if _has_free_times(writer) else ():
            own = [key for row, key in zip(rows, keys, strict=True) if records[row].topic == topic]
            scales.note_times(topic, own, writer.codec.shape)
        for row, key in zip(rows, keys, strict=True):
            converted[row] = converters[records[row].topic](records[row], key)
    groups, failures = decoded = registry.decoded(records, is_key=False, is_typed=reads == "columns")
    failures = {**unknown, **failures, **_unknown_ids(registry, records, decoded, is_key=False)}
    for writer, rows, values in groups:
        columns = _Columns(writer) if reads == "columns" else None
        for row, value in zip(rows, values, strict=True):
            record = converted[row]
            try:
                converted[row] = (
                    with_data(record, json_of(writer, value, record, False), False)
                    if columns is None
                    else columns.converted(record, value)
                )
            except _TimeError as error:
                failures[row] = str(error)
    if not failures:
        return converted, records
    refused += [(records[row], DeserializationError(failures[row])) for row in sorted(failures)]
    valid = [row for row in range(len(records)) if row not in failures]
    return [converted[row] for row in valid], [records[row] for row in valid]


def _unknown_ids(
    registry: Registry, records: list[Record], decoded: DecodedColumn, is_key: bool
) -> dict[int, str]:
    """Return an error for each record that names an unknown schema, if its topic has a subject.

    In other topics it is plain binary data, which can begin like a schema ID.
    """
    part, header = "key" if is_key else "value", frames.header_name(is_key)
    if sum(len(group.rows) for group in decoded.groups) == len(records) or not may_be_registered(
        map(attrgetter(part), records), map(attrgetter("headers"), records), is_key
    ):
        return {}
    known = set(decoded.failures).union(*(group.rows for group in decoded.groups))
    has_subject = cache(lambda topic: any(if_available(lambda: [registry.latest(f"{topic}-{part}")])))
    errors = {}
    for row, record in enumerate(records):
        if row not in known and (data := getattr(record, part)) is not None:
            frame = frames.frame_of(frames.with_header_frame(data, record.headers, header))
            if frame and (id := frames.identifier(frame)) and has_subject(record.topic):
                errors[row] = f"the registry has no schema with the id {id}, which the {part} names"
    return errors


class _TimeError(ValueError):
    """A date or timestamp fits no column."""


def _has_free_times(writer: Writer) -> bool:
    return writer.schema.type == "JSON" and writer.codec.shape.contains("timestamp")


def _with_headers(record: Record, headers: Headers) -> Record:
    return msgspec.structs.replace(record, headers=record.headers + headers)


def _key_converter(
    registry: Registry, writer: Writer, topic: str, reads: str, scales: KeyScales
) -> Callable[[Record, Any], Record]:
    """Return a function that replaces a record's key, given its decoded value."""
    (own, shapes), is_json = key_shapes(registry, writer, topic), writer.schema.type == "JSON"
    # Protobuf does not fix the scale of a decimal, so one version has several spellings of it.
    has_free_scales = writer.schema.type == "PROTOBUF" and own.contains("decimal")
    routes = [(shape, respelling(own, shape, has_free_scales)) for shape in shapes]
    has_free_times = _has_free_times(writer)
    is_text_or_bytes = {"string", "bytes"} <= {shape.kind for shape in shapes} and not is_json
    headers = _integer_headers(shapes) if reads == "columns" and not is_json else ()  # JSON's have no limit

    def versions(key: Any, text: str) -> KeyVersions:
        found = KeyVersions([])
        for shape, respell in routes:
            if (other := respell(key)) is not NOT_HELD:
                found.spellings.append(to_json(other, shape).decode())
            else:
                found.added.extend(field.name for field in own.fields if shape.counterpart(field) is None)
        if is_json:  # the writer's JSON library may escape characters
            found.spellings.extend([_NOT_ASCII.sub(_escaped, spelling) for spelling in found.spellings])
        return KeyVersions(list(dict.fromkeys([*found.spellings, text])), found.added)

    def convert(record: Record, key: Any) -> Record:
        data = key.encode() if isinstance(key, str) else json_of(writer, key, record, True)
        record, text = _with_headers(with_data(record, data, True), headers), data.decode()
        times = []
        canonical = trimmed(key) if has_free_scales else None
        if has_free_times:
            written = LOSSLESS.decode(data) if isinstance(key, dict) else key
            times = scales.other_times(topic, written, own)
            canonical = with_times(written, own, time_in_style)
            canonical = None if canonical == written else canonical
        if isinstance(key, bytes) or (is_text_or_bytes and isinstance(key, str)):
            held = [respell(key) for _, respell in routes] if is_text_or_bytes else [key]
            found = KeyVersions([*(_bare(other) for other in held if other is not NOT_HELD), text])
        elif (len(routes) > 1 or has_free_scales) and isinstance(key, (dict, int, float, Decimal)):
            found = versions(LOSSLESS.decode(data) if is_json else key, text)
            for other in scales.others(topic, key) if has_free_scales else ():
                found.spellings.extend(versions(other, text).spellings)
        elif times or canonical is not None or has_binary_key(record):
            # With versions, a string counts as text.
            found = KeyVersions([text])
        else:
            return record
        for other in times:
            found.spellings.extend([other] if isinstance(other, str) else versions(other, text).spellings)
        if canonical is not None:
            first = canonical if isinstance(canonical, str) else versions(canonical, text).spellings[0]
            found = msgspec.structs.replace(found, canonical=first)
        return with_key_versions(record, data, found)

    return convert


def _integer_headers(shapes: list[TypeShape]) -> Headers:
    kinds = [(field.name, field.shape.kind) for shape in shapes for field in shape.fields]
    kinds += [("", shape.kind) for shape in shapes]
    names = {name for name, _ in kinds} - {name for name, kind in kinds if kind not in ("int", "long")}
    schema = KeySchema(dict.fromkeys(sorted(names), "integer"), is_described=False)
    return ((KEY_SCHEMA, msgspec.json.encode(schema)),) if names else ()


def _bare(key: str | bytes) -> str:
    return key if isinstance(key, str) else b64encode(key).decode()


def _escaped(match: re.Match[str]) -> str:
    return json.dumps(match[0])[1:-1]


class _Columns:
    """The conversion of one writer's values for a sink that has typed columns."""

    def __init__(self, writer: Writer) -> None:
        self._writer, self._shape = writer, writer.codec.shape
        self._shapes = shapes = {field.name: field.shape for field in self._shape.fields}
        self._decimals = [name for name, shape in shapes.items() if shape.kind in ("decimal", "ulong")]
        self._times = [name for name, shape in shapes.items() if shape.kind in _TIMES]
        self._parsed = {name for name, shape in shapes.items() if shape.contains("decimal", *_TIMES)}
        self._headers = cache(self._new_headers)

    def _new_headers(self, omitted: tuple[str, ...]) -> Headers:
        shapes = {
            name: TypeShape(shape.kind, precision=shape.precision, scale=shape.scale)
            for name, shape in self._shapes.items()
        }
        schema = ValueSchema(shapes, self._shape.contains("decimal", "any"), omitted)
        types = {
            name: SCHEMA_TYPES[shape.kind] for name, shape in shapes.items() if shape.kind in SCHEMA_TYPES
        }
        header = (VALUE_SCHEMA, msgspec.json.encode(schema))
        return ((HEADER, msgspec.json.encode(types)), header) if types else (header,)

    def converted(self, record: Record, value: Any) -> Record:
        """Replace a record's value with JSON. Its decimals are strings, which the header turns back into decimals."""
        headers = self._headers(())
        if not isinstance(value, dict):
            data = json_of(self._writer, value, record, False)
            return _with_headers(with_data(record, data, False), headers)
        if self._writer.schema.type == "JSON":
            headers = self._headers(tuple(name for name in self._shapes if name not in value))
            data = json_of(self._writer, value, record, False)
            if len(headers) == 1:
                return _with_headers(with_data(record, data, False), headers)
            if may_be_inexact(data):
                value = LOSSLESS.decode(data) | {name: value[name] for name in self._parsed & value.keys()}
        for name in self._decimals:
            if isinstance(value.get(name), (Decimal, int)):
                value[name] = format(Decimal(value[name]), "f")
        for name in self._times:
            if type(value.get(name)) in (int, dict):
                raise _TimeError(
                    f"field {name!r} is {value[name]}, which is outside the years 1 to 9999 or is invalid"
                )
        return _with_headers(with_data(record, to_json(value, self._shape), False), headers)
