"""Decide which row each record changes, by one rule for inserts, updates and tombstones.

The key columns (`Target.keys`) take their values from the fields of the same name, or else from the record key.
That is consistent only while fields and record keys agree. Once a row has been written whose fields contradict
its record key, the table is *identified by fields*: a record key no longer selects a row, so tombstones and
records without those fields are rejected. The sink stores this decision together with the row.

    key 7  {"id": 7}   row 7         key 8  {"id": 1}   row 1; the table is now identified by fields
    key 7  tombstone   deletes it    key 1  tombstone   rejected, because row 1 belongs to key 8

A record key that the key columns cannot hold selects no row in any case, so it decides nothing.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from streamlog.connectors.databases.column_values import json_text
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, Fields, RowEntry
from streamlog.connectors.databases.row_changes import Change, change_of
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.tables import ColumnTypeError, Target
from streamlog.connectors.running.refusals import Refusal
from streamlog.connectors.running.schema_headers import key_spellings, key_versions
from streamlog.errors import ConnectorError
from streamlog.files.change_headers import is_change
from streamlog.values.keys import is_typed_string

_LOOKUPS_MAX: Final = 900
_CHANGED_KEY: Final = (
    "If the source's primary key has changed, import it into a new topic and copy that to a new table"
)
_DELETING: Final = (
    "To delete rows, set key= to a unique column that holds the record key. If the keys are the row numbers of "
    "files, import those with `--key` into a new topic and table"
)
_NONE_GROUP: Final = (
    "the group of None has no value for a primary key. To leave it out, put .filter(lambda key, _: key is not None, "
    "with_key=True) before the application's `to`, and skip the records that it has already written"
)
_INTEGER: Final = re.compile(r"\s*[+-]?[0-9]{1,100}\s*")


class Identified(NamedTuple):
    """The changes that a batch makes to one table."""

    changes: list[Change]
    refused: list[Refusal]
    is_by_fields: bool
    """Whether the table is identified by fields once the changes have been applied."""


class RowIdentity:
    """Match the records of one sink with rows."""

    def __init__(self, database: Database, key: str | None) -> None:
        self._database = database
        self._key = key
        self._unkeyed: set[str] = set()
        """The tables whose rows are known not to be identified by record keys."""
        self._unfit: set[str] = set()
        """The tables whose key columns could not hold some record key."""

    def changes(
        self, target: Target, entries: list[RowEntry], is_by_fields: bool, nulls: Mapping[str, Fields]
    ) -> Identified:
        """Convert entries to changes. `nulls` has the columns that each topic sets to NULL by omitting them.

        Raises:
            ConnectorError: A key has gained a field, so that different keys would share a row.
        """
        self._check_keys(target, entries)
        self._adopt_stored_keys(target, entries)
        rows: list[tuple[RowEntry, Fields, bool]] = []
        doubts: list[tuple[RowEntry, Fields, Fields]] = []
        errors: dict[int, Exception] = {}
        for entry in entries:
            if entry.fields is None and entry.is_none_group:  # no row has its key
                continue
            try:
                if not (target.keys or entry.fields is not None or entry.truncates):
                    raise ValueError(f"the record is a tombstone, but {missing_key(target)}")
                row = target.row_of(entry)
                is_complete = None not in map(row.get, target.keys)
                if not is_complete and entry.fields and self._has_lost_key(target, entry):
                    raise ValueError(
                        f"the row has no column {target.keys[0]!r}, which identifies {target.rows_name}"
                    )
                key = self._key_in_doubt(target, entry, row) if is_complete else _fill(target, entry, row)
                if key:
                    doubts.append((entry, row, key))
                rows.append((entry, row, not is_complete and entry.key not in (None, {})))
            except ValueError as error:
                advice = _CHANGED_KEY if _has_changed_key(target, entry) else ""
                if not advice and entry.fields is None and target.keys and not self.is_record_key(target):
                    advice = _DELETING
                errors[id(entry)] = _with_advice(error, advice)
        for entry, key in _contradicted(target, doubts):
            fields = target.by_column(entry.fields or {})
            problem = _difference(entry, key)
            if self.is_record_key(target) or (entry.fields and None in map(fields.get, target.keys)):
                errors[id(entry)] = ValueError(f"{problem}, which identifies {target.rows_name}")
            else:
                is_by_fields = True
                self._unkeyed.add(target.table.fullname)
        changes = []
        keys = target.equality.keys_of([row for _, row, _ in rows])
        self._adopt_stored_rows(target, [(entry, row) for entry, row, _ in rows], keys)
        for (entry, row, needs_key), row_key in zip(rows, keys, strict=True):
            try:
                if needs_key and is_by_fields:
                    raise ValueError(
                        f"the record has only its key, but {target.rows_name} are identified by the field "
                        f"{', '.join(target.keys)}, which has differed from the key in other records. {_DELETING}"
                    )
                changes.append(change_of(target, entry, row, row_key, nulls[entry.record.topic]))
            except ValueError as error:
                errors[id(entry)] = error
        refused = [(entry.record, errors[id(entry)]) for entry in entries if id(entry) in errors]
        return Identified(changes, refused, is_by_fields)

    def without_outdated(self, identified: Identified, outdated: set[int]) -> list[Change]:
        """Omit the changes that would overwrite a newer record, given the result of `MovedKeys.find`."""
        return [
            change
            for change in identified.changes
            if id(change.record) not in outdated
            or change.key is None
            or identified.is_by_fields
            or change.target.table.fullname in self._unfit
        ]

    def has_contradicting_row(self, target: Target, entries: list[RowEntry]) -> bool:
        """Return whether the table has the row of an entry whose fields contradict its key."""
        if self.is_record_key(target):
            return False
        self._adopt_stored_keys(target, entries)
        doubts = []
        for entry in entries:
            with suppress(ValueError):
                row = target.row_of(entry)
                if None not in map(row.get, target.keys) and (key := self._key_in_doubt(target, entry, row)):
                    doubts.append((entry, row, key))
        for entry, _ in _contradicted(target, doubts):
            row = target.row_of(entry)
            self._adopt_stored_rows(target, [(entry, row)], [True])
            matches = target.equality.matches(row)
            with suppress(ValueError), self._database.transaction() as connection:
                if connection.scalar(sa.select(1).where(*matches).limit(1)):
                    self._unkeyed.add(target.table.fullname)
                    return True
        return False

    def check_option(self, target: Target) -> None:
        """Raise `ConnectorError` if the `key` option cannot identify the table's rows."""
        if self._key is not None and not target.has_named_key:
            raise ConnectorError(
                f"key={self._key!r} is not a unique column of table {target.table.fullname!r}. Add a unique index, "
                "drop the table to have it written again, or remove key= (--key)"
            )

    def is_unkeyed(self, target: Target) -> bool:
        """Return whether earlier records have shown that record keys do not identify the table's rows."""
        return target.table.fullname in self._unkeyed

    def is_selected_by_key(self, target: Target, entry: RowEntry) -> bool:
        """Return whether an entry's record key selects its row, and no field is known to override such keys."""
        if self.is_unkeyed(target) or len(key := key_fields(target, entry)) < len(target.keys):
            return False
        fields = target.by_column(entry.fields or {})
        return all(fields.get(name) is None or str(fields[name]) == str(key[name]) for name in key)

    def is_record_key(self, target: Target) -> bool:
        """Return whether the sink created the key column to hold the record key."""
        return self._key is None and target.is_inferred and target.keys in ([KEY], [ALTERNATE_KEY])

    def _key_in_doubt(self, target: Target, entry: RowEntry, row: Fields) -> Fields:
        """For a row whose fields have all key columns, return the record key if it is spelled differently."""
        if entry.key in (None, {}) or not target.keys:
            return {}
        if len(target.keys) == 1 and entry.key == str(row[target.keys[0]]):
            return {}
        key: Fields = {}
        with suppress(ValueError):
            key = target.converted(key_fields(target, entry))
        if len(key) < len(target.keys):
            self._unfit.add(target.table.fullname)
        return {name: value for name, value in key.items() if value is not None and value != row[name]}

    def _check_keys(self, target: Target, entries: list[RowEntry]) -> None:
        """Raise `ConnectorError` for keys that the table cannot tell apart."""
        table, keys = target.table.fullname, set(target.keys)
        if not keys and not all(entry.is_event for entry in entries if entry.key not in (None, {})):
            self._unkeyed.add(table)
        for entry in entries if keys and not target.has_named_key else ():
            if not isinstance(entry.key, dict) or entry.key.keys() == keys:
                continue
            key = target.by_column(entry.key_in(target.keys))
            extra = [name for name, value in key.items() if name not in keys and value is not None]
            if not extra or keys.isdisjoint(key):
                continue
            versions = key_versions(entry.record)
            added = [name for name in extra if versions and name in versions.added]
            advice = f". {_CHANGED_KEY}" if is_change(entry.record.headers) else ""
            raise ConnectorError(
                f"the key {json_text(key):.100} has the field {(added or extra)[0]!r}, which is not in the primary "
                f"key of table {table!r}, so different keys would share a row. Add it to the primary key, or set "
                f"key={','.join(target.keys)!r} to ignore it{advice}"
            )

    def _has_lost_key(self, target: Target, entry: RowEntry) -> bool:
        """Return whether the source has renamed its only key column, which would then get the whole key as JSON."""
        is_from_source = target.is_inferred and self._key is None and len(target.keys) == 1
        return is_from_source and _has_changed_key(target, entry)

    def _adopt_stored_keys(self, target: Target, entries: list[RowEntry]) -> None:
        """Give entries the spelling of their key that the text key columns already have, if any."""
        for name in target.keys:
            if isinstance(target.types[name], sa.String):
                self._adopt_stored_values(target, name, entries)

    def _adopt_stored_values(self, target: Target, name: str, entries: list[RowEntry]) -> None:
        column = target.table.columns[name]
        choices = [
            (entry, options) for entry in entries if (options := _stored_spellings(target, name, entry))
        ]
        wanted = list({spelling for _, spellings in choices for spelling in spellings})
        if not wanted:
            return
        stored: set[str] = set()
        with self._database.transaction() as connection:
            for start in range(0, len(wanted), _LOOKUPS_MAX):
                some = wanted[start : start + _LOOKUPS_MAX]
                stored.update(connection.scalars(sa.select(column).where(column.in_(some))))
        for entry, spellings in choices:
            own: Any = entry.key
            if isinstance(own, dict) and name in own:
                chosen = next((spelling for spelling in spellings if spelling in stored), spellings[0])
                complete: Any = entry.key_in(target.keys)  # which would otherwise replace the spelling later
                entry.key = {**complete, name: chosen}
                stored.add(chosen)
                continue
            if isinstance(own, dict) and column.name not in target.by_column(own):
                own = json_text(own)
            entry.key = next((spelling for spelling in spellings if spelling in stored), own)
            if isinstance(entry.key, str):
                stored.add(entry.key)

    def _adopt_stored_rows(
        self, target: Target, rows: list[tuple[RowEntry, Fields]], keys: list[object | None]
    ) -> None:
        """Give rows the key that a SQLite table has in another spelling, or that the batch has first."""
        if not target.spellings:
            return
        columns = target.table.columns
        query = sa.select(*(columns[name] for name in target.spellings)).where(
            *(
                columns[name].in_(sa.bindparam(f"k{at}", expanding=True))
                for at, name in enumerate(target.keys)
            )
        )
        chosen: dict[object, Fields] = {}
        with self._database.transaction() as connection:
            for (entry, row), key in zip(rows, keys, strict=True):
                if key is not None and key not in chosen:
                    given = {**key_fields(target, entry), **target.by_column(entry.fields or {})}
                    choices = {name: [row[name]] for name in target.keys}
                    for name, spellings in target.spellings.items():
                        choices[name] = spellings(row[name]) + [given[name]] * isinstance(
                            given.get(name), str
                        )
                    result = connection.execute(
                        query, {f"k{at}": some for at, some in enumerate(choices.values())}
                    )
                    own, stored = tuple(map(row.get, target.spellings)), list(map(tuple, result))
                    values = stored[0] if stored and own not in stored else own
                    chosen[key] = dict(zip(target.spellings, values, strict=True))
                row.update(chosen.get(key, {}))


