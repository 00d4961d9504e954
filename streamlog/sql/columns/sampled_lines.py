"""Examine a few records of each batch as log lines, for the warnings about topics with several layouts."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

from streamlog.client.reading.log_parser import day_of
from streamlog.files.json_logs import LOG_FIELDS, log_field
from streamlog.files.log_lines import FORMAT, KINDS, header_of, is_continuation, line_of
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import OF_RECORDS
from streamlog.sql.formats.column_decoders import json_value
from streamlog.sql.parsing.tree_transforms import columns_in, conditions_of

if TYPE_CHECKING:
    from streamlog.columns import Columns

SAMPLED_RECORDS: Final = 16
_BEGINNING_BYTES: Final = 32
_DIGITS_AS_ZERO: Final = bytes.maketrans(b"123456789", b"000000000")


class SampledLine(NamedTuple):
    """A text line that has a header, or a JSON line."""

    columns: set[str]
    """The columns that have a value, in lower case. A JSON field such as `ts` counts as its log column."""
    time: str | None
    """The time as it is written."""
    is_json: bool


def sample_of(part: Columns) -> list[bytes | None]:
    """Return evenly spaced values of a batch, including the newest one."""
    return (part.values or [])[:: -1 - len(part) // SAMPLED_RECORDS]


class LineSampler:
    """A sampler of the lines that a query may select.

    It skips a line that has none of the columns in a term of WHERE, as an application's line for `status >= 500`.
    """

    def __init__(self, query: syntax.Query) -> None:
        conditions = [] if query.where is None else conditions_of(query.where)
        terms = [
            {name.name.lower() for name in columns_in(condition)}
            for condition in conditions
            if not isinstance(condition, syntax.IsNull) or condition.is_not
        ]
        self._terms = [names for names in terms if names and names.isdisjoint(OF_RECORDS)]

    def lines(self, part: Columns) -> Iterator[SampledLine]:
        """Yield some lines of a batch. Of several in a row that begin alike, only the first is parsed."""
        for _, (value, *_) in groupby(filter(None, sample_of(part)), _beginning):
            line = _of_object(value) if value.startswith(b"{") else _of_text(line_of(value))
            if line is not None and all(names & line.columns for names in self._terms):
                yield line


def _beginning(value: bytes) -> bytes:
    return value[:_BEGINNING_BYTES].translate(_DIGITS_AS_ZERO)


def _of_object(value: bytes) -> SampledLine | None:
    row = json_value(value)
    if not isinstance(row, dict):
        return None
    fields = {name.lower(): field for name, field in row.items()}
    found = {name: field for name in LOG_FIELDS if (field := log_field(fields, name, day_of(0)))}
    columns = fields.keys() - {field for field, _ in found.values()} | found.keys()
    return SampledLine(columns, found["time"][1] if "time" in found else None, is_json=True)


def _of_text(line: str) -> SampledLine | None:
    fields = None if is_continuation(line) else header_of(line)
    if fields is None:
        return None
    columns = {name for name in KINDS if fields.get(name)}
    if fields.get(FORMAT) == "syslog":  # Whether its level counts depends on the other lines.
        columns.discard("level")
    return SampledLine(columns, fields.get("time"), is_json=False)
