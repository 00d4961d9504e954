"""Formats, which convert whole columns of values to and from bytes.

    given as            meaning
    None, "bytes"       bytes, without conversion
    "str"               UTF-8
    "json"              any JSON value
    a type              JSON that is validated against a dataclass, Struct, pydantic model, `list[int]`, ...
    "int64", "msgpack", a `serde.Serde`: as in a consumer's `value_deserializer`
    "schema", `serde.avro(...)`, ...: data with a registered schema; see `schema_formats.py`

Outputs without a format are written by type: bytes unchanged, strings as UTF-8 and anything else as JSON.

JSON and MessagePack alter some values: a Decimal comes back as a string, and a tuple as a list. State and
internal topics therefore use `format.exact`, which writes the format's own bytes where those preserve the
value, and a tagged form (see `type_tags.py`) otherwise. Tagged bytes must never reach an output topic.

A column of JSON is decoded as one array. Two adjacent malformed values (`{"a":1},{"a":2` and `"b":3}`) could
form valid JSON there and shift all later ones. To detect this, the values are separated by a nonce that is
unknown outside the process and must be every second element. If it is not, or if decoding fails, the values are
decoded one by one.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from itertools import chain
from keyword import iskeyword
from math import isfinite
from typing import Any, Final, Literal, get_origin
from uuid import UUID

import msgspec

from streamlog._native import speedups
from streamlog.client import serde
from streamlog.client.declared_formats import declared_serde, encoding_of
from streamlog.dates import date
from streamlog.errors import ConfigError, DeserializationError, SerializationError
from streamlog.errors.schemas import is_fault_of_record
from streamlog.streams.rows.batch import RowBatch, has_none, types_in
from streamlog.streams.rows.type_tags import SUPPORTED, Tagger
from streamlog.streams.rows.typedefs import Value
from streamlog.values.class_fields import field_names, has_fields
from streamlog.values.dataclass_unions import TAG, tags_of
from streamlog.values.foreign_types import (
    encode_hook,
    is_pydantic,
    pydantic_adapter,
    storing_defaults,
    union_members,
)
from streamlog.values.keys import KEY_ENCODER, in_order, unquoted, value_of, written_key
lazy from streamlog.columns import Columns
lazy from streamlog.files.imported_rows import ImportedRows
lazy from streamlog.record import Headers
lazy from streamlog.streams.rows.key_numbers import KeyNumbers
lazy from streamlog.values.equal_keys import Identities
lazy from streamlog.values.shapes import TypeShape

type Bytes = list[bytes | None]
UNNAMED = sentinel("UNNAMED")
"""Pass this to `format_of` for the JSON format of a table whose application did not specify one."""

_NAMED: Final[dict[str, serde.Serde[Any]]] = {"bytes": serde.BYTES, "str": serde.STR, "int64": serde.INT64}
_JSON_SCALARS: Final = frozenset({type(None), bool, int, float, str})
_encode_json = msgspec.json.Encoder(enc_hook=encode_hook).encode
_encode_lines = msgspec.json.Encoder(enc_hook=encode_hook).encode_lines
_encode_key_lines = KEY_ENCODER.encode_lines
_JSON_KEYS: Final = frozenset({int, float, bool, tuple, list, dict})
_TAG: Final = _encode_json(TAG)
_split_lines = getattr(speedups, "split_lines", None)
_encode_builtin_lines = msgspec.json.Encoder().encode_lines


class Format:
    """A serialization format. `decode` and `encode` take columns, in which None stays None.

    `decode_one` and `encode_one` take a single value that is not None.
    """

    is_typed = False
    """Whether values are decoded to a declared type."""
    is_named = True
    """Whether the application specified this format."""
    is_binary = False
    """Whether its keys are known to differ from their plain form (see `values.keys`)."""
    is_computed = False
    """Whether `rekey` or `group_by` computes keys of this format."""
    is_default = False
    """Whether that step was given no `format`."""
    key_shape: Callable[[], TypeShape] | None = None
    """Returns the type of the keys that `group_by` computes."""
    seen_type: type | None = None
    """`Decimal` or `UUID`, if a step has computed only such keys so far."""
    key_type: Callable[[], object] | None = None
    """Returns the Python type of the keys that `rekey` or `group_by` computes, or `Any`."""
    key_topic: str | None = None
    """The input whose keys have this format."""
    is_declared = False
    """Whether that input was given as a declared topic."""
    is_compared = False
    """Whether a step groups or joins by keys of this format."""
    merged: tuple[Format, ...] = ()
    """The key formats of the inputs, if these are the keys of a merged stream."""
    joined: Format | None = None
    """For keys without a declared format, the format of the keys that a join compares them with."""
    numbers: KeyNumbers | None = None
    """The check of the step that has computed the keys."""
    decode_typed: Callable[[bytes], Value] | None = None
    """Decodes a key with the type that it was computed with, if the program has named no format."""
    stored_spellings: tuple[list[str], set[bytes]] | None = None
    """The IDs of the changelogs with these keys, and those of their keys that keep their spelling."""
    identify: Identities | None = None
    """The function that has given equal keys one spelling; see `steps.equal_keys`."""
    is_small = False
    """Whether every value is known to be a few numbers."""
    fields: tuple[str, ...] = ("key", "value", "timestamp")
    """The parts of a source topic's records that are needed to load a table from it."""
    id_headers: tuple[str, ...] = ()
    """The headers that may hold the id of a value's schema."""
    generation = 0
    """Increases whenever the earlier results of `key_encoder` become invalid."""

    def __init__(self, name: str, codec: serde.Serde[Value]) -> None:
        self.name = name
        self.codec = codec
        self.base: Format = self
        """The format that the application gave, if this one reads computed keys in its place."""
        self.partners: list[Format] = []
        """The formats of the keys that joins compare keys of this format with."""
        self.is_binary |= name in ("int64", "msgpack")
        self.reads_text = name.partition("(")[0] in ("str", "bytes", "text")
        """Whether it can decode the text of a UUID, date or enum key."""
        self.decode_one: Callable[[bytes], Value] = codec.deserialize
        self.encode_one: Callable[[Value], bytes | None] = codec.serialize

    def __repr__(self) -> str:
        return f"<Format {self.name}>"

    @property
    def is_text(self) -> bool:
        """Whether it is "str" or JSON, with or without a type."""
        return self.name.partition("(")[0] in ("str", "json")

    @cached_property
    def exact(self) -> Format:
        """The variant for state, which preserves a value's types or raises `SerializationError`.

        It has the same name, and reads everything that this format has written.
        """
        return self

    @property
    def of_type(self) -> Any:
        """The class or other type that values are decoded to, if any."""
        return getattr(self.codec, "of_type", None)

    @cached_property
    def imported(self) -> Any:
        """The `ImportedRows` that converts the cells of imported rows to the types of its class, if it has one."""
        codec = self.codec
        if isinstance(codec, serde.DeclaredSerde):
            return codec.imported
        if not (isinstance(codec, serde.TypedSerde) and codec.format == "json" and has_fields(codec.of_type)):
            return None
        return ImportedRows(self.name, encoding_of(codec), codec.deserialize, lambda: False)

    def self_contained(self, columns: Columns) -> Columns:
        """Return records whose values can be decoded without their headers."""
        values = columns.values
        headers = columns.headers
        if not (values and headers and any(headers) and self.imported):
            return columns
        values, headers = map(list, zip(*map(self.imported.converted, values, headers), strict=True))
        return msgspec.structs.replace(columns, values=values, headers=headers)

    def decodable(self, rows: RowBatch) -> Bytes:
        """Return the keys of rows in the form that `decode` takes."""
        return rows.keys

    def check_keys(self, keys: Bytes, headers: Sequence[Headers] | None) -> None:
        """Raise ConfigError if the bytes of input keys do not show whether the keys are equal."""

    def check_copies(self, rows: RowBatch, computed: list[Value]) -> None:
        """Raise ConfigError if computed keys are copies of these rows' keys, and equal keys decode differently."""

    def compare(self) -> None:
        """Note that a step groups or joins by keys of this format."""
        self.is_compared = self.base.is_compared = True
        for format in self.merged:
            format.compare()

    def id_places(self) -> dict[str, bytes]:
        """Return where the input keys have had their schema ids, as values of `id_in`, with an example of each."""
        return {}

    def key_encoder(self) -> Callable[[Value], bytes | None]:
        """Return the function that encodes a key as the keys of this format's topic are."""
        if (identify := self.identify) is not None:
            return lambda value: identify([written_key(value)])[0]
        if isinstance(self.codec, serde.OrderedKeySerde):
            order = self.codec.field_order
            return lambda value: in_order(written_key(value), order)
        return self.encode_one if self.is_binary else written_key

    def only(self, fields: frozenset[str]) -> Format:
        """Return a format that decodes at least these fields of each value."""
        return self

    def decode(self, column: Bytes) -> list[Value]:
        """Decode a column. Raise the exception of the first value that fails."""
        decode = self.decode_one
        return [None if value is None else decode(value) for value in column]

    def encode(self, column: list[Value]) -> Bytes:
        encode = self.encode_one
        return [None if value is None else encode(value) for value in column]

    def fill(self, results: list[Value], column: Iterator[bytes | None]) -> None:
        """Append each decoded value to `results`.

        After an exception, `len(results)` is the index of the value that failed, and `column` resumes after it.
        """
        decode = self.decode_one
        results.extend(None if value is None else decode(value) for value in column)


