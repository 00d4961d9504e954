"""Read back the rows that a database source has written, to delete those that its table no longer has.

The keys are kept in a temporary SQLite file, because a table can be larger than memory. Records name their table
in headers, but not their connector. So nothing is deleted while another connector copies a table of the same name.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from hashlib import blake2b
from typing import Final

from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.services.internals import runtime_of
from streamlog.columns import Columns
from streamlog.connectors.databases.postgres_changes import DELETED, TABLE
from streamlog.connectors.running.connector import IS_STOPPING
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.positions import POLL_MS, stored_positions
from streamlog.connectors.running.source import Deletions
from streamlog.errors import ConnectorError, IllegalStateError, SerializationError
from streamlog.files.change_headers import is_truncation
from streamlog.record import Headers, Record

DELETIONS_MAX: Final = 5_000
NEW_TOPIC: Final = "copy the table into a new topic"

_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
CREATE TABLE rows (key BLOB, source TEXT, part INT, digest BLOB, PRIMARY KEY (key, source, part)) WITHOUT ROWID;
CREATE TABLE kept (key BLOB PRIMARY KEY) WITHOUT ROWID;
"""
"""A deleted row has no digest. Partitions have no common order, so a row exists while any of them has it."""
_MISSING: Final = """
SELECT DISTINCT key FROM rows WHERE source = coalesce(?, source) AND digest IS NOT NULL AND key NOT IN kept
"""


