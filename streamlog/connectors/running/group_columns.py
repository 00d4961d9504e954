"""Give the rows of a view the grouping columns that its topic has only in the record keys.

    key ["2026-01-05",null]  value {"n":2}   -->   value {"day":"2026-01-05","shop":null,"n":2}

This follows the user's transform, which gets the stored value. A record whose key it has changed stays as it is.
"""

from contextlib import suppress
from datetime import timedelta
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.connectors.running.schema_headers import DELETED_GROUP, WINDOW, with_key_schema
from streamlog.record import Headers, Record
from streamlog.values.times import EPOCH
lazy from streamlog.client.services.sql_exports import ViewKeys
lazy from streamlog.connectors.running.sink import Sink

_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


def with_group_columns(
    sink: Sink, view: ViewKeys, records: list[Record], keys: list[bytes | None]
) -> list[Record]:
    """Add the columns that the target takes to records for one target. `keys` has their stored keys."""
    names = [*view.names, *WINDOW * view.has_windows]
    use = sink.group_use(records[0], view.names, view.has_windows)
    if not use.columns:
        return records
    groups: list[dict[str, Any]] = view.fields(keys)
    if view.has_windows and not set(WINDOW).isdisjoint(use.columns):
        for group, bounds in zip(groups, view.windows(keys), strict=True):
            times = [None if ms is None else EPOCH + timedelta(milliseconds=ms) for ms in bounds]
            group.update(dict(zip(WINDOW, times, strict=True)) | group)
    # A window's end follows from its start, so a table needs no key column for it.
    key_names = [name for name in names if name != WINDOW[1] or name in use.keys] if use.keys else []
    converted = []
    for record, group in zip(records, groups, strict=True):
        columns = {name: group[name] for name in use.columns}
        if record.value is None:
            headers = (*_marked(record.headers), (DELETED_GROUP, msgspec.json.encode(columns)))
            record = replace(record, headers=headers)
        elif (value := _with_columns(record.value, columns, view.order)) is not None:
            headers = _marked(record.headers) if set(view.names) <= columns.keys() else record.headers
            record = view.with_types(replace(record, value=value, headers=headers))
        if key_names:
            key = msgspec.json.encode({name: group.get(name) for name in key_names})
            record = with_key_schema(replace(record, key=key), windowed=None)
        converted.append(record)
    return converted


def _with_columns(value: bytes, columns: dict[str, Any], order: tuple[str, ...]) -> bytes | None:
    """Return a JSON object with further fields, in the view's order, or None if the value is no object."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        own = _FIELDS.decode(value)
        taken = set(map(str.lower, own))
        fields = {name: cell for name, cell in columns.items() if name.lower() not in taken} | own
        return msgspec.json.encode({name: fields[name] for name in order if name in fields} | fields)
    return None


@lru_cache(256)
def _marked(headers: Headers) -> Headers:
    return with_key_schema(Record(headers=headers), has_group_columns=True).headers
