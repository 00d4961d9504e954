"""Decode pgoutput messages into records.

    B  begin of a transaction                   I, U, D  insert, update, delete
    R  table definition for later messages      T        truncate
    C  commit                                   others   ignored

    UPDATE, same key       key {"id":7}   the new row, __op u
    UPDATE, changed key    key {"id":7}   a tombstone, __op d;  then key {"id":8}   the new row, __op c

An update message omits large (TOAST) values that did not change. They are read from the table when the batch
is complete. This returns their latest value; if that is newer than the update, the change that wrote it
follows later in the log.

Source: PostgreSQL's "Logical Replication Message Formats", protocol version 1.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from streamlog.record import Headers, Record

CREATED, UPDATED, DELETED, READ, TRUNCATED = b"c", b"u", b"d", b"r", b"t"
"""Debezium's operation codes."""
EPOCH_MS: Final = 946_684_800_000
"""PostgreSQL's epoch, 2000-01-01, as a Unix timestamp."""
TABLE: Final = "__table"

_BEGIN: Final = struct.Struct(">QqI")
_COMMIT: Final = struct.Struct(">QQ")
_NUMBER: Final = struct.Struct(">I")
_SHORT: Final = struct.Struct(">H")
_VALUE, _NULL, _UNCHANGED = b"tnu"
_NEW, _OLD = b"NO"
_TELLS_NO_KEY: Final = b"fn"
"""Replica identities that do not identify the key: FULL, which flags every column as key, and NOTHING."""

Values = list[bytes | None]


class Relation(msgspec.Struct, frozen=True):
    """A table definition as it appears in the change log."""

    oid: int
    schema: str
    name: str
    columns: tuple[str, ...]
    types: tuple[int, ...]
    keys: tuple[int, ...]
    """The indexes of the key columns."""
    key_prefix: dict[str, str]
    """Extra key fields that distinguish tables sharing a topic."""
    topic: str = ""
    """The destination topic, if each table has its own."""

    @property
    def as_written(self) -> str:
        """The table name, qualified with its schema unless that is `public`."""
        return self.name if self.schema == "public" else f"{self.schema}.{self.name}"


Describe = Callable[[int, str, str, list[str], list[int], list[int]], Relation]


class Transaction(msgspec.Struct):
    """The metadata of the transaction being decoded."""

    commit_lsn: int
    timestamp: int
    id: int
    changes: int = 0
    headers: dict[tuple[int, bytes], Headers] = {}


class Incomplete(msgspec.Struct):
    """A record whose row lacks the unchanged values that an update message omitted."""

    place: int
    relation: Relation
    row: dict[str, Any]
    missing: tuple[str, ...]


class Rows:
    """A decoder for rows in PostgreSQL's text format."""

    def __init__(self, transformer: Any) -> None:
        self._load = transformer.load_sequence
        self._types = transformer.set_loader_types
        self._relation: Relation | None = None

    def values(self, relation: Relation, texts: Values) -> tuple[Any, ...]:
        """Return the values of a row as JSON-serializable objects."""
        if relation is not self._relation:
            self._types(relation.types, 0)
            self._relation = relation
        found: tuple[Any, ...] = self._load(texts)
        return found


def key_of(relation: Relation, values: tuple[Any, ...]) -> bytes | None:
    """Return the record key of a row, or `None` if the table has no key."""
    if not relation.keys:
        return None
    names = relation.columns
    return msgspec.json.encode({**relation.key_prefix, **{names[at]: values[at] for at in relation.keys}})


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
    return tuple(found.items())


