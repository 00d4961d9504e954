"""Execute row changes, and find those that the database rejects."""

from collections.abc import Callable, Iterator
from typing import Any, Final

from msgspec.structs import replace

from streamlog.connectors.databases.databases import Database, RowConflictError
from streamlog.connectors.databases.entries import Fields
from streamlog.connectors.databases.row_changes import (
    DELETE,
    INSERT,
    MERGE,
    MOVE,
    TRUNCATE,
    UPDATE,
    UPSERT,
    Change,
    runs,
)
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.tables import Target
from streamlog.connectors.running.refusals import Refusal

ROWS_MIN: Final = 50
"""The smallest batch to write as columns. Fewer rows are written just as fast one by one."""
KEYS_MAX: Final = 500
"""The maximum number of keys in one condition."""

type _Failure = tuple[Change, ValueError]


class RowWriter:
    """Apply changes within one transaction."""

    def __init__(self, database: Database, connection: Any) -> None:
        self._database = database
        self._connection = connection
        self._upserts: dict[tuple[object, ...], Any] = {}
        self._applied: list[Change] = []
        self._new: set[int] = set()
        """The `id` of each upsert that failed while its row did not exist."""
        self._is_restarted = False
        self._depth = 0

    def apply(self, changes: list[Change]) -> None:
        """Apply changes in the given order."""
        for run in runs(changes):
            target, operation = run[0].target, run[0].operation
            if operation == TRUNCATE:
                self._connection.execute(sa.delete(target.table))
            elif operation in (MOVE, UPDATE):
                for change in run:
                    self._update(
                        target,
                        target.equality.matches(change.row),
                        change.new_key or _settable(target, change.row),
                    )
            elif operation == MERGE:
                self._merge(target, [change.row for change in run])
            elif operation == UPSERT and any(target.constraints.triggers):
                self._update_or_upsert(target, [change.row for change in run])
            elif operation == DELETE:
                self._delete(target, [change.row for change in run])
            else:
                self._write(target, [change.row for change in run], operation == UPSERT)
            for sequence in target.constraints.sequences if operation != DELETE else ():
                rows = (change.new_key or change.row for change in run)
                sequence.advance(self._connection, (row.get(sequence.column) for row in rows))

    def write_columns(self, target: Target, columns: dict[str, list[Any]]) -> None:
        """Insert or upsert the result of `table_columns`."""
        if self._can_copy(target, bool(target.keys)):
            self._database.copy(self._connection, target.table, columns, target.keys)
        else:
            rows = [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]
            self._write(target, rows, bool(target.keys))
        for sequence in target.constraints.sequences:
            sequence.advance(self._connection, columns.get(sequence.column, ()))

    def _can_copy(self, target: Target, is_upsert: bool) -> bool:
        return self._database.can_copy and (is_upsert or target.constraints.allows_copy)

    def apply_valid(self, changes: list[Change]) -> list[Refusal]:
        """Apply the changes that the database accepts, and return the records of the others.

        A change that conflicts with other rows is retried after the rest, unless a later one has replaced it.
        It is rejected if the later one has replaced it only in part.
        """
        failures = self._bisect(changes)
        failed = {id(change) for change, _ in failures}
        position = {id(change): index for index, change in enumerate(changes)}
        last_applied = {
            (change.target, TRUNCATE if change.operation == TRUNCATE else (change.key,)): index
            for index, change in enumerate(changes)
            if id(change) not in failed and (change.key is not None or change.operation == TRUNCATE)
        }
        last_inserted = {change.target: at for at, change in enumerate(changes) if change.operation == INSERT}
        rejected: list[_Failure] = []
        is_reversed = False
        while True:
            pending: list[_Failure] = []
            for change, error in failures:
                if change.operation == TRUNCATE or not isinstance(error, RowConflictError):
                    rejected.append((change, error))
                elif last_applied.get((change.target, TRUNCATE), -1) < position[id(change)]:
                    pending.append((change, error))
            # Alternate the direction, so that a chain of references resolves in two passes.
            pending.sort(key=lambda failure: position[id(failure[0])], reverse=is_reversed)
            failures, has_progress = [], False
            for change, error in pending:
                if (last := last_applied.get((change.target, (change.key,)), -1)) > position[id(change)]:
                    kept = change.row.keys() - changes[last].row.keys()
                    if changes[last].operation != DELETE and kept:
                        rejected.append((change, error))
                    continue
                if id(change) in self._new and last_inserted.get(change.target, -1) > position[id(change)]:
                    change.operation = INSERT  # it must not overwrite a row whose key was generated since
                if failure := self._bisect([change]):
                    failures += failure
                    continue
                has_progress = True
                if change.key is not None:
                    last_applied[change.target, (change.key,)] = position[id(change)]
            if not has_progress:
                if self._is_restarted and not rejected and not failures:
                    raise ConnectionError("the database rolled back the transaction")
                rejected = sorted(rejected + failures, key=lambda failure: position[id(failure[0])])
                return [(change.record, error) for change, error in rejected]
            is_reversed = not is_reversed

    def _bisect(self, changes: list[Change]) -> list[_Failure]:
        error = self._attempt(lambda: self.apply(changes))
        if error is None:
            self._applied += changes
            return []
        if len(changes) == 1:
            [change] = changes
            if change.operation in (UPSERT, MERGE) and not self._is_restarted:
                if self._attempt(lambda: self._require(change.target, change.row)):
                    self._new.add(id(change))
                elif change.operation == UPSERT and not self._bisect([replace(change, operation=MERGE)]):
                    return []  # only the default of an omitted column was invalid
            return [(change, error)]
        half = len(changes) // 2
        return [*self._bisect(changes[:half]), *self._bisect(changes[half:])]

    def _attempt(self, write: Callable[[], object]) -> ValueError | None:
        """Call `write` under a savepoint. If the database rejects a row, undo the call and return the error."""
        execute, failure = self._connection.exec_driver_sql, None
        self._depth += 1
        savepoint = f"SAVEPOINT streamlog_{self._depth}"
        execute(savepoint)
        try:
            with self._database.errors():
                write()
        except ValueError as error:
            failure = error
            if self._database.has_rolled_back(self._connection):
                # This transaction only serves to find the other rejections.
                self._is_restarted = True
                self._database.begin(self._connection)
                self.apply(self._applied)
                return ValueError(str(error))
            execute(f"ROLLBACK TO {savepoint}")
        finally:
            self._depth -= 1
        execute(f"RELEASE {savepoint}")
        return failure

    def _delete(self, target: Target, rows: list[Fields]) -> None:
        if not target.keys:
            return
        if self._database.deletes_by_list and not target.equality.casts:
            for condition in self._key_lists(target, rows):
                self._connection.execute(sa.delete(target.table).where(condition))
            return
        parameters = [
            {f"streamlog_key_{index}": row[name] for index, name in enumerate(target.keys)} for row in rows
        ]
        self._connection.execute(sa.delete(target.table).where(*target.equality.matches({})), parameters)

    def _key_lists(self, target: Target, rows: list[Fields]) -> Iterator[Any]:
        """Yield conditions that together select the rows. The keys must need no cast or collation."""
        columns = sa.tuple_(*(target.table.columns[name] for name in target.keys))
        for start in range(0, len(rows), KEYS_MAX):
            yield columns.in_(
                [tuple(row[name] for name in target.keys) for row in rows[start : start + KEYS_MAX]]
            )

    def _exists(self, *conditions: Any) -> bool:
        return bool(self._connection.scalar(sa.select(1).where(*conditions)))

    def _update(self, target: Target, conditions: list[Any], values: Fields) -> bool:
        """Update the row that meets the conditions, and return whether it exists. A trigger may skip it."""
        if values and self._execute(target, sa.update(target.table).where(*conditions), [values]).rowcount:
            return True
        return bool(not values or target.constraints.triggers) and self._exists(*conditions)

    def _require(self, target: Target, row: Fields) -> None:
        """Raise `ValueError` unless the table has a row with this key."""
        if not self._exists(*target.equality.matches(row)):
            raise ValueError(f"the database generates another {', '.join(target.keys)} than the record has")

    def _execute(self, target: Target, statement: Any, rows: list[Fields]) -> Any:
        """Execute an INSERT or UPDATE that sets the columns which all of the rows have."""
        if not all(map(str.isidentifier, rows[0])):  # SQLAlchemy 2.0 binds `a b` and `a_b` to one value
            aliases = {name: f"streamlog_{index}" for index, name in enumerate(rows[0])}
            types = {name: target.table.columns[name].type for name in aliases}
            statement = statement.values(
                {name: sa.bindparam(aliases[name], type_=types[name]) for name in aliases}
            )
            rows = [{aliases[name]: value for name, value in row.items()} for row in rows]
        return self._connection.execute(statement, rows)

    def _write(self, target: Target, rows: list[Fields], is_upsert: bool) -> None:
        names = target.written_columns(rows[0])
        if names and len(rows) >= ROWS_MIN and self._can_copy(target, is_upsert):
            columns = {name: [row.get(name) for row in rows] for name in names}
            self._database.copy(self._connection, target.table, columns, target.keys if is_upsert else [])
            return
        upsert = None
        if is_upsert:
            signature = (target, *names)
            if signature not in self._upserts:
                self._upserts[signature] = self._database.upsert(target.table, target.keys, names)
            upsert = self._upserts[signature]
        if target.computed_keys:
            rows = [{name: row.get(name) for name in names} for row in rows]
        has_other_index = [index.keys() for index in target.unique_indexes] not in ([], [set(target.keys)])
        if is_upsert and not self._database.can_upsert(names, has_other_index):
            insert = sa.insert(target.table)
            if len(rows) == 1 or self._attempt(lambda: self._execute(target, insert, rows)):
                self._merge(target, rows)
        else:
            statement = self._database.insert(target.table) if upsert is None else upsert
            self._execute(
                target, self._database.for_many_rows(statement) if len(rows) > 1 else statement, rows
            )

    def _merge(self, target: Target, rows: list[Fields]) -> None:
        """Update or else insert each row. A row with another value in an identity column fails to be inserted."""
        insert = self._database.insert(target.table)
        for row in rows:
            values = {name: row.get(name) for name in target.written_columns(row)}
            if not self._update(target, _same_row(target, row), _settable(target, values)):
                self._execute(target, insert, [values])
            if target.computed_keys:
                self._require(target, row)

    def _update_or_upsert(self, target: Target, rows: list[Fields]) -> None:
        """Keep existing rows away from a BEFORE INSERT trigger. It may still give a new row an existing key."""
        can_list = self._database.can_list_keys and not target.equality.casts
        if can_list and len(rows) > 1 and not any(map(self._exists, self._key_lists(target, rows))):
            self._write(target, rows, is_upsert=True)
            return
        for row in rows:
            values = {name: row.get(name) for name in target.written_columns(row) if name not in target.keys}
            if not self._update(target, _same_row(target, row), _settable(target, values)):
                self._write(target, [row], is_upsert=True)


def _same_row(target: Target, row: Fields) -> list[Any]:
    """Return the conditions that select the row with the same key and the same values in identity columns."""
    same = [target.table.columns[name] == row[name] for name in target.identities & row.keys()]
    return target.equality.matches(row) + same


def _settable(target: Target, row: Fields) -> Fields:
    """Return the values that an UPDATE can set."""
    fixed = target.identities | target.computed
    return {name: value for name, value in row.items() if name not in fixed}