class _Bytes(Format):
    def decode(self, column: Bytes) -> list[Value]:
        return column

    def encode(self, column: list[Value]) -> Bytes:
        return _as_written(column, self.name)


class _Text(Format):
    def decode(self, column: Bytes) -> list[Value]:
        try:
            text = b"\n".join(column).decode()  # type: ignore[arg-type]
        except TypeError:  # some values are None
            return super().decode(column)
        lines = text.split("\n")
        return lines if len(lines) == len(column) else super().decode(column)

    def encode(self, column: list[Value]) -> Bytes:
        try:
            return list(map(str.encode, column))
        except TypeError:
            return super().encode(column)


class _Json(Format):
    """JSON, decoded as one array per column. The module's docstring explains the nonce."""

    def __init__(self, of_type: Any, nonce: str, declared: serde.Serde[Any] | None = None) -> None:
        codec = declared or serde.json(of_type)
        super().__init__(codec.name, codec)
        self.is_typed = of_type is not None
        self._type = of_type
        self._nonce = nonce
        self._separator = b',"' + nonce.encode() + b'",'
        self._adapter = pydantic_adapter(of_type) if is_pydantic(of_type) else None
        self._is_tagged = bool(tags_of(union_members(of_type)))
        self._ignores_tag = declared is not None and TAG not in (field_names(of_type) or ())
        self._decode_array: Callable[[bytes], list[Any]] | None = None
        if self._adapter is None:
            literal: Any = Literal
            try:
                kind = list[Any] if of_type is None else list[of_type | literal[nonce] | None]
                self._decode_array = storing_defaults(msgspec.json.Decoder(kind).decode, kind)
            except TypeError:  # the type cannot be in a union with a string
                pass

    @cached_property
    def exact(self) -> Format:
        return _ExactTyped(self, self._type) if self.is_typed else _ExactJson(self)

    def only(self, fields: frozenset[str]) -> Format:
        if self.is_typed or not all(name.isidentifier() and not iskeyword(name) for name in fields):
            return self
        return _Json(
            msgspec.defstruct("Fields", [(name, Any) for name in sorted(fields)], gc=False), self._nonce
        )

    def decode(self, column: Bytes) -> list[Value]:
        if self._decode_array is None or len(column) < 2:
            return super().decode(column)
        try:
            joined = self._separator.join(column)  # type: ignore[arg-type]
        except TypeError:
            joined = self._separator.join([b"null" if value is None else value for value in column])
        if self._ignores_tag and _TAG in joined:  # a value may belong to another member of the topic's union
            return super().decode(column)
        try:
            found = self._decode_array(b"[" + joined + b"]")
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            return super().decode(column)  # raises for the value at fault
        if len(found) != 2 * len(column) - 1 or found[1::2].count(self._nonce) != len(column) - 1:
            return super().decode(column)
        return found[::2]

    def encode(self, column: list[Value]) -> Bytes:
        if self._adapter is not None:
            validate = self._adapter.validate_python  # converts a dict, and returns an instance as it is
            return super().encode([None if value is None else validate(value) for value in column])
        if self._is_tagged or has_none(column):
            return super().encode(column)
        return json_column(column)


