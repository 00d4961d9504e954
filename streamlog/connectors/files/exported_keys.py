"""Decide whether an export needs a column for record keys, and how it spells them."""

from base64 import b64encode
from collections.abc import Container, Iterator
from contextlib import suppress
from typing import Any

from streamlog.connectors.running.replaced_rows import has_keys
from streamlog.connectors.running.schema_headers import has_binary_key, key_schema, key_spellings
from streamlog.files.change_headers import is_change
from streamlog.record import Record
from streamlog.values.described_values import UNDECODABLE
from streamlog.values.keys import NULL_KEY
from streamlog.values.numbers import DECODER

UNDECIDED, TEXT, BASE64 = "undecided", "text", "base64"
"""The forms of an output's keys. An empty string means that another release or program has started the output."""


def needs_keys(records: list[Record], keyed_by_fields: Container[str]) -> bool:
    """Return whether a record has a key that its value does not repeat, given the topics that always repeat it."""
    return has_keys(records) and any(
        record.key is not None and record.topic not in keyed_by_fields and not _has_key_in_value(record)
        for record in records
    )


def key_form(records: list[Record]) -> str:
    """Return the form for an output whose first keys are those of these records."""
    if not has_keys(records):
        return UNDECIDED
    return BASE64 if any(map(has_binary_key, records)) else TEXT


def key_cell(record: Record, form: str) -> str | None:
    """Return a record's key as text. The group of a view in which the key is NULL has none."""
    if record.key is None or (form in (TEXT, UNDECIDED) and record.key == NULL_KEY):
        return None
    return b64encode(record.key).decode() if form == BASE64 else key_spellings(record)[0]


def _has_key_in_value(record: Record) -> bool:
    """Return whether a record's value repeats its key, or each part of a composite key."""
    if is_change(record.headers):  # an imported row has its key columns, or only a number as its key
        return True
    if key_schema(record).has_group_columns:
        return True
    with suppress(*UNDECODABLE):
        cells = set(_scalars(DECODER.decode(record.value or b"")))
        key = key_cell(record, TEXT)
        return str(key) in cells or cells.issuperset(_scalars(DECODER.decode(record.key)))
    return False


def _scalars(value: Any) -> Iterator[str]:
    if isinstance(value, (dict, list)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _scalars(item)
    else:
        yield str(value)
