"""The two ways in which a pull query reads a table from its process's copy, at the query's moment.

all rows                       the blocks of the `TableCache`, with their decoded columns
few rows, as in `city = ?`     the maps from values to rows that `find` uses too (`value_maps`)
"""

from collections.abc import Hashable, Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any, Final

from msgspec import Struct

from streamlog.client.reading.log_follower import ALL_FIELDS
from streamlog.client.reading.record_decoder import Spelling
from streamlog.client.topics.stored_rows import Check
from streamlog.client.topics.value_maps import IRREGULAR, Selector
from streamlog.columns import Columns, columns_of
from streamlog.sql.columns import row_blocks
from streamlog.sql.columns.table_cache import Identify, Snapshot, TableCache, has_undecided_types
from streamlog.sql.formats import object_keys
from streamlog.sql.formats.record_batches import latest_records
lazy from streamlog.client.topics.stored_rows import EarlierRows, StoredRows
lazy from streamlog.client.topics.table_replica import TableReplica
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record

type Equality = tuple[str, Sequence[Any]]
"""A column, and the strings or the integers of which it must equal one."""

FEW_FRACTION = 1 / 32
"""The share of a table's rows up to which looking them up is faster than comparing a decoded column. Tests raise it."""
_DECIDED_TYPES: Final = Check("decided types", lambda part: not has_undecided_types(part.headers or ()))
_ONE_TABLE: Final = Check(
    "one table", lambda part: object_keys.are_of_one_table(filter(None, part.keys or ()))
)


class TableCopy(Struct):
    """A copy as one query sees it."""

    replica: "TableReplica"
    definition: object
    """Everything on which the identity of the keys depends, and the columns apart from their own identities."""
    earlier: "EarlierRows | None"
    expired: range
    has_captured_keys: bool

    def snapshot(self, identify: Identify, now_ms: int) -> Snapshot | None:
        """Return all rows, or None if they do not fit into memory or need a scan."""

        def update(rows: StoredRows, views: Sequence[ReplicaState], room_bytes: int) -> Snapshot | None:
            cache, rows.cache = rows.cache, None  # an exception must not leave one that is partly updated
            if not isinstance(cache, TableCache) or not cache.fits(views, self.definition):
                if row_blocks.ROW_BYTES * rows.count > room_bytes:
                    return None
                cache = TableCache(self.definition, views)
            cache.room_bytes = room_bytes
            blocks = cache.updated_blocks(rows, identify, self.has_captured_keys, now_ms)
            rows.cache = cache
            return Snapshot(cache, blocks, self.expired) if cache.is_usable else None

        return self.replica.with_rows(update, self.earlier)

    def rows_with(
        self,
        columns: Sequence[tuple[Hashable, row_blocks.Decode, Sequence[Any]]],
        spelling: Spelling,
        identify: Identify,
        checks: Sequence[Check],
    ) -> list[Columns] | None:
        """Return at least the rows in which each column has one of some values of one type, if they are few.

        Args:
            columns: The identity of each column, its decoder and the values.
            checks: The conditions that all records of the table must pass. Otherwise the result is None.
        """
        selectors = []
        for identity, decode, values in columns:
            kind: Any = type(values[0])
            selectors.append(
                Selector((identity, kind), partial(_values_of, decode, kind), values, self.definition)
            )
        checks = [*checks, _DECIDED_TYPES, *[_ONE_TABLE] * self.has_captured_keys]
        found = self.replica.find_by_values(selectors, spelling, self.earlier, checks, FEW_FRACTION)
        if found is None or not found.is_regular:
            return None
        records = found.records
        if found.has_canonical_keys and len({record.key for record in records}) == len(records):
            return _by_partition(
                [row for row in records if row.value is not None and row.timestamp not in self.expired]
            )
        parts = _by_partition(records)
        return parts and list(
            latest_records(parts[0].topic, len(found.views), parts, identify, self.expired, True)
        )


def spelling_of(name: Hashable, identify: Identify) -> Spelling:
    """Return the rule that keys are equal if their identities are."""

    def canonical_keys(part: Columns) -> Sequence[bytes | None]:
        return identify(part) or part.keys or []

    return Spelling(
        name, canonical_keys, lambda row: canonical_keys(columns_of([row], ALL_FIELDS))[0] or row.key
    )


def _values_of(decode: row_blocks.Decode, kind: type, part: Columns) -> Sequence[Any]:
    """Decode a column for a map. SQL may convert a value of another type, and must report one that it cannot decode."""
    values = decode(part)
    if values is None:
        return [IRREGULAR] * len(part)
    return [value if value is None or type(value) is kind else IRREGULAR for value in values]


def _by_partition(records: list[Record]) -> list[Columns]:
    """Convert records, whose offsets are in no order, to columns."""
    parts = []
    for number, group in groupby(records, attrgetter("partition")):
        topics, offsets, *columns = map(list, zip(*map(_fields_of, group), strict=True))
        parts.append(Columns(topics[0], number, offsets, *columns))
    return parts


_fields_of: Final = attrgetter("topic", "offset", "timestamp", "key", "value", "headers")
