"""Give the records for a sink those of a view's grouping columns that its target takes.

    key ["2026-01-05",null]  value {"n":2}   -->   value {"day":"2026-01-05","shop":null,"n":2}

This follows the user's transform, which gets the stored value. A record whose key it has changed stays as it is.
"""

from functools import lru_cache

import msgspec
from msgspec.structs import replace

from streamlog.client.reading.view_rows import WINDOW, groups_of, with_columns
from streamlog.connectors.running.schema_headers import DELETED_GROUP, with_key_schema
from streamlog.record import Headers, Record
lazy from streamlog.client.services.sql_exports import ViewKeys
lazy from streamlog.connectors.running.sink import Sink


def with_group_columns(
    sink: Sink, view: ViewKeys, records: list[Record], keys: list[bytes | None]
) -> list[Record]:
    """Add the columns that the target takes to records for one target. `keys` has their stored keys."""
    names = [*view.names, *WINDOW * view.has_windows]
    use = sink.group_use(records[0], view.names, view.has_windows)
    if not use.columns:
        return records
    groups = groups_of(view, keys, view.has_windows and not set(WINDOW).isdisjoint(use.columns))
    # A window's end follows from its start, so a table needs no key column for it.
    key_names = [name for name in names if name != WINDOW[1] or name in use.keys] if use.keys else []
    converted = []
    for record, group in zip(records, groups, strict=True):
        columns = {name: group[name] for name in use.columns}
        if record.value is None:
            headers = (*_marked(record.headers), (DELETED_GROUP, msgspec.json.encode(columns)))
            record = replace(record, headers=headers)
        elif (value := with_columns(record.value, columns, view.order)) is not None:
            headers = _marked(record.headers) if set(view.names) <= columns.keys() else record.headers
            record = view.with_types(replace(record, value=value, headers=headers))
        if key_names:
            key = msgspec.json.encode({name: group.get(name) for name in key_names})
            record = with_key_schema(replace(record, key=key), windowed=None)
        converted.append(record)
    return converted


@lru_cache(256)
def _marked(headers: Headers) -> Headers:
    return with_key_schema(Record(headers=headers), has_group_columns=True).headers
