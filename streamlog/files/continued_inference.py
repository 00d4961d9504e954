"""Infer the types of a file's columns, starting from those that its topic has; see `column_states`.

| The topic's column | The file's cells |
|---|---|
| has a type | are read as that type or a wider one, in the file's own spelling. Any others are marked as misfits |
| is text | are marked as text. They keep the file's own type too, for readers that declare a type |
| is undecided | are read as in a new topic, and may decide the column |
"""

import re
from collections.abc import Mapping, Sequence
from itertools import filterfalse
from typing import Final

from streamlog.files.column_states import (
    BLANKS,
    NULL_MARKERS,
    TEXT_COLUMN,
    ColumnState,
    ColumnStates,
    combined,
    has_ambiguous_dates,
)
from streamlog.files.column_types import (
    BOOLEANS,
    DATES,
    DECIDES,
    INHERITED,
    MISFIT,
    TEXT,
    encoded_header,
    is_missing,
)
from streamlog.files.csv_inference import Column, Inference, family_of
from streamlog.files.csv_options import CsvOptions
from streamlog.values.inference import column_kind
from streamlog.values.numbers import FLOAT_DIGITS

_PLAIN_INTEGER: Final = re.compile(r"[0-9]*")
_AMBIGUOUS_NUMBERS: Final = Column("string", unit="numbers")
"""In a stored position, numbers that were kept as strings. They do not make the topic's column text."""


def inference_for(
    columns: dict[str, Column],
    delimiter: str,
    options: CsvOptions,
    is_past_sample: bool = False,
) -> Inference:
    """Return the inference for a file's next batch. `is_past_sample` is true after the first MiB of a read."""
    if options.states is None:
        return Inference(columns, delimiter, options)
    return ContinuedInference(columns, delimiter, options, options.states, is_past_sample)


class ContinuedInference(Inference):
    """The column types of one batch of a file whose topic may have other files."""

    def __init__(
        self,
        columns: dict[str, Column],
        delimiter: str,
        options: CsvOptions,
        states: ColumnStates,
        is_past_sample: bool,
    ) -> None:
        super().__init__(columns, delimiter, options)
        self._states = states
        self._is_past_sample = is_past_sample
        self._header_columns: dict[str, Column] = {}
        self._marks: dict[str, str] = {}

    def _update(self, batch: Mapping[str, Sequence[str]]) -> dict[str, set[str]]:
        continued = [name for name in batch if name not in self._declared and self._start(name, batch[name])]
        misfits = super()._update(batch)
        self._header_columns = dict(self.columns)
        for name in continued:
            self._finish(name, batch[name], has_misfits=name in misfits)
        return misfits

    def _header(self, strings: set[str]) -> bytes | None:
        specs = {
            name: column.spec
            for name, column in self._header_columns.items()
            if column.is_typed and name not in strings
        }
        if not self._states.marks_all:
            return encoded_header(specs, {name: TEXT for name in specs if self._marks.get(name) == TEXT})
        misfits = {
            name: f"{MISFIT}:{self._states[name].kind}"
            for name in sorted(strings)
            if self._states[name].is_typed
        }
        return encoded_header(specs, self._marks | misfits)

    def _start(self, name: str, cells: Sequence[str]) -> bool:
        """Prepare a column for inference. Return False if it must be read without regard to the topic."""
        earlier = self._states[name]
        if earlier == TEXT_COLUMN:
            self._text_columns.add(name)
        if kind := self.columns[name].kind:
            if not earlier.is_decided and self.columns[name] != _AMBIGUOUS_NUMBERS:
                # The file's earlier rows have decided it.
                self._states[name] = ColumnState(kind, is_decided=True)
            return kind != "string" or not earlier.is_typed
        if earlier.is_typed:
            if self._is_key(name) and not self._keeps_keys(earlier, cells):
                return False
            self._inherited[name] = earlier.kind
        elif self._is_past_sample and earlier.is_boolean:
            self._inherited[name] = earlier.kind
        return True

    def _is_key(self, name: str) -> bool:
        return name.casefold() in self._states.key_columns

    def _keeps_keys(self, earlier: ColumnState, cells: Sequence[str]) -> bool:
        """Return whether the topic's type gives cells the same record keys as the file's own type would."""
        if earlier.kind != "integer" or len(self._states.key_columns) > 1:
            return False
        return not any(
            is_missing(cell) or family_of(cell) for cell in filterfalse(_PLAIN_INTEGER.fullmatch, cells)
        )

    def _finish(self, name: str, cells: Sequence[str], has_misfits: bool) -> None:
        """Combine a column's inferred type with that of the topic, and choose its entries in the header."""
        earlier = self._states[name]
        if self.columns[name] == _AMBIGUOUS_NUMBERS and not earlier.is_decided:
            self._marks[name] = MISFIT
            return
        own = self._own_state(name, cells)
        state = combined(earlier, own)
        if self._is_past_sample and earlier.kind and not earlier.is_decided and name not in self._inherited:
            # The sample of this file was read as text, which holds for the rest of it.
            self.columns[name] = self._header_columns[name] = Column("string")
            state = TEXT_COLUMN if state.is_decided else state
        elif name in self._inherited and has_misfits and not earlier.is_decided:
            state = ColumnState(earlier.kind, is_decided=True)
        if self._is_key(name) and not state.is_decided:
            return  # a later decision would make the cells contradict the stored keys
        self._states[name] = state
        if state == TEXT_COLUMN:
            if own != TEXT_COLUMN or (earlier != BLANKS and not earlier.is_decided):
                self._marks[name] = TEXT
        elif not state.is_decided:
            self._marks[name] = state.undecided_mark
            self.columns[name] = Column()
            if state.is_boolean:
                self._header_columns[name] = Column("boolean")
        else:
            if not self._is_key(name):
                self._header_columns[name] = _widened(self.columns[name], state.kind, cells)
            if earlier != BLANKS and not earlier.is_decided:
                self._marks[name] = DECIDES
                self.columns[name] = self._header_columns[name] if own.word else self.columns[name]
            elif name in self._inherited and (has_misfits or own.word in ("NO", NULL_MARKERS.word)):
                self._marks[name] = INHERITED

    def _own_state(self, name: str, cells: Sequence[str]) -> ColumnState:
        """Return the state that the batch alone gives a column."""
        column = self.columns[name]
        first = next(filterfalse(is_missing, cells), None)
        if first is None or not column.kind:
            return NULL_MARKERS if any(cells) else BLANKS
        if first.strip().lower() in BOOLEANS and all(map(is_missing, filter(first.__ne__, cells))):
            return ColumnState("boolean", word=first)
        lacks_order = has_ambiguous_dates(self._states[name]) and column.kind in DATES and not column.spelling
        return ColumnState(column.kind, is_decided=not lacks_order)


def _widened(column: Column, topic_kind: str, cells: Sequence[str]) -> Column:
    """Return a file's type for a column, or that of the topic if it holds the same values."""
    if not column.is_typed:
        return Column(topic_kind)
    kind = column_kind({column.kind, topic_kind})
    may_round = (column.kind, kind) == ("integer", "double") and max(map(len, cells)) > FLOAT_DIGITS
    return column if kind == "string" or may_round else column._replace(kind=kind)
