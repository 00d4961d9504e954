"""Warn when a column that a database or Parquet sink has created as text gets typed CSV cells.

Such a column receives the cells as they are written, so its dates and formatted numbers sort and compare wrongly.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from shlex import quote
from typing import Final

from streamlog import pitfalls
from streamlog.connectors.databases.entries import fields_of
from streamlog.files.column_types import DATES, types_of
from streamlog.record import Record
from streamlog.values.numbers import DECODER

_SAMPLE_RECORDS: Final = 30
_ISO_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")
_FORMATTED_NUMBERS: Final = ("integer:.", "integer:,", "double:.", "double:,")
"""Plain digits may be codes, for which text is right, and SQLite has no type for exact decimals."""


def check_text_columns(columns: Iterable[str], destination: str, records: list[Record]) -> None:
    """Check a sample of a batch, given the names of the destination's text columns."""
    names = set(map(str.casefold, columns))
    for record in records[:: len(records) // _SAMPLE_RECORDS + 1]:
        types = types_of(record.headers)
        for name, spec in types.specs.items() if types and not types.is_native else ():
            is_date = spec.startswith(DATES)
            if name.casefold() not in names or not (is_date or spec in _FORMATTED_NUMBERS):
                continue
            cell = fields_of(record, DECODER).get(name)
            if isinstance(cell, str) and not _ISO_DATE.match(cell):
                pitfalls.warn(
                    "dates-compared-as-text" if is_date else "numbers-ordered-as-text",
                    f"column {name!r} of {destination}",
                    f"it is text because of other rows, so cells such as {cell!r:.40} are stored as they are written",
                    count=0,
                    remedy="Import all files with the present options into a new topic, and write that to a new table "
                    f"or directory. To keep the text, import with --types {quote(f'{name}=string')}",
                )
