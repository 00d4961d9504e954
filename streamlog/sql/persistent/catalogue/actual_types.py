"""Find the types of the values that a topic stores as JSON strings, such as durations and UUIDs.

They come from the topic's class, the application or query that writes it, or its records. A stored query remembers
those that can change.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.sql.formats.shape_types import text_type_of_shape
from streamlog.sql.functions.held_types import NUMBER_TEXT, actual_of, has_held
from streamlog.sql.functions.types import DURATION, STRING, UNKNOWN, UUID, SqlType
lazy from streamlog.sql.columns.topic_source import TopicSource
lazy from streamlog.values.shapes import TypeShape

ACTUAL_TYPES: Final = " actual types"
"""The suffix of a topic's name under which `CatalogueEntry.found` has the types that a query remembers."""
TRAITS: Final = " traits"
"""The key of `CatalogueEntry.found` under which 0.5.0 stored those of a result, and after a name, of a source."""
INFERS_TRAITS: Final = " infers traits"
"""The key with which 0.5.0 marked a query that takes the keys of an event store or an application for UUIDs."""
_KEYS: Final = ("key", "rowkey")
_VALUES: Final = ("value", "rowvalue")
_TRAIT_TYPES: Final = {
    "uuid": UUID,
    "duration": DURATION,
    **{kind: SqlType(kind.upper(), is_from_text=True) for kind in ("decimal", "timestamp", "time", "date")},
}


def described_types(source: TopicSource, infers_keys: bool) -> dict[str, SqlType]:
    """Return the types that a class or an application gives the columns of a topic.

    With `infers_keys`, they include the UUID keys of a topic that is not declared.
    """
    types: dict[str, SqlType] = {}
    description = None if source.reading is None else source.reading.description
    if (key := description and description.key) and key.window_ms is None and key.format != "row":
        is_declared = description is not None and description.is_declared
        if is_declared or (infers_keys and key.shape.kind == "uuid"):
            types |= _of_pseudo_columns(source, _KEYS, text_type_of_shape(key.shape))
    if infers_keys and source.output_types is not None and source.output_types.key_kind == "uuid":
        types |= {name: UUID for name in _KEYS if source.key_column(name)}
    if (shape := source.output_shape) is not None:
        if source.columns.get("rowvalue") == UNKNOWN:
            types |= _of_values(source, shape, is_output=True)
    elif description is not None and description.value is not None:
        types |= _of_values(source, description.value.shape, is_output=False)
    return {name: type for name, type in types.items() if type != UNKNOWN}


def _of_values(source: TopicSource, shape: TypeShape, is_output: bool) -> dict[str, SqlType]:
    if is_output and shape.kind in ("long", "double"):  # SQL reads a number without fields as its text.
        return _of_pseudo_columns(source, _VALUES, replace(STRING, holds=NUMBER_TEXT))
    whole = text_type_of_shape(shape, is_untyped=is_output)
    if whole.fields:
        return dict(whole.fields) | _of_pseudo_columns(source, _VALUES, whole)
    if whole.name == "MAP" and source.value_columns:  # Its entries are the columns.
        return dict.fromkeys(source.value_columns, whole.element or UNKNOWN)
    return _of_pseudo_columns(source, _VALUES, whole)


def _of_pseudo_columns(source: TopicSource, names: tuple[str, ...], type: SqlType) -> dict[str, SqlType]:
    return {name: type for name in names if name not in source.regular_columns}


def result_types(columns: Mapping[str, SqlType]) -> dict[str, SqlType]:
    """Return `CatalogueEntry.actual_types`, given the columns that a query computes."""
    return {name: actual_of(type) for name, type in columns.items() if has_held(type)}


def encoded(types: Mapping[str, SqlType]) -> str:
    return msgspec.json.encode(types).decode()


def remembered_types(found: Mapping[str, object], topic: str, name: str) -> dict[str, SqlType]:
    """Return the types that a stored query has for a topic, which it calls `name`."""
    if isinstance(text := found.get(topic + ACTUAL_TYPES), str):
        return msgspec.json.decode(text, type=dict[str, SqlType])
    return types_of_traits(found.get(name.upper() + TRAITS))


def types_of_traits(text: object) -> dict[str, SqlType]:
    """Convert the JSON in which 0.5.0 stored the types of a row's strings."""
    row = _type_of_traits(msgspec.json.decode(text)) if isinstance(text, str) else UNKNOWN
    return {name: type for name, type in row.fields if type != UNKNOWN}


def _type_of_traits(traits: dict[str, Any]) -> SqlType:
    if traits.get("stays_text"):
        return replace(STRING, holds=NUMBER_TEXT)
    if "element" in traits:  # The traits of a map are the same as those of an array.
        return SqlType("ARRAY", _type_of_traits(traits["element"]))
    if fields := traits.get("fields"):
        return SqlType("STRUCT", fields=tuple((name, _type_of_traits(part)) for name, part in fields.items()))
    return _TRAIT_TYPES.get(traits.get("kind", ""), UNKNOWN)
