"""Give each number and date column of an export one spelling, that of its first cells.

An imported cell keeps its text, and a record header says how to read it. An exported file has only the text, so
`1.250` from a German file and from a British one would look alike.
"""

import re
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Final

import msgspec

from streamlog.files.column_types import NUMBERS, types_of
from streamlog.files.json_paths import fields_of
from streamlog.record import Record

_CONFLICTS: Final = {".": ",", ",": ".", "dmy": "mdy", "mdy": "dmy"}
_OTHER_MARKS: Final = str.maketrans(".,", ",.")
_DAY_AND_MONTH: Final = re.compile(r"^(\s*)(\d\d?)([./-])(\d\d?)(?=\3\d)")


def respelled(records: list[Record], spellings: dict[str, str]) -> list[Record]:
    """Convert cells to the decimal mark or date order that `spellings` has for their column, and add new columns."""
    results: list[Record] = []
    for headers, group in groupby(records, attrgetter("headers")):
        run = list(group)
        types = types_of(headers)
        for column, spec in types.specs.items() if types and not types.is_native else ():
            own = _spelling_of(spec)
            if own not in _CONFLICTS:
                continue
            if column not in spellings and any(
                _converted(record, column, own) is not record for record in run
            ):
                spellings[column] = own
            if spellings.get(column) == _CONFLICTS[own]:
                run = [_converted(record, column, own) for record in run]
        results += run
    return results


def _spelling_of(spec: str) -> str:
    kind, _, spelling = spec.partition(":")
    return "." if kind in NUMBERS and spelling != "," and spec != "integer" else spelling


def _converted(record: Record, column: str, spelling: str) -> Record:
    """Return a record with a cell in the opposite spelling, or itself if that has no separator, as `5` does."""
    with suppress(msgspec.DecodeError, KeyError):
        fields = fields_of(record.value or b"")
        cell = msgspec.json.decode(fields[column], type=str)
        if spelling in ".," and (other := cell.translate(_OTHER_MARKS)) == cell:
            return record
        if spelling not in ".,":
            other, count = _DAY_AND_MONTH.subn(r"\1\4\3\2", cell)
            if not count:
                return record
        return msgspec.structs.replace(record, value=msgspec.json.encode({**fields, column: other}))
    return record
