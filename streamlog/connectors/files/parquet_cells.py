"""Restore the cells of a Parquet column that becomes text, so that earlier files are spelled like later ones."""

from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any

import msgspec

from streamlog.connectors.databases.entries import ORIGIN, fields_of
from streamlog.dates import datetime
from streamlog.files.column_types import types_of
from streamlog.record import Record
from streamlog.values.inference import kind_of, promoted
from streamlog.values.numbers import parse_fraction

_DECODER = msgspec.json.Decoder(dict[str, Any], float_hook=parse_fraction)


class ParquetCells:
    """The original cells of one topic's files. The topic is read once for each column that needs them."""

    def __init__(self, written: Callable[[], Iterable[Record]]) -> None:
        self._written = written
        self._columns: dict[str, dict[tuple[int, int], tuple[Any, Any]]] = {}
        """For each column, the cell and its typed value by partition and offset."""

    def restored(self, table: Any, name: str) -> list[Any]:
        """Return the cells of a file's column. A value stays if no record has it."""
        if name not in self._columns:
            self._columns[name] = {
                (record.partition, record.offset): _cell_and_value(record, name) for record in self._written()
            }
        partitions, offsets = (table[column].to_pylist() for column in ORIGIN[:2])
        cells = []
        for partition, offset, stored in zip(partitions, offsets, table[name].to_pylist(), strict=True):
            cell, value = self._columns[name].get((partition, offset), (None, None))
            is_same = stored == value or (
                isinstance(stored, (Decimal, datetime)) and stored == promoted(value, kind_of(stored))
            )
            cells.append(cell if is_same else stored)
        return cells


def _cell_and_value(record: Record, name: str) -> tuple[Any, Any]:
    cell = fields_of(record, _DECODER).get(name)
    types = types_of(record.headers)
    return cell, types.converters[name](cell) if types and name in types.converters else cell
