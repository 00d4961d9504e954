"""Read the key columns of a view as JSON fields, for the sinks that export them. Stored records do not change."""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.conversions import collecting
from streamlog.sql.persistent.catalogue.declarations import Declaration
from streamlog.sql.persistent.catalogue.keys import KeyLayout
from streamlog.sql.persistent.catalogue.sink_types import SinkTypes
lazy from streamlog.record import Record

_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


def has_key_columns(known: Declaration) -> bool:
    """Return whether a declaration is that of a view with key columns or windows, whose values are objects."""
    has_objects = known.is_wrapped and known.value_format not in ("DELIMITED", "KAFKA", "NONE")
    has_columns = bool(known.keys.columns) or known.keys.window_ms is not None
    return known.is_result and known.kind == "TABLE" and has_columns and has_objects


class KeyColumns:
    """The implementation of `client.services.sql_exports.ViewKeys`."""

    def __init__(self, known: Declaration) -> None:
        self._keys = known.keys
        self.names = known.keys.names
        self.order = known.order
        self.has_windows = known.keys.window_ms is not None
        as_values = Declaration(
            "TABLE", known.name, known.topic, dict(known.keys.columns), KeyLayout(), tuple(self.names)
        )
        self._encode = as_values.encoder(keeps_zones=True)
        self._types = SinkTypes(replace(as_values, is_result=True))

    def fields(self, keys: Sequence[bytes | None]) -> list[dict[str, msgspec.Raw]]:
        with collecting():  # A key that another program has written may not fit.
            block = self._keys.read(keys, self.names)
        rows = self._encode([block[name] for name in self.names], len(keys))
        return [_FIELDS.decode(row or b"{}") for row in rows]

    def windows(self, keys: Sequence[bytes | None]) -> list[tuple[int | None, ...]]:
        return list(zip(*self._keys.read(keys, WINDOW_COLUMNS).values(), strict=True))

    def with_types(self, record: Record) -> Record:
        return self._types.apply(record)