def missing_key(target: Target) -> str:
    """Return the end of an error message about a table without a key."""
    unique = [name for index in target.unique_indexes for name in index if name and len(index) == 1]
    remedy = f"Set key={unique[0]!r}" if unique else "Add one"
    return (
        f"table {target.table.fullname!r} has no primary key. {remedy} to keep one row for each key, or pass "
        "--key-ignore (key_ignore=True) to append the records"
    )


def _with_advice(error: ValueError, advice: str) -> ValueError:
    kind = ColumnTypeError if isinstance(error, ColumnTypeError) and advice != _CHANGED_KEY else ValueError
    return kind(f"{error}. {advice}") if advice else error


def key_fields(target: Target, entry: RowEntry) -> Fields:
    """Return the values that an entry's record key has for the key columns, before their conversion."""
    key = entry.key_in(target.keys)
    if isinstance(key, dict):
        fields = target.by_column(key)
        if not key or not fields.keys().isdisjoint(target.keys):
            return {name: fields[name] for name in target.keys if name in fields}
        key = json_text(key)
    if key is None or len(target.keys) != 1 or entry.is_none_group:
        return {}
    [name] = target.keys
    return target.binary_key(entry.record) or {
        name: int(key) if isinstance(target.types[name], sa.Integer) and _INTEGER.fullmatch(key) else key
    }


