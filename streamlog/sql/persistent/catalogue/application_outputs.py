"""Read the keys and values that an application has written as JSON strings without their quotes.

The application stores the types that it knows; see `values.output_types`. Where it knows none, the first records
decide: they must all be JSON strings. A persistent query stores the decision, because its state depends on it.
"""

import re
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.client.declarations.descriptions import output_types_of
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.formats.column_decoders import Report, strings
from streamlog.sql.formats.shape_types import type_of_shape
from streamlog.sql.formats.value_formats import ValueDecoder
from streamlog.sql.functions.types import STRING, TEMPORAL
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.described import ScalarValues
from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
from streamlog.sql.persistent.catalogue.keys import EITHER, QUOTED, KeyLayout
from streamlog.sql.typedefs import Column
from streamlog.values.descriptions import Description, Encoding
from streamlog.values.output_types import OutputTypes
from streamlog.values.shapes import ANY, TypeShape
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.values.keys import text_of, unquoted, windowed_text_of

OUTPUT_TYPES: Final = " output"
"""The suffix of a topic's name under which `CatalogueEntry.found` has the decision."""
_JSON_STRING: Final = TypeShape("string")
_TEXT_KEYS: Final = KeyLayout((("key", STRING),))
_is_quoted_integer: Final = re.compile(rb'"-?\d+"').fullmatch


def with_decimal_keys(cluster: Cluster, topic: str, description: Description | None) -> Description | None:
    """Add the decimal keys of an application to a topic's description, so that all their spellings are equal."""
    described = description or Description()
    if described.is_declared or output_types_of(cluster, topic).key_kind != "decimal":
        return description
    return replace(described, key=Encoding("json", TypeShape("decimal")))


def apply_output_types(
    source: TopicSource, query: syntax.Query | None, stored: CatalogueEntry | None
) -> None:
    """Make a source read an application's output. `stored` is the query's entry, if it already reads the topic."""
    assert source.cluster is not None
    keys = source.key_layout or _TEXT_KEYS
    has_text_keys = keys.format == "PLAIN" and [type for _, type in keys.columns] == [STRING]
    has_text_keys = has_text_keys and not source.has_registered_keys
    if source.has_value_format and not has_text_keys and keys.format != EITHER:
        return
    if stored is None:
        types = _decided(source, output_types_of(source.cluster, source.name), has_text_keys)
    elif isinstance(decision := stored.found.get(source.name + OUTPUT_TYPES), str):
        types = msgspec.json.decode(decision, type=OutputTypes)
    else:
        types = OutputTypes()
    if types != OutputTypes():
        source.output_types = types
    if has_text_keys and types.key not in (None, ANY):
        source.use_keys(replace(keys, format=QUOTED))
    elif has_text_keys and query is not None and _names_key(source, query):
        source.check_keys = partial(_check_first_keys, source)
    if (shape := source.output_shape) is not None and (decoder := _decoder(shape)):
        source.use_entire_values(decoder)


def _decided(source: TopicSource, written: OutputTypes, has_text_keys: bool) -> OutputTypes:
    """Replace the unknown types by what the records show. They stay unknown if there are no records."""
    key = written.key if has_text_keys or written.key != ANY else None
    if key == ANY and (keys := source.first_stored("key")):
        key = _JSON_STRING if _are_quoted(keys) else None
    value = written.value
    if value == ANY and (source.has_value_format or source.inferred_fields):
        value = None
    elif value == ANY and (values := source.first_stored("value")):
        value = _JSON_STRING if all(text_of(data) != data for data in values) else None
    return OutputTypes(key, value, key is not None and written.has_plain_keys)


def _are_quoted(keys: list[bytes]) -> bool:
    return all(windowed_text_of(key) != key for key in keys)


def _names_key(source: TopicSource, query: syntax.Query) -> bool:
    names = {part.name.upper() for part in parts_of(query) if isinstance(part, syntax.Name)}
    return any(name.upper() in names and source.key_column(name) for name in source.columns)


def _check_first_keys(source: TopicSource, batch_keys: list[bytes | None]) -> None:
    """Raise SqlError if a persistent query would keep quotes that a new one would remove."""
    keys = list(filter(None, batch_keys))
    if not keys:
        return
    source.check_keys = None
    assert source.cluster is not None
    if not _are_quoted(keys) or output_types_of(source.cluster, source.name).key is None:
        return
    if _are_quoted(source.first_stored("key")):
        raise SqlError(
            f"the query would read the keys of {source.name} with JSON's quotes, as in {keys[0].decode()!r:.60}, because "
            "their type was unknown when it was created; DROP the query with DELETE TOPIC and create it again",
            is_mistake=True,
        )


def _decoder(shape: TypeShape) -> ValueDecoder | None:
    """Return the decoder of values that are JSON strings. Any other value remains the text that it is stored as."""
    type = type_of_shape(shape)
    if type.name in (*TEMPORAL, "DECIMAL"):
        return ScalarValues(replace(type, is_from_text=True))
    if shape.actual.kind in ("string", "uuid", "duration"):
        return _JsonStrings()
    return _TypedStrings() if shape == ANY else None


class _JsonStrings(ValueDecoder):
    """A decoder for values that are JSON strings."""

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        return strings([value and text_of(value) for value in values])


class _TypedStrings(ValueDecoder):
    """A decoder for values of unknown type. Only a UUID, time or decimal loses its quotes."""

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        return strings(
            [value and (value[1:-1] if _is_quoted_integer(value) else unquoted(value)) for value in values]
        )