class Changes:
    """A pgoutput decoder that buffers records until `take_away` is called."""

    def __init__(self, rows: Rows, describe: Describe) -> None:
        """Create a decoder.

        Args:
            rows: The decoder for row values.
            describe: A function that builds a `Relation` from a table's OID, schema, name, column names,
                column types and key column indexes.
        """
        self.records: list[Record] = []
        self.incomplete: list[Incomplete] = []
        self.size_bytes = 0
        self.transaction: Transaction | None = None
        self.committed_to = 0
        """The LSN after the last completely received transaction."""
        self.already: tuple[int, int] = (0, 0)
        """The commit LSN of a partly stored transaction, and the number of its changes that are stored."""
        self._rows = rows
        self._describe = describe
        self._relations: dict[int, Relation] = {}
        self._takes = {
            ord("B"): self._begin,
            ord("C"): self._commit,
            ord("R"): self._relate,
            ord("I"): self._insert,
            ord("U"): self._update,
            ord("D"): self._delete,
            ord("T"): self._truncate,
        }

    def take(self, message: bytes) -> None:
        """Decode one message."""
        take = self._takes.get(message[0])
        if take is not None:
            take(message)

    def take_away(self) -> list[Record]:
        """Return the buffered records and clear the buffer."""
        records, self.records, self.incomplete, self.size_bytes = self.records, [], [], 0
        return records

    # -- messages --------------------------------------------------------------------------------------------

    def _begin(self, message: bytes) -> None:
        commit_lsn, microseconds, number = _BEGIN.unpack_from(message, 1)
        self.transaction = Transaction(commit_lsn, EPOCH_MS + microseconds // 1000, number)

    def _commit(self, message: bytes) -> None:
        _, self.committed_to = _COMMIT.unpack_from(message, 2)
        self.transaction = None

    def _relate(self, message: bytes) -> None:
        (number,) = _NUMBER.unpack_from(message, 1)
        schema, at = _text(message, 5)
        name, at = _text(message, at)
        is_told = message[at] not in _TELLS_NO_KEY
        (count,) = _SHORT.unpack_from(message, at + 1)
        at += 3
        columns, types, keys = [], [], []
        for place in range(count):
            if is_told and message[at]:
                keys.append(place)
            column, at = _text(message, at + 1)
            columns.append(column)
            types.append(_NUMBER.unpack_from(message, at)[0])
            at += 8
        self._relations[number] = self._describe(number, schema or "pg_catalog", name, columns, types, keys)

    def _insert(self, message: bytes) -> None:
        if (number := self._counted(message)) is not None:
            texts, _, _ = _row(message, 6)
            self._add(number, CREATED, texts)

    def _update(self, message: bytes) -> None:
        if (number := self._counted(message)) is None:
            return
        relation, at = self._relations[number], 5
        if message[at] == _NEW:
            texts, unchanged, _ = _row(message, at + 1)
            self._add(number, UPDATED, texts, unchanged)
            return
        is_whole = message[at] == _OLD
        old, _, at = _row(message, at + 1)
        texts, unchanged, _ = _row(message, at + 1)
        said = [place for place in unchanged if is_whole or place in relation.keys]
        for place in said:
            texts[place] = old[place]
        old_key = key_of(relation, self._rows.values(relation, old))
        is_moved = old_key != key_of(relation, self._rows.values(relation, texts))
        if is_moved:
            self._put(number, DELETED, old_key, None)
        missing = [place for place in unchanged if place not in said]
        self._add(number, CREATED if is_moved else UPDATED, texts, missing)

    def _delete(self, message: bytes) -> None:
        if (number := self._counted(message)) is not None:
            relation = self._relations[number]
            texts, _, _ = _row(message, 6)
            self._put(number, DELETED, key_of(relation, self._rows.values(relation, texts)), None)

    def _truncate(self, message: bytes) -> None:
        (count,) = _NUMBER.unpack_from(message, 1)
        if self._is_new():
            for at in range(6, 6 + 4 * count, 4):
                (number,) = _NUMBER.unpack_from(message, at)
                if number in self._relations:
                    relation = self._relations[number]
                    key = msgspec.json.encode(relation.key_prefix) if relation.keys else None
                    self._put(number, TRUNCATED, key, None)

    # -- records ---------------------------------------------------------------------------------------------

    def _counted(self, message: bytes) -> int | None:
        """Count a change and return its table's OID, or `None` if the change is already stored."""
        (number,) = _NUMBER.unpack_from(message, 1)
        return int(number) if self._is_new() else None

    def _is_new(self) -> bool:
        assert self.transaction is not None
        self.transaction.changes += 1
        commit_lsn, stored = self.already
        return self.transaction.commit_lsn != commit_lsn or self.transaction.changes > stored

    def _add(self, number: int, operation: bytes, texts: Values, unchanged: Iterable[int] = ()) -> None:
        relation = self._relations[number]
        values = self._rows.values(relation, texts)
        row = dict(zip(relation.columns, values, strict=True))
        missing = tuple(relation.columns[place] for place in unchanged)
        if missing:
            self.incomplete.append(Incomplete(len(self.records), relation, row, missing))
        self._put(number, operation, key_of(relation, values), msgspec.json.encode(row))

    def _put(self, number: int, operation: bytes, key: bytes | None, value: bytes | None) -> None:
        transaction = self.transaction
        assert transaction is not None
        headers = transaction.headers.get((number, operation))
        if headers is None:
            headers = headers_of(self._relations[number], operation, transaction.id, transaction.timestamp)
            transaction.headers[number, operation] = headers
        self.records.append(
            Record(
                topic=self._relations[number].topic,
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
    texts: Values = []
    unchanged: list[int] = []
    for place in range(count):
        kind = message[at]
        at += 1
        if kind == _VALUE:
            start = at + 4
            at = start + int.from_bytes(message[at:start], "big")
            texts.append(message[start:at])
            continue
        if kind == _UNCHANGED:
            unchanged.append(place)
        texts.append(None)
    return texts, unchanged, at