def _fill(target: Target, entry: RowEntry, row: Fields) -> Fields:
    """Complete a row's key columns from the record key, and return the values that differ from the row's.

    Raises:
        ValueError: The record has a key, but it does not complete the row.
    """
    if entry.key in (None, {}):
        return {}
    key = target.converted(key_fields(target, entry))
    differing = {}
    for name in target.keys:
        if row.get(name) is None:
            row[name] = key.get(name)
        elif key.get(name) not in (None, row[name]):
            differing[name] = key[name]
    if missing := ", ".join(name for name in target.keys if row[name] is None):
        if entry.is_none_group:
            raise ValueError(_NONE_GROUP)
        raise ValueError(f"the record has no value for {missing}, which identifies {target.rows_name}")
    return differing


def _has_changed_key(target: Target, entry: RowEntry) -> bool:
    """Return whether an imported row lacks a key column of the table."""
    has_whole_keys = target.keys in ([KEY], [ALTERNATE_KEY])
    if has_whole_keys or not (is_change(entry.record.headers) and isinstance(entry.key, dict)):
        return False
    return not target.by_column({**entry.key, **(entry.fields or {})}).keys() >= set(target.keys)


def _contradicted(
    target: Target, doubts: list[tuple[RowEntry, Fields, Fields]]
) -> list[tuple[RowEntry, Fields]]:
    """Of entries with their rows and differently spelled keys, return those whose keys really differ."""
    keys = target.equality.keys_of([fields for _, row, key in doubts for fields in (row, {**row, **key})])
    return [(entry, key) for at, (entry, _, key) in enumerate(doubts) if keys[2 * at] != keys[2 * at + 1]]


