"""Reject a pull query that reads only one spelling of a column which CSV files have under two.

An import keeps the topic's spelling, but one with a `transform` or from an earlier release stores the headers `Amount`
and `amount` as two fields. Each is then NULL in the other's rows.
"""

from streamlog.sql.conversions import reject
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.typedefs import Column
lazy from streamlog.columns import Columns


def check_spellings(name: str, others: list[str], column: Column, part: Columns) -> None:
    """Call `reject` if a record lacks a column, but has a value in one of `others`, its other spellings."""
    if None not in column:
        return
    for offset, row in zip(part.offsets, json_values(part.values or ()), strict=False):
        for other in others:
            if isinstance(row, dict) and row.get(other) is not None and name not in row:
                subject = f"column {name}, which some rows spell {other}"
                advice = f'Write COALESCE("{name}", "{other}"), or import the files into a new topic'
                reject(subject, 1, row[other], (part.topic, part.partition, offset), "would be NULL", advice)
