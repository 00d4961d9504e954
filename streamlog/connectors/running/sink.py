"""The interface between a sink connector and its sink, and the adapter for users' functions and objects."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from streamlog.connectors.running.refusals import Refused
from streamlog.record import Record, TopicPartition
lazy from streamlog.client.groups.worker import check_finished
lazy from streamlog.files.source_tables import SourceTable

type Batches = Iterator[list[Record] | None]
type Repeated = Callable[[list[Record], Callable[[Record], str]], list[Record]]
"""Returns the records whose key occurs earlier in the topics. The second argument names each record's target."""


class Written(Protocol):
    """Rereads the records that a sink has written."""

    def __call__(self, *, positions: Mapping[str, int] | None = None) -> Batches:
        """Yield the records before the sink's present `positions`, or by default before those at its start."""


class MissingColumnsError(Refused):
    """Records have fields for which a file has no columns. A replacement of the file would add those."""


class CurrentRows(Protocol):
    """The rows with which a sink replaces its files. `TableExport` documents the methods."""

    def start(self, positions: Mapping[str, int]) -> list[tuple[str, TopicPartition, int]]: ...

    def rows(self, tp: TopicPartition, start: int, end: int) -> Iterator[list[Record]]: ...

    def without(self, records: list[Record], error: Refused, are_new: bool) -> list[Record]: ...


class BatchLimits(msgspec.Struct, frozen=True):
    """A sink's batch size. A batch is delivered when any limit is reached, or at the end of the input."""

    records_max: int
    bytes_max: int
    ms_max: int


class GroupUse(msgspec.Struct, frozen=True):
    """The grouping columns and window bounds of a view that a target takes."""

    columns: Sequence[str] = ()
    keys: Sequence[str] = ()
    """Those that identify the target's rows, unless the record key does."""


