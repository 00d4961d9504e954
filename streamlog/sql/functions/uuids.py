"""The spellings of a UUID. A query holds one as its standard string, because `UUID` objects are several times slower."""

import re
from typing import Final

from streamlog.sql.typedefs import Column, SqlValue

_UUID: Final = re.compile(
    r"(?:urn:uuid:)?\{?([\da-f]{8})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{12})\}?", re.ASCII
)
_UUID_CHARS: Final = 36


def standard_uuid(value: SqlValue) -> SqlValue:
    """Spell a UUID, or those in an array, in lower case with hyphens. Return any other value unchanged."""
    if not isinstance(value, str):
        return list(map(standard_uuid, value)) if isinstance(value, list) else value
    if len(value) == _UUID_CHARS and value.islower():
        return value
    match = _UUID.fullmatch(value.lower())
    return value if match is None else "-".join(match.groups())


def standard_uuids(column: Column) -> Column:
    """Apply `standard_uuid` to a column. One that has only standard spellings needs no loop in Python."""
    try:
        present = list(filter(None, column))
        text = "".join(present)
    except TypeError:
        return list(map(standard_uuid, column))
    is_standard = len(text) == _UUID_CHARS * len(present) and text == text.lower() and ":" not in text
    return column if is_standard else list(map(standard_uuid, column))


def is_uuid(value: SqlValue) -> bool:
    """Return whether a value is any spelling of a UUID."""
    return isinstance(value, str) and _UUID.fullmatch(value.lower()) is not None


def is_other_spelling(value: SqlValue) -> bool:
    """Return whether a value is a UUID that `standard_uuid` changes."""
    return isinstance(value, str) and len(value) >= 32 and standard_uuid(value) != value
