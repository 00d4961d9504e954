"""Recognize the records that cannot match a `find`, without their class. This module does no I/O.

A record that is in any way unusual may match. Its caller then decodes it, and sends its commit again if it does not.
"""

import msgspec

from streamlog.files.imported_rows import IMPORT_HEADERS
from streamlog.values.stored_fields import EXACT_TYPES
lazy from streamlog.broker.requests.commits import FieldValue
lazy from streamlog.record import Headers


def may_match(wanted: list[FieldValue], data: bytes | None, headers: Headers) -> bool:
    """Return False if a record is a tombstone, or has another value in one of the fields."""
    if data is None:
        return False
    if any(name in IMPORT_HEADERS for name, _ in headers):  # its fields are converted when it is read
        return True
    try:
        row = (msgspec.json if wanted[0].format == "json" else msgspec.msgpack).decode(data)
        return not isinstance(row, dict) or all(_may_have(row, field) for field in wanted)
    except msgspec.DecodeError, RecursionError, UnicodeError, TypeError:
        return True


def _may_have(row: dict[str, object], field: FieldValue) -> bool:
    if field.name not in row:
        return field.may_be_missing
    stored = row[field.name]
    if stored is None or field.value is None:
        return stored is field.value
    cls = EXACT_TYPES[field.type_name]
    return bool(msgspec.convert(stored, cls) == msgspec.convert(field.value, cls))
