"""Give sinks the types of the columns that `row_encoding` writes as JSON strings. Stored records do not change."""

from contextlib import suppress
from functools import lru_cache
from math import isfinite
from typing import Final

import msgspec

from streamlog.files.column_types import HEADER, ColumnTypes, decimal_spec, native_headers, types_of
lazy from streamlog.record import Headers, Record
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration

_SPECS: Final = {
    "DATE": "date",
    "TIME": "time",
    "TIMESTAMP": "timestamp",
    "BYTES": "binary",
    "INTERVAL": "duration",
}
_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


class SinkTypes:
    """The column types of one stream or table."""

    def __init__(self, known: Declaration) -> None:
        is_json = known.value_format == "JSON" and known.is_wrapped
        names = known.value_names if is_json and not (known.is_source or known.writes_numbers) else ()
        types = {name: type for name, type in known.types.items() if name in names}
        self._specs = {
            name: _SPECS.get(type.name) or decimal_spec(type.precision, type.scale)
            for name, type in types.items()
            if type.name in (*_SPECS, "DECIMAL")
        }
        self._doubles = {
            name: msgspec.json.encode(name) + b':"'
            for name, type in types.items()
            if type.name == "DOUBLE" and known.is_result
        }
        """The start of each DOUBLE field if it is a string, as the average of decimals is."""
        self._times = [name for name, type in types.items() if type.name == "TIME"]
        """The times of day, for which sinks have no type with a zone."""
        self._strings = {name for name, type in types.items() if type.name == "STRING"}
        self._is_result = known.is_result and bool(types)
        self._headers = lru_cache(256)(self._new_headers)

    def apply(self, record: Record) -> Record:
        """Return the record with a header of `files.column_types`, numbers in its DOUBLE columns and no Z in a TIME."""
        if (value := record.value) is None:
            return record
        for name, start in self._doubles.items():
            if start in value:
                value = _with_number(value, name)
        if self._times and b'Z"' in value:
            value = _without_zones(value, self._times)
        headers = self._headers(types_of(record.headers))
        if not headers and value is record.value:
            return record
        return msgspec.structs.replace(record, value=value, headers=(*headers, *record.headers))

    def _new_headers(self, given: ColumnTypes | None) -> Headers:
        """Return the header to put first. A result may have inherited `given` from its input."""
        if given is None:
            return native_headers(self._specs)
        if not self._is_result:
            return ()
        if given.is_native:
            return native_headers(given.specs | self._specs)
        if self._strings.isdisjoint(given.types):
            return native_headers(given.types | self._specs)
        # Some cells are still CSV text, which existing targets store with its CSV type.
        specs = {name: spec.partition(":")[0] for name, spec in self._specs.items()}
        specs |= {name: kind for name, kind in given.types.items() if name in specs}
        return ((HEADER, msgspec.json.encode(given.specs | specs)),)


def _without_zones(value: bytes, names: list[str]) -> bytes:
    """Remove the Z of the named times of day."""
    with suppress(msgspec.DecodeError):
        fields = _FIELDS.decode(value)
        naive = {
            name: msgspec.Raw(bytes(fields[name]).replace(b'Z"', b'"')) for name in names if name in fields
        }
        return msgspec.json.encode(fields | naive)
    return value


def _with_number(value: bytes, name: str) -> bytes:
    with suppress(msgspec.DecodeError, KeyError, ValueError):
        fields = _FIELDS.decode(value)
        if isfinite(number := float(bytes(fields[name]).strip(b'"'))):
            return msgspec.json.encode({**fields, name: number})
    return value
