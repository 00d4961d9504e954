"""Decode keys and values of any registered format. The schema id in the data selects the format.

Data counts as registered only if it has the id of a known schema and is exactly one value of that schema. The
first byte alone proves nothing: a 64-bit integer usually begins with a zero too.

A failure of the registry is raised, and never makes data count as unregistered.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from streamlog.errors import DeserializationError
from streamlog.errors.schemas import InvalidSchemaError
from streamlog.schemas import frames
from streamlog.schemas.formats.parsed import Codec, Parsed
lazy from streamlog.client.schema_registry import RegisteredSchema
lazy from streamlog.record import Headers

_NO_ID: Final = frames.id_frame(0)


class Writer(NamedTuple):
    """The schema that data was written with. For Protobuf, `indexes` selects the message."""

    schema: "RegisteredSchema"
    codec: Codec
    indexes: tuple[int, ...] = ()


class Group(NamedTuple):
    """The decoded values of one writer, and their positions in a column."""

    writer: Writer
    rows: Sequence[int]
    values: list[Any]


class DecodedColumn(NamedTuple):
    """The result of `Decoder.column`. It omits nulls and unregistered data."""

    groups: list[Group]
    failures: dict[int, str]
    """The reason for each position whose data has the id of a known schema, but does not match it."""


def may_be_registered(
    column: Iterable[bytes | None], headers: Iterable[Headers] | None, is_key: bool = False
) -> bool:
    """Return false if a column certainly has no registered data. This runs no Python code per record."""
    if min(filter(None, column), default=b"\2") < b"\2":
        return True
    name = frames.header_name(is_key)
    return any(key == name for own in set(filter(None, headers or ())) for key, _ in own)


class Decoder:
    """Decodes the data of one registry. Schemas are cached, because an id never changes its meaning."""

    def __init__(
        self,
        find: Callable[[list[int | str]], list[RegisteredSchema | None]],
        parse: Callable[[RegisteredSchema], Parsed],
    ) -> None:
        """`find` looks up ids and GUIDs, and `parse` resolves a schema's references and parses it."""
        self._find, self._parse = find, parse
        self._schemas: dict[bytes, RegisteredSchema] = {}
        self._parsed: dict[tuple[str, int], Parsed] = {}

    def schemas(self, wanted: Iterable[bytes]) -> dict[bytes, RegisteredSchema]:
        """Return the schemas of those frames that have a known id or GUID."""
        listed = [frame for frame in wanted if frame and frame != _NO_ID]
        if missing := [frame for frame in listed if frame not in self._schemas]:
            found = zip(missing, self._find(list(map(frames.identifier, missing))), strict=True)
            self._schemas.update({frame: schema for frame, schema in found if schema is not None})
        return {frame: self._schemas[frame] for frame in listed if frame in self._schemas}

    def parsed(self, schema: RegisteredSchema) -> Parsed:
        """Return a schema in parsed form."""
        key = schema.context, schema.id
        if key not in self._parsed:
            self._parsed[key] = self._parse(schema)
        return self._parsed[key]

    def writer(self, data: bytes) -> tuple[Writer, int]:
        """Return the writer of framed data, and the position of its content. Raise ValueError if it has none."""
        frame = frames.frame_of(data)
        if not frame:
            raise ValueError(f"the data does not begin with the id of a schema: {frames.appearance(data)}")
        schema = self.schemas([frame]).get(frame)
        if schema is None:
            hint = '; it may be a 64-bit integer, which "int64" can read' if len(data) == 8 else ""
            raise ValueError(f"the registry has no schema with the id {frames.identifier(frame)}{hint}")
        indexes, start = (
            frames.read_indexes(data, len(frame)) if schema.type == "PROTOBUF" else ((), len(frame))
        )
        return Writer(schema, self.parsed(schema).codec(indexes), indexes), start

    def column(
        self,
        column: Sequence[bytes | None],
        headers: Sequence[Headers] | None = None,
        *,
        is_key: bool = False,
        is_typed: bool = False,
    ) -> DecodedColumn:
        """Decode the registered data in a column. `is_typed` is passed to `Codec.decode_all`."""
        given: Sequence[Any] = frames.with_header_frames(column, headers, frames.header_name(is_key))
        result = DecodedColumn([], {})
        for schema, rows in self._by_writer(given):
            self._decode(given, rows, schema, is_typed, result)
        return result

    def writers(
        self, column: Sequence[bytes | None], headers: Sequence[Headers] | None, is_key: bool = False
    ) -> list[Group]:
        """Return the groups of `column` without their values, which is much faster."""
        given: Sequence[Any] = frames.with_header_frames(column, headers, frames.header_name(is_key))
        found = []
        for schema, rows in self._by_writer(given):
            for row in rows:
                result = DecodedColumn([], {})
                self._decode(given, [row], schema, False, result)
                if result.groups:
                    found.append(Group(result.groups[0].writer, range(len(rows)), []))
                    break
        return found

    def _by_writer(self, column: Sequence[bytes]) -> Iterator[tuple[RegisteredSchema, Sequence[int]]]:
        by_frame = _positions(column)
        for frame, schema in self.schemas(by_frame).items():
            rows = by_frame[frame]
            for some in _by_message(column, rows, len(frame)) if schema.type == "PROTOBUF" else [rows]:
                yield schema, some

    def _decode(
        self,
        column: Sequence[bytes],
        rows: Sequence[int],
        schema: RegisteredSchema,
        is_typed: bool,
        result: DecodedColumn,
    ) -> None:
        reject_transforms(schema)
        try:
            writer, start = self.writer(column[rows[0]])
        except InvalidSchemaError:
            raise
        except ValueError as error:
            result.failures.update(dict.fromkeys(rows, mismatch(schema, error)))
            return
        decode_all = writer.codec.decode_all
        try:
            values = decode_all(
                column if len(rows) == len(column) else [column[row] for row in rows], start, is_typed
            )
        except Exception:
            values = []
            for row in rows:
                try:
                    values += decode_all([column[row]], start, is_typed)
                except Exception as error:
                    result.failures[row] = mismatch(schema, error)
            rows = [row for row in rows if row not in result.failures]
        if values:
            result.groups.append(Group(writer, rows, values))


