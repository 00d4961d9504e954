"""Find out what a pydantic field writes, by running its serializer on an example.

A return annotation is optional, and does not show whether a string is still a date that other readers can parse.
"""

import sys
from collections.abc import Mapping
from contextlib import suppress
from copy import copy
from datetime import UTC, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Any, Final
from uuid import UUID

from streamlog.dates import date, datetime
from streamlog.values.accepted_types import ANYTHING, STRING, Accepted
from streamlog.values.scalar_fitting import CONVERSIONS, TEXT_CLASSES, UNCONVERTIBLE
from streamlog.values.times import epoch_ms

type Schema = Mapping[str, Any]
"""A core schema of pydantic, or its configuration."""

_EXAMPLES: Final[dict[str, Any]] = {
    "bool": True, "int": 12, "float": 1.5, "decimal": Decimal("1.50"), "str": "a", "uuid": UUID(int=1),
    "datetime": datetime(2001, 2, 3, 4, 5, 6, tzinfo=UTC), "date": date(2001, 2, 3), "time": time(4, 5, 6),
    "timedelta": timedelta(seconds=90), "list": [], "set": set(), "dict": {},
}  # fmt: skip
_JSON_TYPES: Final[dict[type, Accepted]] = {
    bool: Accepted("boolean"), int: Accepted("long"), float: Accepted("double"), str: STRING,
    list: Accepted("array", (ANYTHING,)), dict: Accepted("map", (STRING, ANYTHING)),
}  # fmt: skip


def serialized(value: Any, schema: Schema, config: Schema) -> Any:
    """Return the JSON form of a field's value, or None if its serializer needs the rest of the model."""
    serializer = schema.get("serialization", {})
    with suppress(Exception):  # the application's serializer may raise anything
        if "function" in serializer:
            function = serializer["function"]
            if serializer.get("is_field_serializer"):
                function = partial(function, None)
            schema = {
                **schema,
                "serialization": {**serializer, "function": function, "is_field_serializer": False},
            }
        writer = sys.modules["pydantic_core"].SchemaSerializer(schema, config)
        return writer.to_python(copy(value), mode="json", by_alias=True, warnings=False)
    return None


def written_type(kind: str, schema: Schema, config: Schema, annotated: Accepted) -> Accepted | None:
    """Return the type that a serializer writes for a kind, or None if that is the usual form or is unknown.

    `annotated` is the serializer's return type.
    """
    inner = schema
    while "schema" in inner:
        inner = inner["schema"]
    example: Any = inner["members"][0] if inner["type"] == "enum" else _EXAMPLES.get(inner["type"])
    result = None if example is None else serialized(example, schema, config)
    if result is None:
        is_usual = annotated.kind == "string" and kind in (*TEXT_CLASSES, "decimal")
        return None if is_usual or annotated.kind in ("any", kind) else annotated
    written = _JSON_TYPES[type(result)]
    if written.kind == kind:
        return annotated if annotated.parts else None
    if kind == "timestamp" and result in (epoch_ms(example), example.timestamp()):
        return Accepted("milliseconds" if result == epoch_ms(example) else "seconds")
    with suppress(*UNCONVERTIBLE):
        CONVERSIONS[kind](result)
        if kind in (*TEXT_CLASSES, "decimal"):
            return None
        if written is STRING and kind in ("long", "double"):
            return Accepted("digits")
    return written