class _MessagePack(Format):
    @cached_property
    def exact(self) -> Format:
        return _ExactMessagePack(self)


class _Written(Format):
    """The format of outputs that have none, which depends on the type of each value."""

    def encode(self, column: list[Value]) -> Bytes:
        return _as_written(column, None)


class ComputedKeys(Format):
    """The format of keys that a step has computed, which are in plain form unless they were bytes."""

    def __init__(self, base: Format) -> None:
        super().__init__(base.name, serde.Serde(written_key, self._decode_one))
        self.base = base
        self.is_binary = False

    def decodable(self, rows: RowBatch) -> Bytes:
        return self.base.decodable(rows)

    def _decode_one(self, data: bytes) -> Value:
        if self.base.is_binary and data[:1] > b"\1":
            with suppress(UnicodeDecodeError):
                value = value_of(data)
                if self.name != "int64" or type(value) is int or len(data) != 8:
                    return value
        try:
            return self.base.decode_one(data)
        except msgspec.DecodeError, DeserializationError:
            if self.base.is_typed:
                raise
            return data.decode()


def computed_keys(format: Format) -> Format:
    """Return the format that reads computed keys, given the one that the application has asked for."""
    of_type = getattr(format.codec, "of_type", None)
    if (
        isinstance(format, _Json)
        and isinstance(of_type, type)
        and issubclass(of_type, (Enum, UUID, date, Decimal))
    ):
        format.decode_one = partial(_with_or_without_quotes, format.decode_one)
        format.reads_text = True
    is_plain = isinstance(format, ComputedKeys) or not (format.is_binary or format.name == "json")
    return format if is_plain else ComputedKeys(format)


