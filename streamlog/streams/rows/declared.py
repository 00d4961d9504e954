"""The formats of declared topics as those of streams, and the description of a table that a stream writes."""

from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client import serde
from streamlog.client.declared_formats import encoding_of, key_parser
from streamlog.client.handles import formats_of
from streamlog.client.write_check import WriteCheck
from streamlog.errors import SerializationError
from streamlog.streams.rows.formats import Format
from streamlog.values.class_fields import has_fields
from streamlog.values.descriptions import Encoding
from streamlog.values.keys import NULL_KEY, value_of, written_key
lazy from streamlog.streams.rows.topology import Node
lazy from streamlog.streams.rows.windows import Windows

_NAMES: Final = ("bytes", "str", "int64", "json", "msgpack")


def with_declared(topic: object, key: object, value: object) -> tuple[object, object]:
    """Return the `key` and `value` arguments of a step. A handle supplies those that were not given."""
    if (formats := formats_of(topic)) is None:
        return key, value
    return _argument(formats.key) if key is None else key, _argument(
        formats.value
    ) if value is None else value


def _argument(codec: serde.Serde[Any]) -> object:
    """Return the name or class that selects a serde, since those have formats that convert whole columns."""
    if codec.name in _NAMES and encoding_of(codec).format != "custom":
        return codec.name
    if isinstance(codec, serde.DeclaredSerde | serde.OrderedKeySerde):
        return codec
    if isinstance(codec, serde.TypedSerde) and codec.format == "json" and has_fields(codec.of_type):
        return codec.of_type
    return codec


def declared_inputs(nodes: list[Node]) -> dict[str, Format]:
    """Return the format of each input that is decoded, and only as one class. Imported rows are converted."""
    sources = [(node.topic, node.format, node) for node in nodes if node.topic and node.format]
    return {
        topic: format
        for topic, format, node in sources
        if format.imported is not None
        and (node.wanted or node.takes_values or node.store)
        and all(other.name == format.name for name, other, _ in sources if name == topic)
    }


def declared_key_converter(
    read: Format, codec: serde.Serde[Any], topic: str
) -> Callable[[bytes], bytes | None] | None:
    """Return the function that writes a stream's keys as a declared topic has them, or None if they already are."""
    if codec is serde.BYTES or read.name == "bytes" or (read.name == codec.name and not read.is_computed):
        return None
    encode = codec.serialize_key or codec.serialize
    parse = key_parser(codec)
    is_integer = encoding_of(codec).shape.kind == "long"

    def plain(value: object) -> bytes:
        return written_key(value).removesuffix(b".0") if is_integer else written_key(value)

    def convert(key: bytes) -> bytes | None:
        value = key if read.is_computed else read.decode_one(key)
        try:
            return encode(value if parse is value_of and not read.is_computed else parse(plain(value)))
        except (ValueError, TypeError) as error:
            if read.is_computed and key[:2] in (NULL_KEY, NULL_KEY + b"@"):
                raise SerializationError(
                    f"the group of None has no key in the declared topic {topic!r}. To leave it out, put "
                    ".filter(lambda key, _: key is not None, with_key=True) before `to`"
                ) from None
            raise WriteCheck(codec, topic, "key").rejection(value, error) from error

    return convert


def key_encoding(format: Format, windows: Windows | None) -> Encoding | None:
    """Describe the keys of a table, or return None if their format is unknown."""
    encoding = Encoding("computed") if format.is_computed else encoding_of(format.codec)
    if format.key_shape is not None:
        encoding = replace(encoding, shape=format.key_shape())
    if windows is None:
        return None if encoding.format in ("bytes", "custom") else encoding
    return replace(
        encoding, window_ms=getattr(windows, "advance_ms", 0) and windows.size_ms, calendar=windows.calendar
    )
