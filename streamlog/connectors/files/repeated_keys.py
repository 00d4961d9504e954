"""Decide what it means when the files of a keyed import repeat a key.

| A key repeats | The rows are |
|---|---|
| within one file | events, such as the orders of a customer. All are kept, and the import makes no table |
| in a later file, with `append` or in a declared table | corrections. A file with an earlier date replaces no newer row |
| in a later file otherwise | of unknown meaning, so the file is not read |

`Description.key_use` stores what the files have shown. A topic that has records but no such entry is not made a
table, because its queries have counted every row.
"""

import os
from collections.abc import Callable, Iterable
from functools import cached_property

from msgspec.structs import replace

from streamlog.client.declarations.descriptions import declaration_of
from streamlog.client.services.derived_topics import is_compacted
from streamlog.connectors.files.imported_keys import ImportedKeys
from streamlog.connectors.running.destination import Destination, kind_in_sql
from streamlog.errors import ConnectorError, SerializationError
from streamlog.files.dated_names import DatedName
from streamlog.record import Record
from streamlog.values.descriptions import EVENTS, REPEATED, TABLE, UNIQUE, Description

type AllRecords = Callable[[], Iterable[Record]]
"""A function that reads a whole file again."""


class RepeatedKeys:
    """The keys of one topic.

    Attributes:
        rows: The description of the source's records.
    """

    def __init__(self, destination: Destination, rows: Description, is_append: bool) -> None:
        self._destination = destination
        self._cluster = destination.cluster
        self._topic = destination.topic
        self._is_append = is_append
        is_new = not (rows.kind or rows.key_use) and not any(self._cluster.topic(self._topic).read())
        self.rows = replace(rows, key_use=UNIQUE) if is_new else rows
        self._keys: ImportedKeys | None = None
        self._files: dict[bytes, tuple[int, bool]] = {}
        """For each path, the number of its current version, and whether an earlier run has read some of that."""
        self._unique_path: bytes | None = None
        """The path of the file that is being read, if all of it is known to have unique keys."""

    @cached_property
    def _declared_kind(self) -> str | None:
        """`TABLE` or `EVENTS`, if a declaration, compaction, an import with `replace` or SQL states that."""
        declared = declaration_of(self._cluster, self._topic)
        if declared is not None and declared.kind:
            return declared.kind
        if is_compacted(self._cluster, self._topic) or (self.rows.kind and not self.rows.key_use):
            return TABLE
        return kind_in_sql(self._cluster, self._topic)

    @property
    def is_table(self) -> bool:
        """Whether each key has one current row."""
        return (self._declared_kind or self.rows.kind) == TABLE

    @property
    def takes_corrections(self) -> bool:
        """Whether the topic is a table, or `append` or `replace` would make it one."""
        return self.is_table or (self.rows.key_use == UNIQUE and self._declared_kind != EVENTS)

    def needs_keys(self, records: list[Record]) -> bool:
        """Return whether the topic is a table or becomes one with these records, so that it would omit keyless ones."""
        keys = [record.key for record in records if record.key is not None]
        return self.is_table or (self._becomes_table() and len(set(keys)) == len(keys))

    def _becomes_table(self) -> bool:
        is_open = self._is_append and self.rows.key_use == UNIQUE and not self.rows.kind
        return is_open and self._declared_kind != EVENTS

    def close(self) -> None:
        """Delete the temporary copy of the keys."""
        if self._keys is not None:
            self._keys.database.close()
        self._keys, self._files = None, {}

    def start_reading(self, path: str, is_new: bool) -> None:
        """Prepare for the next records of a file. It `is_new` if it is read from its start."""
        self._unique_path = None
        if is_new:
            self._files[os.fsencode(path)] = -1, False

    def keeps_rows(self, path: str, all_records: AllRecords) -> bool:
        """Return whether the new version of a file has a row for each key that came from its path."""
        return set(self._stored_keys(all_records())).issuperset(self._imported().keys_from(os.fsencode(path)))

    def checked(
        self, path: str, records: list[Record], is_late: bool, all_records: AllRecords
    ) -> list[Record]:
        """Return the next records of a file, without those for which a later file has newer rows.

        Raises:
            ConnectorError: The records repeat a key of another file, and nothing says what that means.
        """
        if self.rows.key_use == REPEATED and not (is_late and self.is_table):
            self.close()
            return records
        name = os.fsencode(path)
        imported = self._imported()
        file, is_resumed = self._files.get(name, (-1, True))
        file = imported.new_file(name) if file < 0 else file
        self._files[name] = file, is_resumed
        stored_keys = self._stored_keys(records)
        keys = [key for key in stored_keys if key is not None]
        may_repeat = self._is_append or self.rows.kind
        found = imported.find(file, keys) if is_late or is_resumed or not may_repeat else []
        dated = DatedName.of(path)
        later = {
            other
            for other in {other for _, other in found}
            if dated.precedes(DatedName.of(os.fsdecode(other or b"")))
        }
        outdated = {key for key, other in found if other in later}
        with imported.database:
            is_unique = imported.add(file, keys)
            if is_unique and (outdated or (found and (is_resumed or not may_repeat))):
                is_unique = self._is_unique(name, all_records)
            if not is_unique and (self.rows.key_use or not self.rows.kind):
                self._describe(key_use=REPEATED, kind=None, has_row_keys=False, has_versions=False)
            elif self._becomes_table():
                self._describe(kind=TABLE, has_versions=True)
            elif (outdated or (found and not may_repeat)) and not (self._declared_kind or self.rows.kind):
                raise self._error(*found[0])
        if (
            self.rows.key_use == UNIQUE
            and not self.rows.kind
            and any(record.key is None for record in records)
        ):
            self._describe(key_use="")  # a table would omit these rows
        if outdated and self.is_table:
            return [record for record, key in zip(records, stored_keys, strict=True) if key not in outdated]
        return records

    def _imported(self) -> ImportedKeys:
        self._keys = self._keys or ImportedKeys(self._cluster, self._topic)
        return self._keys

    def _is_unique(self, path: bytes, all_records: AllRecords) -> bool:
        """Return whether no key repeats within this file, nor within those that filled a topic without `key_use`."""
        if self._imported().has_repeats and not (self.rows.key_use or self.rows.has_row_keys):
            return False
        if self._unique_path != path:
            keys = [record.key for record in all_records() if record.key is not None]
            self._unique_path = path if len(set(keys)) == len(keys) else None
        return self._unique_path == path

    def _describe(self, **changes: object) -> None:
        self.rows = replace(self.rows, **changes)
        self._destination.describe(self._topic, self.rows)

    def _error(self, key: bytes, other: bytes | None) -> ConnectorError:
        corrects = "add --append (append=True)"
        if not self.rows.key_use:
            corrects = "declare the topic with CREATE TABLE and a PRIMARY KEY"
        return ConnectorError(
            f"has the key {key.decode(errors='replace')!r:.80}, which topic {self._topic!r} already has from "
            f"{os.fsdecode(other or b'another writer')}. If later files correct rows, {corrects}. If the files are "
            "the whole table, use --replace (replace=True). If each row is an event, declare the topic with "
            "CREATE STREAM"
        )

    def _stored_keys(self, records: Iterable[Record]) -> list[bytes | None]:
        """Return the keys that the topic stores for records, which a declaration may spell differently."""
        declared = self._destination.declared_rows(self._topic)
        if declared is None:
            return [record.key for record in records]
        keys = []
        for record in records:
            try:
                keys.append(
                    declared.convert(Record(key=record.key, headers=record.headers), has_cells=False).key
                )
            except SerializationError:  # the row will be rejected
                keys.append(None)
        return keys