class TopicRows:
    """The rows of one topic. A table is given by its schema and name, and a location as in `Description`."""

    def __init__(self, destination: Destination, topic: str) -> None:
        self.truncated: set[str] = set()
        """The tables that had a truncation record at the last `read`."""
        self._destination = destination
        self._topic = topic
        self._offsets: dict[int, int] = {}
        self._tables: set[str] = set()
        self._keyless: set[str] = set()
        self._file = sqlite3.connect("", check_same_thread=False)
        self._file.executescript(_SCHEMA)

    def close(self) -> None:
        self._file.close()

    def read(self) -> None:
        """Read the records that were written since the last call."""
        cluster = self._destination.cluster
        ends = {part.topic_partition: part.high_watermark for part in cluster.topic(self._topic)}
        if not any(ends.values()):
            return
        with cluster.consumer(
            isolation_level="read_committed", auto_offset_reset="earliest", stop_at_end=True
        ) as consumer:
            # Another writer's open transaction would hide the source's latest records.
            while any(end < ends[tp] for tp, end in consumer.end_offsets(list(ends)).items()):
                _check_not_stopping()
                runtime_of(cluster).waiter().wait(POLL_MS)
            consumer.assign(list(ends))
            for tp, first in consumer.beginning_offsets(list(ends)).items():
                consumer.seek(tp, max(first, self._offsets.get(tp.partition, 0)))
            while not consumer.at_end:
                _check_not_stopping()
                for part in consumer.poll_columns(fields=("key", "value", "headers")):
                    self._file.executemany("REPLACE INTO rows VALUES (?, ?, ?, ?)", self._rows(part))
                    self._offsets[part.partition] = part.offsets[-1] + 1

    def _rows(self, part: Columns) -> Iterator[tuple[bytes, str, int, bytes | None]]:
        all_headers = part.headers or [()] * len(part)
        for key, value, headers in zip(part.keys or (), part.values or (), all_headers, strict=True):
            table, is_deleted = _origin(headers or ())
            if value is None and is_truncation(headers or ()):
                self.truncated.add(table)
                continue
            self._tables.add(table)
            if key is None:
                self._keyless.add(table)
            else:
                yield key, table, part.partition, None if value is None or is_deleted else _digest(value)

    def is_new_source(self, location: tuple[str, str]) -> bool:
        """Return whether the source has yet to describe the topic, and so has not written to it."""
        return not any(
            other.source == self._destination.connector or other.location == location
            for other in descriptions_of(self._destination.cluster, self._topic)
        )

    def owns_rows(self, location: tuple[str, str], *, is_new: bool = False) -> bool:
        """Return whether the topic has rows of the table that are the source's to delete.

        Raises:
            ConnectorError: The source has written rows that it cannot identify.
        """
        self.read()
        table = location[1]
        if table not in self._tables:
            if is_new or not (self._destination.is_transformed and "" in self._tables):
                return False
            problem = f"the transform has removed the header {TABLE}, which identifies them"
        elif other := self._other_connector(location):
            if is_new:
                return False
            problem = f"they cannot be distinguished from those of connector {other!r}"
        elif table in self._keyless:
            problem = "they have no keys"
        else:
            return True
        raise ConnectorError(
            f"cannot replace the rows of {table} in topic {self._topic!r}, because {problem}; {NEW_TOPIC}"
        )

    def _other_connector(self, location: tuple[str, str]) -> str | None:
        """Return a connector that writes a table of the same name from elsewhere to the topic."""
        cluster = self._destination.cluster
        described = {other.source: other.location for other in descriptions_of(cluster, self._topic)}
        others = {name for name, place in described.items() if place and place[1] == location[1]}
        # A description has no location if its connector has several tables, and a transform leaves none at all.
        for (name, topic), position in stored_positions(cluster).items():
            is_capture = "lsn" in position and f"{self._topic}.".startswith(f"{topic}.")
            imported = position.get(f"topic {self._topic}")
            tables = position.get("tables", ()) if is_capture else [imported["table"]] if imported else ()
            if any(f".{location[1]}".endswith(f".{table}") for table in tables):
                others.add(name)
        others.discard(self._destination.connector)
        return min((name for name in others if described.get(name) != location), default=None)

    def digest(self, key: bytes) -> int | None:
        """Return the `digest_of` the row with a source's key, or None if the topic lacks it."""
        query = "SELECT max(digest) FROM rows WHERE key = ?"
        [digest] = self._file.execute(query, [self._as_stored(key)]).fetchone()
        return None if digest is None else int.from_bytes(digest, "big")

    def missing(self, table: str | None, keys: Iterable[bytes | None]) -> Iterator[list[bytes]]:
        """Yield in pages the stored keys of a table, or of all, that are not among a source's keys."""
        self._file.execute("DELETE FROM kept")
        self._file.executemany(
            "REPLACE INTO kept VALUES (?)", ([self._as_stored(key)] for key in keys if key)
        )
        cursor = self._file.execute(_MISSING, [table])
        while page := cursor.fetchmany(DELETIONS_MAX):
            yield [key for (key,) in page]

    def deletions(self, table: str, keys: Iterable[bytes | None], headers: Headers) -> Iterator[Deletions]:
        """Yield batches of tombstones for the rows of a table that have none of these keys."""
        for page in self.missing(table, keys):
            yield Deletions(Record(topic=self._topic, key=key, headers=headers) for key in page)

    def _as_stored(self, key: bytes) -> bytes:
        if (declared := self._destination.declared_rows(self._topic)) is not None:
            with suppress(SerializationError):  # the error policy decides when the row is written
                key = declared.convert(Record(key=key, headers=(("__op", DELETED),)), False).key
        return key


def digest_of(value: bytes) -> int:
    """Return the digest of a row."""
    return int.from_bytes(_digest(value), "big")


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=8).digest()


@lru_cache(256)
def _origin(headers: Headers) -> tuple[str, bool]:
    """Return the table that a record names, or an empty string, and whether it reports a delete."""
    found = dict(headers)
    names = (found.get("__schema") or b"", found.get(TABLE) or b"") if TABLE in found else ()
    return b".".join(names).decode(errors="replace"), found.get("__op") == DELETED


def _check_not_stopping() -> None:
    if IS_STOPPING.get()():
        raise IllegalStateError("the connector was stopped while it read its topic")