def _with_or_without_quotes(decode: Callable[[bytes], Value], key: bytes) -> Value:
    """Decode a JSON string that may be stored as its text, as a member of a `str` enum is. See `key_quotes`."""
    try:
        return decode(key)
    except msgspec.DecodeError:
        return decode(_encode_json(key.decode()))


def key_argument(given: object) -> object:
    """Return the format for the `format` argument of a step that computes keys, which may be a built-in type."""
    if hasattr(given, "__supertype__"):  # a NewType
        return key_argument(given.__supertype__)
    if given is str:
        return serde.Serde(serde.STR.serialize, lambda key: unquoted(key).decode(), "str")
    return (
        declared_serde(given, "key") if given is int or given is bytes else "str" if given is None else given
    )


def key_converter(read: Format, encode: Callable[[Value], bytes | None]) -> Callable[[bytes], bytes | None]:
    """Return a function that converts keys. Computed keys are text, in which other values appear as JSON."""

    def convert(key: bytes) -> bytes | None:
        try:
            value = read.decode_one(key)
        except UnicodeDecodeError, DeserializationError:
            if read.is_binary or read.is_typed:
                raise
            return encode(key)  # a step has computed bytes
        try:
            return encode(value)
        except SerializationError, TypeError:
            if not isinstance(value, (str, bytes)):
                raise
            other = value_of(written_key(value))
            if other == value:
                raise
            return encode(other)

    return convert


class Tagged(list[bytes | None]):
    """A column from an exact format in which some values are tagged, so that it is not valid output."""

    __slots__ = ()