class Sink:
    """The base class of sinks. Each write method returns once its records are durable."""

    keeps_positions = False
    """Whether the sink implements `positions` and `write`. Otherwise it implements `write_from`."""
    waits_for_records = False
    """Whether the sink implements `write_if_complete`, because a row may precede the row that it references."""
    uses_places = True
    """Whether `write_from` needs its second argument. Otherwise that is empty."""
    reads: str | None = None
    """The form into which registered data is decoded: `"json"`, `"columns"`, or `None` to leave it as it is."""
    stores_keys_as_text = False
    """Whether a registered key needs the same spelling in every version of its schema."""
    may_replace_events = False
    """Whether the sink keeps one row or document per key, although the user has not asked for that."""
    only_appends = False
    """Whether the target consists of files. The sink then has the members that `table_export.py` uses."""
    keeps_rows = False
    """Whether the target has the latest row of each key, until a tombstone deletes it."""
    checks_topic_ids = False
    """Whether to stop at a topic that was deleted and created again."""
    appends = False
    """Whether the user has allowed the target to keep rows that its topics no longer have."""
    stops_at_misfits = False
    """Whether a rejected record would stop the connector. The connector sets this."""
    has_partitions = True
    """Whether a topic has several partitions, so that a key may be in more than one. The connector sets this."""
    find_newer_records: Callable[[], Iterator[list[Record]]] | None = None
    """Continues the search for `note_newer_records`. The connector sets this if other workers have partitions."""
    creates_tables = False
    """Whether the sink implements `create_table`."""
    has_header = False
    """Whether the first records fix the columns of a new target, as in a CSV file."""
    omits_unknown_fields = False
    """Whether records are parsed log lines, which need fewer columns. See `missing_columns.py`."""
    records_max = 2_000
    """The maximum number of records per poll."""
    first_records_max: int | None = None
    """A lower limit for the first poll, if the sink's speed is unknown or its first batch is slower."""
    batch_limits: BatchLimits | None = None
    """The size up to which polled records are buffered, for a sink that writes one file per call."""

    # A sink has only those of these methods that it implements, since users' wrappers test for them.
    write_from: Callable[[list[Record], list[str]], None]
    """Write records. The second argument identifies the partition of each one, uniquely across clusters."""
    positions: Callable[[], Mapping[str, int]]
    """Return the next offset for each position key."""
    write: Callable[[list[Record], Mapping[str, int]], None]
    """Write records and positions atomically. After `Refused`, which writes nothing, the rest is retried."""
    write_if_complete: Callable[[list[Record], Mapping[str, int]], bool]
    """Like `write`, but write nothing and return `False` if later records might complete the batch."""
    count_other_rows: Callable[[Batches], Mapping[str, int | None]]
    """Return, by table, the number of rows that the topics have lost unless it is 0, or `None` if it is unknown."""

    row_counts: dict[str, int]
    """The number of rows of a table in the files, by place. `positions` reads them, and each write stores them."""
    obstacle_to_replacing: Callable[[str], str | None]
    """Return the reason why the files of a topic must not be replaced, if any."""
    replace: Callable[[CurrentRows, Mapping[str, int]], None]
    """Replace the files of a topic with its rows before these positions, and store the positions."""
    is_table: Callable[[str], bool] = staticmethod(lambda topic: False)
    """Return whether a topic is a table. The connector sets this."""

    def prepare(self, connector: str, written: Written) -> None:
        """Correct the stored positions before they are read. `written` rereads the records before them."""

    def expect_key_fields(self, topic: str) -> None:
        """Note a topic whose keys an import has taken from the fields of its values."""

    def column_kinds(self, record: Record) -> Mapping[str, str]:
        """Return the columns that a record's target has, by their names in lower case.

        Each has its kind from `values.inference`, or an empty string if it has no type or another one.
        """
        return {}

    def fills_column(self, record: Record, name: str) -> bool:
        """Return whether a record's target has a column, and its rows get the defaults of new columns."""
        return name.lower() in self.column_kinds(record)

    def group_use(self, example: Record, names: list[str], has_windows: bool) -> GroupUse:
        """Return which of a view's grouping columns the target of a record takes. See `group_columns.py`."""
        return GroupUse()

    def is_taken_over(self, topic: str) -> bool:
        """Return whether an earlier release or another program has started the files of a topic."""
        return False

    def expect_defaults(self, example: Record, table: SourceTable) -> Collection[str]:
        """Note the values that earlier rows have in the added columns of a source table.

        Args:
            example: A row of the table that has those values.
            table: The source table.

        Returns:
            The added columns that the target has or can get.
        """
        return [column.name for column in table.added]

    def add_columns(self, records: list[Record]) -> bool:
        """Give the target the columns for which these records were rejected. Return whether it has gained any."""
        return False

    def create_table(self, example: Record) -> None:
        """Create the table for a row without writing it, or else add the columns that it lacks."""

    def check_target(self) -> None:
        """Warn if the target has lost records before `positions`. This is not called after a reset."""

    def select(
        self, records: list[Record], originals: list[Record], positions: Mapping[str, int]
    ) -> list[Record]:
        """Return a new list of the records that `write` needs. `originals` has them as before the transform."""
        return list(records)

    def check_written_records(self, connector: str, batches: Batches) -> None:
        """Inspect the records before `positions`. They are read on demand; `None` represents deleted ones."""

    def replacing(self, records: list[Record], repeated: Repeated) -> Iterator[tuple[Record, str]]:
        """Yield the keyed records that would replace an earlier one, each with advice. See `may_replace_events`."""
        return iter(())

    def note_newer_records(self, batches: Iterator[list[Record]]) -> None:
        """Inspect the records that the next batch must not overwrite. They are read on demand by `NewerRecords`."""

    def has_rows(self, places: list[str]) -> bool:
        """Return whether the target has rows from these places."""
        return False

    def row_fields(self, record: Record) -> list[str] | None:
        """Return the fields that select the row which a rejected record would replace.

        The list is empty if the record key selects it. `None` means that the record is not known to replace any.
        """
        return None

    def close(self) -> None:
        """Release connections. The sink may be used again."""


class CustomSink(Sink):
    """A user's function or object. Any members of `Sink` that it has replace the defaults."""

    _SIZES = ("records_max", "batch_limits", "reads")
    _OTHERS = ("stores_keys_as_text", "write_from", "positions", "write", "write_if_complete")

    def __init__(self, sink: Any) -> None:
        self._function = sink
        names = (*self._SIZES, *self._OTHERS, "check_written_records", "close")
        members = {name: getattr(sink, name) for name in names if hasattr(sink, name)}
        vars(self).update({name: member for name, member in members.items() if member is not None})
        self.keeps_positions = "positions" in members
        self.uses_places = "write_from" in members
        self.waits_for_records = "write_if_complete" in members
        self.first_records_max = 8 if members.keys().isdisjoint(self._SIZES) else None

    def write_from(self, records: list[Record], places: list[str]) -> None:
        check_finished("sink", self._function, self._function(records))
