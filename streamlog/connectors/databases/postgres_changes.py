"""Decode pgoutput messages into records.

    B  begin of a transaction                   I, U, D  insert, update, delete
    R  table definition for later messages      T        truncate
    C  commit                                   others   ignored

    UPDATE, same key       key {"id":7}   the new row, __op u
    UPDATE, changed key    key {"id":7}   a tombstone, __op d;  then key {"id":8}   the new row, __op c

An update message omits large (TOAST) values that did not change. Such records are marked as incomplete, and
`postgres_rows.py` completes them from the table. Changes to tables that are not captured are dropped.

Source: PostgreSQL's "Logical Replication Message Formats", protocol version 1.
"""

import struct
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec
lazy from psycopg.adapt import Transformer

from streamlog.record import Headers, Record

CREATED, UPDATED, DELETED, READ, TRUNCATED = b"c", b"u", b"d", b"r", b"t"
"""Debezium's operation codes."""
EPOCH_MS: Final = 946_684_800_000
"""PostgreSQL's epoch, 2000-01-01, as a Unix timestamp."""
TABLE: Final = "__table"
NEW_KEY: Final = "__debezium.newkey"
"""The header of a tombstone whose row has moved to another key. Its value is that key."""

_BEGIN: Final = struct.Struct(">QqI")
_COMMIT: Final = struct.Struct(">QQ")
_NUMBER: Final = struct.Struct(">I")
_TYPE: Final = struct.Struct(">Ii")
_SHORT: Final = struct.Struct(">H")
_VALUE, _NULL, _UNCHANGED = b"tnu"
_NEW: Final = ord("N")
_WITHOUT_KEY_FLAGS: Final = b"fn"
"""Replica identities that do not identify the key: FULL, which flags every column as key, and NOTHING."""

type Values = list[bytes | None]


class Relation(msgspec.Struct, frozen=True):
    """A table definition as it appears in the change log."""

    oid: int
    schema: str
    name: str
    columns: tuple[str, ...]
    types: tuple[int, ...]
    keys: tuple[int, ...]
    """The indexes of the key columns."""
    is_key_deferrable: bool
    key_prefix: dict[str, str] = {}
    """Extra key fields that distinguish tables sharing a topic."""
    topic: str = ""
    """The destination topic, if each table has its own."""
    type_headers: Headers = ()
    excluded: tuple[str, ...] = ()
    """The columns that records omit."""

    def row_of(self, values: Iterable[Any]) -> dict[str, Any]:
        """Return the fields of a record, given the values of all columns."""
        row = dict(zip(self.columns, values, strict=True))
        for column in self.excluded:
            del row[column]
        return row

    @property
    def qualified(self) -> str:
        """The table name with its schema."""
        return f"{self.schema}.{self.name}"

    @property
    def as_written(self) -> str:
        """The table name, qualified with its schema unless that is `public`."""
        return self.name if self.schema == "public" else f"{self.schema}.{self.name}"


type Describe = Callable[[int, str, str, list[str], list[int], list[int], list[int]], Relation | None]


class Transaction(msgspec.Struct):
    """The metadata of the transaction being decoded."""

    commit_lsn: int
    timestamp: int
    id: int
    changes: int = 0
    headers: dict[tuple[int, bytes], Headers] = {}

    @property
    def identity(self) -> list[int]:
        """The values that distinguish it from a transaction that takes its place after the database is restored."""
        return [self.commit_lsn, self.id, self.timestamp]


class Incomplete(msgspec.Struct):
    """A record that needs values from the table, or a tombstone that must be checked against it."""

    index: int
    transaction_id: int
    relation: Relation
    row: dict[str, Any]
    missing: tuple[str, ...]


class TextRowDecoder:
    """A decoder for rows in PostgreSQL's text format."""

    def __init__(self, connection: Any) -> None:
        transformer = Transformer(connection)
        self._load = transformer.load_sequence
        self._types = transformer.set_loader_types
        self._relation: Relation | None = None

    def values(self, relation: Relation, fields: Values) -> tuple[Any, ...]:
        """Return the values of a row as JSON-serializable objects."""
        if relation is not self._relation:
            self._types(relation.types, 0)
            self._relation = relation
        found: tuple[Any, ...] = self._load(fields)
        return found


def key_of(relation: Relation, values: tuple[Any, ...]) -> bytes | None:
    """Return the record key of a row, or `None` if the table has no key."""
    if not relation.keys:
        return None
    key: dict[str, Any] = relation.key_prefix.copy()
    for index in relation.keys:
        key[relation.columns[index]] = values[index]
    return msgspec.json.encode(key)


def truncation_key(relation: Relation) -> bytes | None:
    """Return the key of the record that reports a table's truncation."""
    return msgspec.json.encode(relation.key_prefix) if relation.keys else None