class _Exact(Format):
    """The base class of exact formats. A tagged value starts with `marker`, which is invalid in `base`."""

    marker = b"!"

    def __init__(self, base: Format, declared: object = None) -> None:
        super().__init__(base.name, serde.Serde(self._encode_one, self._decode_one))
        self.is_typed = base.is_typed
        self._base = base
        self._tagger = Tagger(declared)

    def self_contained(self, columns: Columns) -> Columns:
        return self._base.self_contained(columns) if self._base.imported else columns

    def _lossless(self, column: list[Value]) -> Bytes | None:
        """Return a column in the base format. Return None, or raise, if that would alter any value."""
        raise NotImplementedError

    def _try_lossless(self, column: list[Value]) -> Bytes | None:
        try:
            return self._lossless(column)
        except Exception:
            return None

    def encode(self, column: list[Value]) -> Bytes:
        encoded = self._try_lossless(column)
        return Tagged(super().encode(column)) if encoded is None else encoded

    def _encode_one(self, value: Value) -> bytes | None:
        encoded = self._try_lossless([value])
        if encoded is not None:
            return encoded[0]
        try:
            return self.marker + _encode_json(self._tagger.tagged(value))
        except (TypeError, ValueError, AttributeError, RecursionError) as error:
            reason = "it contains itself or is nested too deeply" if type(error) is RecursionError else error
            raise SerializationError(
                f"cannot store this value: {reason}. State can hold {SUPPORTED}", given=type(value).__name__
            ) from None

    def decode(self, column: Bytes) -> list[Value]:
        try:
            return self._base.decode(column)
        except Exception as error:  # some values are tagged
            if not is_fault_of_record(error):
                raise
            return super().decode(column)

    def _decode_one(self, data: bytes) -> Value:
        if data[:1] != self.marker:
            return self._base.decode_one(data)
        try:
            return self._tagger.untagged(msgspec.json.decode(data[1:]))
        except Exception as error:
            raise DeserializationError(f"cannot restore a value: {error}", given=repr(data[:80])) from error


class _ExactJson(_Exact):
    _containers: frozenset[type] = frozenset({list, dict})

    def _lossless(self, column: list[Value]) -> Bytes | None:
        data = _encode_builtin_lines(column)  # before `_is_plain`, because it raises for a cyclic value
        has_null = b"null" in data  # None, NaN or infinity
        if not _is_plain(column, _JSON_SCALARS, self._containers, {str}, has_null):
            return None
        lines = _lines(data)
        return [None if line == b"null" else line for line in lines] if has_null else lines


class ExactNumbers(_ExactJson):
    """The format of counts, sums and averages. Their tuples are internal, and may be restored as lists."""

    is_small = True
    _containers = frozenset({list, dict, tuple})

    def _lossless(self, column: list[Value]) -> Bytes | None:
        # A number that JSON alters becomes a string or null, so a search of the bytes replaces the type check.
        data = _encode_builtin_lines(column)
        return super()._lossless(column) if b'"' in data or b"n" in data else _lines(data)


class PlainRow(msgspec.Struct, gc=False):
    """The base of row types whose fields are known to hold only their declared strings, integers or booleans."""


class _ExactTyped(_Exact):
    """JSON of a declared type. Only a round trip shows whether a value matches the declaration."""

    def __init__(self, base: Format, declared: object) -> None:
        super().__init__(base, declared)
        self._plain_types = (
            {declared, type(None)} if PlainRow in getattr(declared, "__bases__", ()) else set()
        )

    def _lossless(self, column: list[Value]) -> Bytes | None:
        encoded = self._base.encode(column)
        is_plain = self._plain_types and self._plain_types >= types_in(column)
        return encoded if is_plain or self._base.decode(encoded) == column else None


class _AlwaysTagged(_Exact):
    """The exact variant of a format that can only decode."""

    def _lossless(self, column: list[Value]) -> Bytes | None:
        return None


class _ExactMessagePack(_Exact):
    marker = b"\xc1"  # the one byte that MessagePack never uses
    _scalar_types: Final = _JSON_SCALARS | {bytes}

    def _lossless(self, column: list[Value]) -> Bytes | None:
        encoded = self._base.encode(column)
        return (
            encoded
            if _is_plain(column, self._scalar_types, frozenset({list, dict}), {str, int}, False)
            else None
        )


def _is_plain(
    values: list[Value],
    scalars: frozenset[type],
    containers: frozenset[type],
    keys: set[type],
    check_floats: bool,
) -> bool:
    """Return whether values consist only of the given types, and optionally whether all floats are finite.

    Each level of nesting is checked in one pass, which keeps the loops in C. The values must not be cyclic.
    """
    while values:
        kinds = types_in(values)
        nested = kinds - scalars
        if not nested <= containers:
            return False
        if (
            check_floats
            and float in kinds
            and not all(isfinite(value) for value in values if type(value) is float)
        ):
            return False
        children: list[Any] = []
        for kind in nested:
            some: list[Any] = (
                values if len(kinds) == 1 else [value for value in values if type(value) is kind]
            )
            if kind is dict and not keys.issuperset(map(type, chain.from_iterable(some))):
                return False
            children += chain.from_iterable(map(dict.values, some) if kind is dict else some)
        values = children
    return True


