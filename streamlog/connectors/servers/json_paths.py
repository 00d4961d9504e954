"""Look up values in undecoded JSON by paths such as `data.events` or `-1.id`."""

from __future__ import annotations

from typing import Any

import msgspec

fields_of = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
elements_of = msgspec.json.Decoder(list[msgspec.Raw]).decode


def json_at(content: msgspec.Raw, path: str) -> msgspec.Raw | None:
    """Return the JSON at a path, or `None` if it does not exist."""
    for step in path.split("."):
        try:
            is_array = bytes(content)[:1] == b"["
            content = elements_of(content)[int(step)] if is_array else fields_of(content)[step]
        except (msgspec.DecodeError, LookupError, ValueError):
            return None
    return content


def scalar(content: msgspec.Raw | None) -> Any:
    """Decode a string, integer or null. Return any other value as its JSON text."""
    if content is None:
        return None
    found = msgspec.json.decode(content)
    return bytes(content).decode() if isinstance(found, (dict, list, bool, float)) else found


def summary(content: msgspec.Raw) -> str:
    """Summarize JSON content for an error message."""
    try:
        return f"an object with {', '.join(map(repr, fields_of(content)))[:200] or 'no fields'}"
    except msgspec.DecodeError:
        return f"{bytes(content)[:60].decode('utf-8', 'replace')!r}"