def headers_of(relation: Relation, operation: bytes, transaction: int | None, timestamp: int) -> Headers:
    """Return the headers that describe a change, named as in Debezium's unwrapped records."""
    found = {
        "__op": operation,
        "__schema": relation.schema.encode(),
        TABLE: relation.name.encode(),
        "__source_ts_ms": b"%d" % timestamp,
    }
    if transaction is not None:
        found["__txId"] = b"%d" % transaction
    return (*found.items(), *relation.type_headers)


class Changes:
    """A pgoutput decoder that buffers records until `drain` is called."""

    def __init__(
        self, rows: TextRowDecoder, describe: Describe, on_keyless: Callable[[Relation], object]
    ) -> None:
        """Create a decoder.

        Args:
            rows: The decoder for row values.
            describe: A function that builds a `Relation` from a table's OID, schema, name, column names,
                column types, type modifiers and key column indexes. It returns `None` for a table that is not
                captured.
            on_keyless: Called for an update or delete of a table without a key, which is dropped unless it raises.
        """
        self.records: list[Record] = []
        self.incomplete: list[Incomplete] = []
        self.size_bytes = 0
        self.transaction: Transaction | None = None
        self.committed_to = 0
        """The LSN after the last completely received transaction."""
        self.last: list[int] | None = None
        """The `identity` of the latest transaction that has had a change."""
        self.partitions: set[tuple[int, int]] = set()
        """The OIDs of a captured table and of a partition, for each partition that the log has had changes to."""
        self._root: int | None = None
        """The captured table that the latest definition was for, unless a change has followed."""
        self.partly_stored: tuple[int, int] = (0, 0)
        """The commit LSN of a partly stored transaction, and the number of its changes that are stored."""
        self.start_lsns: dict[int, int] = {}
        """The LSN before which a table's changes are skipped because its snapshot has them, by OID."""
        self.ranks: dict[int, int] = {}
        """The order of tables by OID, referenced ones first. Truncations are reported in reverse order."""
        self.truncated: list[Relation] | None = None
        """The tables whose tombstones the caller must write before it decodes more.

        If it is None, a truncation becomes a single record instead.
        """
        self.end_lsn: int | None = None
        self.is_finished = False
        """Whether a transaction has begun that was committed at or after `end_lsn`."""
        self._rows = rows
        self._describe = describe
        self._on_keyless = on_keyless
        self._relations: dict[int, Relation | None] = {}
        self._handlers = {
            ord("B"): self._begin,
            ord("C"): self._commit,
            ord("R"): self._relate,
            ord("I"): self._insert,
            ord("U"): self._update,
            ord("D"): self._delete,
            ord("T"): self._truncate,
        }

    def decode(self, message: bytes) -> None:
        """Decode one message."""
        handler = self._handlers.get(message[0])
        if handler is not None:
            handler(message)

    def drain(self) -> list[Record]:
        """Return the buffered records and clear the buffer."""
        records, self.records, self.incomplete, self.size_bytes = self.records, [], [], 0
        return records

    # -- messages --------------------------------------------------------------------------------------------

    def _begin(self, message: bytes) -> None:
        commit_lsn, microseconds, xid = _BEGIN.unpack_from(message, 1)
        self.is_finished = self.end_lsn is not None and commit_lsn >= self.end_lsn
        if not self.is_finished:
            self.transaction = Transaction(commit_lsn, EPOCH_MS + microseconds // 1000, xid)

    def _commit(self, message: bytes) -> None:
        _, self.committed_to = _COMMIT.unpack_from(message, 2)
        self.transaction = None

    def _relate(self, message: bytes) -> None:
        (oid,) = _NUMBER.unpack_from(message, 1)
        schema, at = _text(message, 5)
        name, at = _text(message, at)
        has_key_flags = message[at] not in _WITHOUT_KEY_FLAGS
        (count,) = _SHORT.unpack_from(message, at + 1)
        at += 3
        columns, types, modifiers, keys = [], [], [], []
        for index in range(count):
            if has_key_flags and message[at]:
                keys.append(index)
            column, at = _text(message, at + 1)
            columns.append(column)
            type_oid, modifier = _TYPE.unpack_from(message, at)
            types.append(type_oid)
            modifiers.append(modifier)
            at += 8
        self._relations[oid] = self._describe(
            oid, schema or "pg_catalog", name, columns, types, modifiers, keys
        )
        # The definition of a partition directly follows that of the table under whose name it is published.
        if self._root is not None and self._relations[oid] is None:
            self.partitions.add((self._root, oid))
        self._root = None if self._relations[oid] is None else oid
        if self.transaction is not None:  # it may have altered the table
            self.transaction.headers.clear()

    def _insert(self, message: bytes) -> None:
        if (relation := self._counted(message)) is not None:
            fields, unchanged, _ = _row(message, 6)  # an update into a row filter arrives as an insert
            self._add(relation, CREATED, fields, unchanged)

    def _update(self, message: bytes) -> None:
        if (relation := self._keyed(message)) is None:
            return
        if message[5] == _NEW:
            fields, unchanged, _ = _row(message, 6)
            self._add(relation, UPDATED, fields, unchanged)
            return
        old, _, at = _row(message, 6)
        fields, unchanged, _ = _row(message, at + 1)
        for index in unchanged:
            fields[index] = old[index]  # NULL unless the column is part of the replica identity
        old_values = self._rows.values(relation, old)
        new_key = key_of(relation, self._rows.values(relation, fields))
        is_moved = key_of(relation, old_values) != new_key
        if is_moved:
            self._remove(relation, old_values)
            if not relation.is_key_deferrable:  # otherwise the new key may still belong to another row
                tombstone = self.records[-1]
                headers = (*tombstone.headers, (NEW_KEY, new_key))
                self.records[-1] = msgspec.structs.replace(tombstone, headers=headers)
        missing = [index for index in unchanged if old[index] is None]
        self._add(relation, CREATED if is_moved else UPDATED, fields, missing)

    def _delete(self, message: bytes) -> None:
        if (relation := self._keyed(message)) is not None:
            fields, _, _ = _row(message, 6)
            self._remove(relation, self._rows.values(relation, fields))

    def _truncate(self, message: bytes) -> None:
        (count,) = _NUMBER.unpack_from(message, 1)
        if self._is_new():
            oids = struct.unpack_from(f">{count}I", message, 6)
            for oid in sorted(oids, key=lambda oid: -self.ranks.get(oid, 0)):
                if (relation := self._captured(oid)) is None:
                    continue
                if self.truncated is None:
                    self._put(relation, TRUNCATED, truncation_key(relation), None)
                else:
                    self.truncated.append(relation)

    # -- records ---------------------------------------------------------------------------------------------

    def _counted(self, message: bytes) -> Relation | None:
        """Count a change and return its table, or `None` if the change is already stored or not captured.

        Changes to other tables of the publication count too, as they do in stored positions.
        """
        return self._captured(_NUMBER.unpack_from(message, 1)[0]) if self._is_new() else None

    def _keyed(self, message: bytes) -> Relation | None:
        """Count an update or delete, and return its table if it becomes a record."""
        relation = self._counted(message)
        if relation is None or relation.keys:
            return relation
        self._on_keyless(relation)
        return None

    def _captured(self, oid: int) -> Relation | None:
        if oid in self.start_lsns:
            assert self.transaction is not None
            if self.transaction.commit_lsn < self.start_lsns[oid]:
                return None
        return self._relations.get(oid)

    def _is_new(self) -> bool:
        assert self.transaction is not None
        if not self.transaction.changes:
            self.last = self.transaction.identity
        self.transaction.changes += 1
        self._root = None
        commit_lsn, stored = self.partly_stored
        return self.transaction.commit_lsn != commit_lsn or self.transaction.changes > stored

    def _add(self, relation: Relation, operation: bytes, fields: Values, unchanged: list[int]) -> None:
        values = self._rows.values(relation, fields)
        row = relation.row_of(values)
        if unchanged:
            self._mark_incomplete(relation, row, unchanged)
        self._put(relation, operation, key_of(relation, values), msgspec.json.encode(row))

    def _remove(self, relation: Relation, values: tuple[Any, ...]) -> None:
        if relation.is_key_deferrable:  # another row may have taken the key already
            others = [index for index in range(len(values)) if index not in relation.keys]
            self._mark_incomplete(relation, relation.row_of(values), others)
        self._put(relation, DELETED, key_of(relation, values), None)

    def _mark_incomplete(self, relation: Relation, row: dict[str, Any], indexes: list[int]) -> None:
        """Note that the next record needs these columns from the table."""
        assert self.transaction is not None
        missing = tuple(relation.columns[index] for index in indexes if relation.columns[index] in row)
        self.incomplete.append(Incomplete(len(self.records), self.transaction.id, relation, row, missing))

    def _put(self, relation: Relation, operation: bytes, key: bytes | None, value: bytes | None) -> None:
        transaction = self.transaction
        assert transaction is not None
        headers = transaction.headers.get((relation.oid, operation))
        if headers is None:
            headers = headers_of(relation, operation, transaction.id, transaction.timestamp)
            transaction.headers[relation.oid, operation] = headers
        self.records.append(
            Record(
                topic=relation.topic,
                key=key,
                value=value,
                headers=headers,  # holds the commit time; as the timestamp it could be past retention
            )
        )
        self.size_bytes += len(value or b"")


def _text(message: bytes, at: int) -> tuple[str, int]:
    end = message.index(0, at)
    return message[at:end].decode(), end + 1


def _row(message: bytes, at: int) -> tuple[Values, list[int], int]:
    """Parse a row and return its values, the indexes of omitted unchanged values, and its end offset."""
    (count,) = _SHORT.unpack_from(message, at)
    at += 2
    fields: Values = []
    unchanged: list[int] = []
    for index in range(count):
        kind = message[at]
        at += 1
        if kind == _VALUE:
            start = at + 4
            at = start + _NUMBER.unpack_from(message, at)[0]
            fields.append(message[start:at])
            continue
        if kind == _UNCHANGED:
            unchanged.append(index)
        fields.append(None)
    return fields, unchanged, at
