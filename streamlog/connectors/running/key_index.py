"""The latest record of each key, in a temporary database that moves to disk when it outgrows its cache."""

import sqlite3
from collections.abc import Iterator
from typing import Final

from streamlog.record import Record, TopicPartition

type Entry = tuple[str, bytes, str, int, int, int, bool]
"""A scope in which keys are unique and a key, then the topic, partition, offset, timestamp and whether it is a row."""

_COLUMNS: Final = "scope, key, topic, part, at, timestamp, is_row"


def entry_for(scope: str, key: bytes, record: Record) -> Entry:
    """Return the entry of a record that has this key."""
    return (
        scope,
        key,
        record.topic,
        record.partition,
        record.offset,
        record.timestamp,
        record.value is not None,
    )


class KeyIndex:
    """The keys of some records. Offsets order the records of one partition, and timestamps those of several."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.execute("PRAGMA journal_mode = OFF")
        self._database.execute(f"CREATE TABLE keys ({_COLUMNS}, PRIMARY KEY (scope, key)) WITHOUT ROWID")

    def add(self, entries: list[Entry]) -> Iterator[tuple[int, Entry, bool]]:
        """Store the entries, unless their keys have later ones. The caller must exhaust the result.

        Yields:
            The index of each entry whose key was known from another record, that record's entry, and whether
            the new one is later.
        """
        execute = self._database.execute
        insert = "INTO keys VALUES (?, ?, ?, ?, ?, ?, ?)"
        if self._database.executemany(f"INSERT OR IGNORE {insert}", entries).rowcount == len(entries):
            return
        for index, entry in enumerate(entries):
            known = execute("SELECT * FROM keys WHERE scope = ? AND key = ?", entry[:2]).fetchone()
            if known[2:5] != entry[2:5]:
                is_later = entry[4] > known[4] if known[2:4] == entry[2:4] else entry[5] >= known[5]
                if is_later:
                    execute(f"REPLACE {insert}", entry)
                yield index, known, is_later

    def truncate(self, entry: Entry) -> None:
        """Delete the rows of an entry's scope that are older than it."""
        self._database.execute(
            "UPDATE keys SET is_row = 0 WHERE scope = ?1 AND "
            "CASE WHEN topic = ?2 AND part = ?3 THEN at < ?4 ELSE timestamp < ?5 END",
            (entry[0], *entry[2:6]),
        )

    def count_rows(self, tp: TopicPartition, end: int) -> int:
        """Return the number of keys whose latest record is a row in a partition, before an offset."""
        query = "SELECT COUNT(*) FROM keys WHERE is_row AND topic = ? AND part = ? AND at < ?"
        return int(self._database.execute(query, (*tp, end)).fetchone()[0])

    def row_offsets(self, tp: TopicPartition, start: int, end: int) -> set[int]:
        """Return the offsets of those records within a range."""
        self._database.execute("CREATE INDEX IF NOT EXISTS places ON keys (topic, part, at) WHERE is_row")
        query = "SELECT at FROM keys WHERE is_row AND topic = ? AND part = ? AND at >= ? AND at < ?"
        return {offset for (offset,) in self._database.execute(query, (*tp, start, end))}

    def close(self) -> None:
        """Delete the database."""
        self._database.close()
