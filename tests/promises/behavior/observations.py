"""Collect the results of a program, and describe them as text.

A program is a generator function of a cluster and a round number, which yields named results. Round 0 starts in an
empty directory. Round 1 continues in the directory that round 0 has left.
"""

import dataclasses
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec
import pydantic

from streamlog import Cluster, Record, StreamlogError

Results = Iterator[tuple[str, object]]
Program = Callable[[Cluster, int], Results]


def describe(value: Any) -> str:
    """Return the content of a value without its Python type, which a release may correct."""
    if isinstance(value, Enum):
        return describe(value.value)
    if isinstance(value, datetime) and value.tzinfo is not None:
        return describe(value.astimezone(UTC).replace(tzinfo=None))
    if isinstance(value, (Decimal, UUID, date, time, timedelta)):
        return str(msgspec.to_builtins(value))
    if isinstance(value, dict):
        return "{" + ", ".join(f"{describe(key)}: {describe(item)}" for key, item in value.items()) + "}"
    if names := field_names(value):
        return describe({name: getattr(value, name) for name in names})
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(map(describe, value)) + "]"
    return str(value)


def field_names(value: Any) -> Iterable[str]:
    if isinstance(value, Record):
        return ("partition", "key", "value")
    if isinstance(value, msgspec.Struct):
        return value.__struct_fields__
    if isinstance(value, pydantic.BaseModel):
        return type(value).model_fields
    if dataclasses.is_dataclass(value):
        return [field.name for field in dataclasses.fields(value)]
    return getattr(value, "_fields", ())


def outcome(function: Callable[..., object], *arguments: Any, **options: Any) -> str:
    """Call a function, and return "accepted" or the class of its error."""
    try:
        function(*arguments, **options)
    except StreamlogError as error:
        return type(error).__name__
    return "accepted"


def stored(cluster: Cluster, topic: str) -> list[Record]:
    """Return the committed records of a topic as bytes."""
    return list(cluster.topic(topic).read())


def stored_latest(cluster: Cluster, topic: str) -> list[Record]:
    """Return the last record of each key, because the number of updates depends on batching."""
    return list({(record.partition, record.key): record for record in stored(cluster, topic)}.values())
