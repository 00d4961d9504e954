"""Look up values in undecoded JSON by paths such as `data.events` or `-1.id`."""

import re
from collections.abc import Iterator
from typing import Any, Final

import msgspec

_SEPARATOR: Final = re.compile(r"(?<!\\)\.")

fields_of = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
elements_of = msgspec.json.Decoder(list[msgspec.Raw]).decode


def json_at(content: msgspec.Raw, path: str) -> msgspec.Raw | None:
    """Return the JSON at a path, or `None` if it does not exist.

    A dot may also be part of a field's name, as in `@odata.nextLink`. If both readings exist, the nested
    field takes precedence, unless the dot is escaped with a backslash.
    """
    return _at(content, [step.replace("\\.", ".") for step in _SEPARATOR.split(path)])


def _at(content: msgspec.Raw, steps: list[str]) -> msgspec.Raw | None:
    if not steps:
        return content
    try:
        if bytes(content)[:1] == b"[":
            return _at(elements_of(content)[int(steps[0])], steps[1:])
        fields = fields_of(content)
    except msgspec.DecodeError, LookupError, ValueError:
        return None
    for count in range(1, len(steps) + 1):
        name = ".".join(steps[:count])
        if name in fields and (found := _at(fields[name], steps[count:])) is not None:
            return found
    return None


def scalar(content: msgspec.Raw | None) -> Any:
    """Decode a string, integer or null. Return any other value as its JSON text."""
    if content is None:
        return None
    found = msgspec.json.decode(content)
    return bytes(content).decode() if isinstance(found, (dict, list, bool, float)) else found


def scalar_fields(content: msgspec.Raw, depth: int) -> Iterator[tuple[str, msgspec.Raw]]:
    """Yield the path and JSON of each scalar in up to `depth` levels of objects. Arrays are not searched."""
    for name, value in fields_of(content).items() if depth and bytes(content).startswith(b"{") else ():
        if not bytes(value).startswith((b"{", b"[")):
            yield name, value
        yield from ((f"{name}.{path}", inner) for path, inner in scalar_fields(value, depth - 1))


def scalars_outside(content: msgspec.Raw, excluded: msgspec.Raw) -> Iterator[tuple[str, Any]]:
    """Yield the path and value of each scalar at any depth, except those in a part that `json_at` has returned."""
    unvisited = [("", content)]
    while unvisited:
        path, part = unvisited.pop()
        if part == excluded:
            continue
        if bytes(part).startswith(b"{"):
            unvisited += reversed([(f"{path}.{name}", inner) for name, inner in fields_of(part).items()])
        elif bytes(part).startswith(b"["):
            unvisited += reversed([(f"{path}.{at}", inner) for at, inner in enumerate(elements_of(part))])
        else:
            yield path[1:], msgspec.json.decode(part)


def summary(content: msgspec.Raw) -> str:
    """Summarize JSON content for an error message."""
    try:
        return f"an object with {', '.join(map(repr, fields_of(content)))[:200] or 'no fields'}"
    except msgspec.DecodeError:
        return f"{bytes(content)[:60].decode('utf-8', 'replace')!r}"
