"""Find the decimals, timestamps and floats within a type of JSON keys. Their equal values have several spellings."""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from streamlog.values.accepted_types import Accepted, Types, alternatives

Step = str | int | None
"""The name of a field, a position in a tuple, or None for every element of an array or map."""
_Option = tuple[Accepted, Types]
_KINDS: Final = ("decimal", "timestamp", "double")
_VISITS_MAX: Final = 256
"""The number of nested types that are examined. Classes may refer to each other without end."""


class InexactPart(msgspec.Struct, frozen=True, array_like=True):
    """The place of a decimal, timestamp or float within a key."""

    kind: str
    path: tuple[Step, ...] = ()


def inexact_parts(writers: Iterable[Types]) -> tuple[InexactPart, ...]:
    """Return the nested parts that have the same kind in every writer's type, and in every member of a union."""
    found = []
    pending = deque[tuple[tuple[Step, ...], list[_Option]]]([((), [(types[0], types) for types in writers])])
    for _ in range(_VISITS_MAX):
        if not pending:
            break
        path, given = pending.popleft()
        options = [
            (option, types)
            for accepted, types in given
            for option in alternatives(accepted, types)
            if option.kind != "null"
        ]
        kinds = {option.kind for option, _ in options}
        if len(kinds) != 1 or any(option.written for option, _ in options):  # a serializer can write anything
            continue
        if path and (kind := kinds.pop()) in _KINDS:
            found.append(InexactPart(kind, path))
        nested: dict[Step, list[_Option]] = {}
        for option, types in options:
            for step, accepted in _nested_types(option):
                nested.setdefault(step, []).append((accepted, types))
        pending += [((*path, step), inner) for step, inner in nested.items()]
    return tuple(found)


def _nested_types(accepted: Accepted) -> Iterator[tuple[Step, Accepted]]:
    if accepted.kind == "tuple":
        yield from enumerate(accepted.parts)
    elif accepted.parts:
        yield None, accepted.parts[-1]
    for field in accepted.fields:
        yield field.name, field.type