def _difference(entry: RowEntry, key: Fields) -> str:
    return f"the key {json_text(entry.key):.100} differs from the record's {', '.join(key)}"


def _stored_spellings(target: Target, name: str, entry: RowEntry) -> list[str]:
    """Return the strings that a text key column may have for an entry, or nothing if it can only have one."""
    key, record, is_only = entry.key, entry.record, len(target.keys) == 1
    if isinstance(key, str) and is_only:
        spellings = key_spellings(record) if record.headers else [key]
        if target.has_quoted_keys and (is_typed_string(key.encode()) or record.key[:1] == b'"'):
            return [key, *spellings, f'"{key}"']
        return spellings if spellings[0] == key and len(spellings) > 1 else []
    if not isinstance(key, dict) or not key:
        return []
    if name in key:
        if key[name] is None or not record.headers:
            return []
        values = [version[name] for version in (key, *entry.all_keys()[::-1]) if name in version]
        parts = [part if isinstance(part, str) else json_text(part) for part in values]
        return parts if len(set(parts)) > 1 else []
    versions = entry.all_keys()[::-1]
    is_whole = is_only and not any(name in version for version in versions)
    return (
        list(map(json_text, versions))
        if is_whole and (len(versions) > 1 or name in target.by_column(key))
        else []
    )
