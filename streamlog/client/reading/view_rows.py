"""Give the rows of a view the grouping columns that its topic has only in the record keys."""

from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.files.column_types import native_headers
from streamlog.record import Record
from streamlog.values.times import EPOCH
lazy from streamlog.client.services.sql_exports import SqlExport, ViewKeys
lazy from streamlog.columns import Columns

WINDOW: Final = ("window_start", "window_end")
_WINDOW_TYPES: Final = native_headers(dict.fromkeys(WINDOW, "timestamp"))
_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


def groups_of(view: ViewKeys, keys: Sequence[bytes | None], has_bounds: bool) -> list[dict[str, Any]]:
    """Return the grouping columns for each stored key, and with `has_bounds` the `WINDOW` columns too."""
    groups: list[dict[str, Any]] = view.fields(keys)
    if has_bounds:
        for group, bounds in zip(groups, view.windows(keys), strict=True):
            times = [None if ms is None else EPOCH + timedelta(milliseconds=ms) for ms in bounds]
            group.update(dict(zip(WINDOW, times, strict=True)) | group)
    return groups


def with_columns(value: bytes, columns: dict[str, Any], order: tuple[str, ...]) -> bytes | None:
    """Return a JSON object with further fields, in the view's order, or None if the value is no object."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        own = _FIELDS.decode(value)
        taken = set(map(str.lower, own))
        fields = {name: cell for name, cell in columns.items() if name.lower() not in taken} | own
        return msgspec.json.encode({name: fields[name] for name in order if name in fields} | fields)
    return None


def with_sql_columns(part: Columns, sql: SqlExport) -> Columns:
    """Return a batch with the columns and the types that SQL has for its topic."""
    assert part.keys and part.values and part.headers
    view = sql.view_keys(part.topic)
    added = _WINDOW_TYPES if view and view.has_windows else ()
    rows = zip(part.values, part.headers, strict=True)
    records = [Record(topic=part.topic, value=value, headers=(*added, *headers)) for value, headers in rows]
    records = sql.with_types(records)
    if view is not None:
        for index, group in enumerate(groups_of(view, part.keys, view.has_windows)):
            if value := with_columns(records[index].value or b"", group, view.order):
                records[index] = view.with_types(replace(records[index], value=value))
    return replace(
        part, values=[record.value for record in records], headers=[record.headers for record in records]
    )