def exact_format(base: Format, declared: object, can_encode: bool) -> Format:
    """Return the exact variant of a format whose values may be instances of the class `declared`."""
    return _ExactTyped(base, declared) if can_encode else _AlwaysTagged(base, declared)


def uses_registry(given: object) -> bool:
    """Return whether a format, or the argument that selects one, needs the schema registry."""
    if isinstance(given, Format):
        return hasattr(given.base, "serde")
    return isinstance(given, serde.SchemaSerde) or (isinstance(given, str) and given == "schema")


def json_column(column: list[Value]) -> Bytes:
    """Encode each value as JSON."""
    return _lines(_encode_lines(column))


def _lines(data: bytes) -> Bytes:
    lines: Bytes = data.split(b"\n")[:-1] if _split_lines is None else _split_lines(data)  # type: ignore[assignment]
    return lines


def _as_written(column: list[Value], only: str | None) -> Bytes:
    kinds = types_in(column)
    if kinds <= {bytes, type(None)}:
        return column
    if only is not None:
        wrong = next(value for value in column if value is not None and type(value) is not bytes)
        raise SerializationError(
            f"expected bytes, got {type(wrong).__name__} {wrong!r:.80}; give the step a format, such as "
            "value='json'",
            given=repr(wrong)[:80],
        )
    if kinds == {str}:
        return list(map(str.encode, column))
    if not any(issubclass(kind, (str, bytes, type(None))) for kind in kinds):
        return json_column(column)
    return [None if value is None else written(value) for value in column]


def written(value: Value) -> bytes:
    """Encode a value that has no format: bytes unchanged, a string as UTF-8 and anything else as JSON."""
    if isinstance(value, bytes):
        return bytes(value)
    return value.encode() if isinstance(value, str) else _encode_json(value)


def written_keys(keys: list[Value]) -> list[bytes | None]:
    """Encode a column of keys with `written_key`."""
    try:
        return list(map(str.encode, keys))
    except TypeError:
        kinds = types_in(keys)
    if kinds <= _JSON_KEYS and b"null" not in (data := _encode_key_lines(keys)):  # null may stand for NaN
        return _lines(data)
    if kinds == {bytes}:
        return list(keys)
    return [None if key is None else written_key(key) for key in keys]


def format_of(given: object, option: str, nonce: str) -> Format:
    """Return the format that an option specifies, or raise ConfigError. See the module's docstring for `nonce`."""
    if given is None or given == "bytes":
        return _Bytes("bytes", serde.BYTES)
    if given == "str":
        return _Text("str", serde.STR)
    if given == "json" or given is UNNAMED:
        format = _Json(None, nonce)
        format.is_named = given is not UNNAMED
        return format
    if given == "msgpack":
        return _MessagePack("msgpack", serde.msgpack())
    if isinstance(given, str):
        if given in _NAMED:
            return Format(given, _NAMED[given])
    elif isinstance(given, serde.DeclaredSerde) and given.format == "json" and has_fields(given.of_type):
        return _Json(given.of_type, nonce, given)
    elif isinstance(given, serde.Serde):
        return Format(given.name, given)
    elif (isinstance(given, type) and given not in (str, int, bytes, dict, list, object)) or get_origin(
        given
    ):
        return _Json(given, nonce)
    serde.resolve_deserializer(given, option)  # raises unless it is a valid deserializer
    raise ConfigError(
        f"{option}={given!r:.80} can only deserialize, but an application also writes; pass "
        "serde.Serde(encode, decode)",
        option=option,
        value=repr(given)[:80],
        allowed="a name such as 'json', a type, or a Serde",
    )


def written_format() -> Format:
    """Return the format of outputs for which the application specifies none."""
    return _Written("as written", serde.Serde(written, bytes.decode, "as written"))