def reject_transforms(schema: RegisteredSchema) -> None:
    """Raise `DeserializationError` if the stored values of a schema are not those that its readers should get."""
    if schema.transforms:
        raise DeserializationError(
            f"the schema {schema.id} has rules that change values, which streamlog cannot apply: "
            f"{', '.join(schema.transforms)}; read the topic as bytes, or with Confluent's deserializers",
            is_mistake=True,
        )


def mismatch(schema: RegisteredSchema, error: Exception) -> str:
    """Explain that data cannot be decoded with the schema that it names."""
    reason = str(error) or type(error).__name__
    return f"the data does not match its {schema.type} schema, which has the id {schema.id}: {reason}"


def _positions(column: Sequence[Any]) -> dict[bytes, Sequence[int]]:
    """Group the positions of a column by frame."""
    if column and None not in column:
        frame = frames.frame_of(min(column))
        if frame and max(column).startswith(frame):
            return {frame: range(len(column))}
    found: dict[bytes, Any] = {}
    for row, data in enumerate(column):
        if data and data[0] < 2:
            found.setdefault(frames.frame_of(data), []).append(row)
    return found


def _by_message(column: Sequence[bytes], rows: Sequence[int], start: int) -> Iterable[Sequence[int]]:
    """Group the positions of one Protobuf file's data by message."""
    found: dict[bytes, list[int]] = {}
    for row in rows:
        data = column[row]
        indexes = data[start : start + 1]
        if indexes != b"\0":
            try:
                indexes = data[start : frames.read_indexes(data, start)[1]]
            except ValueError:
                indexes = b""
        found.setdefault(indexes, []).append(row)
    return found.values()
