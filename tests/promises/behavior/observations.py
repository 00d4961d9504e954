"""Run a program, and describe its results and warnings as text that is the same in every Python version.

A program is a generator function of a cluster and a round number, which yields named results. Round 0 starts in an
empty directory. Round 1 continues in the directory that round 0 has left.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec
import pydantic

from streamlog import Cluster, Record, StreamlogError, pitfalls
from tests.promises.archives import open_after

Results = Iterator[tuple[str, object]]
Program = Callable[[Cluster, int], Results]
Observations = dict[str, list[str]]


def observe(program: Program, round_number: int) -> Observations:
    """Run a round in the current directory. The items of a list are sorted, because partitions have no order."""
    observations: Observations = {}
    pitfalls.take()
    with open_after(round_number, sync="off", num_partitions=2) as cluster:
        for name, result in program(cluster, round_number):
            assert name not in observations, name
            observations[name] = sorted(map(describe, result if isinstance(result, list) else [result]))
    for message in sorted(pitfalls.take()):  # The wording may change, but not the name or the subject.
        name, subject = message.rpartition("[")[2].rstrip("]"), message.partition(": ")[0]
        observations[f"warning {name} for {subject}"] = ["logged"]
    return observations


def describe(value: Any) -> str:
    """Return a value with its Python type, including the types of its parts."""
    type_name = type(value).__name__
    if isinstance(value, Enum):
        return f"{type_name}.{value.name}"
    if isinstance(value, (Decimal, UUID, date, time, timedelta)):
        return f"{type_name}({value})"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{describe(key)}: {describe(item)}" for key, item in value.items()) + "}"
    if names := field_names(value):
        return f"{type_name}({', '.join(f'{name}={describe(getattr(value, name))}' for name in names)})"
    if isinstance(value, (list, tuple)):
        items = ", ".join(map(describe, value))
        return f"[{items}]" if isinstance(value, list) else f"({items})"
    return repr(value)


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
