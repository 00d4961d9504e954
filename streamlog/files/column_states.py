"""The type that a CSV column has over all the files of a topic.

    undecided: blanks --> null markers --> one boolean word, or stored dates that lack an order
    decided:   text, or a type that can widen

Each file's record headers give the state after that file (see `column_types`), so the topic is the only storage.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from streamlog.files.column_types import DATES, MISFIT, TEXT, UNDECIDED, ColumnTypes, is_spec
from streamlog.values.inference import column_kind


class ColumnState(NamedTuple):
    """The type of the cells that a column has had. The default is that of blank cells."""

    kind: str = ""
    """The type, or the type that an undecided column is expected to get. It is empty if no cell has a value."""
    is_decided: bool = False
    word: str = ""
    """The only word of an undecided column: a boolean as it is written, or `null` for any null markers."""

    @property
    def is_typed(self) -> bool:
        """Whether the column is decided, and is not text."""
        return self.is_decided and self != TEXT_COLUMN

    @property
    def is_boolean(self) -> bool:
        """Whether the cells are read as booleans so far. `NO` alone may be Norway's country code."""
        return self.kind == "boolean" and self.word != "NO"

    @property
    def undecided_mark(self) -> str:
        """The mark that stores an undecided state in a header."""
        return f"{UNDECIDED}:{self.kind}:{self.word}".rstrip(":")


BLANKS: Final = ColumnState()
NULL_MARKERS: Final = ColumnState(word="null")
TEXT_COLUMN: Final = ColumnState("string", is_decided=True)


def combined(earlier: ColumnState, later: ColumnState) -> ColumnState:
    """Return the state of a column after more cells."""
    if not later.kind:
        return later if earlier == BLANKS else earlier
    if not earlier.kind:
        return later
    kind = column_kind({earlier.kind, later.kind})
    if kind == "string":
        return earlier if earlier.is_decided else TEXT_COLUMN
    if earlier.is_decided or later.is_decided or earlier.word != later.word:
        return ColumnState(kind, is_decided=True)
    return earlier._replace(kind=kind)


def state_in(types: ColumnTypes, name: str) -> ColumnState | None:
    """Return the state that a record's header gives a column, if any."""
    mark, _, details = types.marks.get(name, "").partition(":")
    kind, _, word = details.partition(":")
    if kind and not is_spec(kind):
        return None
    if mark == TEXT:
        return TEXT_COLUMN
    if mark == UNDECIDED:
        return ColumnState(kind, word=word)
    if mark != MISFIT:
        kind = types.types.get(name, "")
    return ColumnState(kind, is_decided=True) if kind else None


def has_ambiguous_dates(state: ColumnState) -> bool:
    """Return whether a column is waiting for a file that shows its order of day and month."""
    return not state.is_decided and state.kind in DATES


class ColumnStates:
    """The states of the columns that an import writes, including the rows that it has not committed yet.

    Attributes:
        key_columns: The columns that form the record key, in lower case.
        marks_all: Whether headers get the marks that later imports need. A table that is replaced has no use for
            them, and a changed header would make an unchanged row an update.
    """

    def __init__(
        self,
        stored: Callable[[str], ColumnState] = lambda name: BLANKS,
        key_columns: tuple[str, ...] = (),
        marks_all: bool = True,
    ) -> None:
        """Start from the states that `stored` returns. It is called at most once for each column."""
        self.key_columns = set(map(str.casefold, key_columns))
        self.marks_all = marks_all
        self._stored = stored
        self._states: dict[str, ColumnState] = {}

    @contextmanager
    def undone_on_error(self) -> Iterator[None]:
        """Restore the states if the block raises, because its rows are then not written."""
        before = dict(self._states)
        try:
            yield
        except Exception:
            self._states = before
            raise

    def __getitem__(self, name: str) -> ColumnState:
        if name not in self._states:
            self._states[name] = self._stored(name)
        return self._states[name]

    def __setitem__(self, name: str, state: ColumnState) -> None:
        self._states[name] = state
