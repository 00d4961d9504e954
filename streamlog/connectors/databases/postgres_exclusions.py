"""Keep a captured column excluded when a migration renames it.

A column is excluded if its name is listed, or if its number (`attnum`) has ever had a listed name. Those numbers are
stored in the position, and also in the topic of `flow_registry`, so that they outlive a reset:

    position["excluded"]                        {"16385": {"4": "password"}}    by table OID and column number
    excluded:SYSTEM IDENTIFIER:DATABASE:OID     {"4": "password"}

A column that is dropped, added again and renamed has a new number and a new name. So if a table has lost an excluded
column and gained another since the source last looked, the source stops.

The change log has names but no numbers. Its columns are in the order of their numbers, and omit those that had been
dropped by then, which is unknown. So an index has a range of possible numbers, and a doubtful column is excluded.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.errors import AuthorizationError, ConnectorError
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.running.excluded_columns import ExcludedColumns

FIELD: Final = "excluded"
_DATABASE: Final = "SELECT system_identifier::text || ':' || current_database() FROM pg_control_system()"
_NAMES: Final = (
    "SELECT attnum::text, attname, attisdropped FROM pg_attribute WHERE attrelid = %s AND attnum > 0"
)
_DROPPED: Final = """
SELECT attnum::text FROM pg_attribute WHERE attrelid = %s AND attisdropped AND age(xmin) >= age(%s::text::xid)
"""
"""The columns that a transaction or an older one has dropped."""

Names = dict[str, str]
"""The names of a table's columns by number."""


class Exclusions:
    """The excluded columns of one run of a source."""

    def __init__(
        self, listed: ExcludedColumns, connection: Any, cluster: Cluster | None, position: Mapping[str, Any]
    ) -> None:
        self._listed = listed
        self._connection = connection
        self._cluster = cluster
        self.stored: dict[str, Names] = position.get(FIELD, {})
        """The value for the position's `FIELD`. It is replaced instead of modified."""
        layouts = dict(zip(position.get("oids", ()), position.get("layouts", ()), strict=False))
        self._last_names: dict[str, Names] = {str(oid): layout["columns"] for oid, layout in layouts.items()}
        self._latest: dict[int, tuple[Names, int]] = {
            oid: (layout["columns"], max(map(int, layout.get("versions") or layout["columns"]), default=0))
            for oid, layout in layouts.items()
        }
        """The latest result of `_columns` for each table."""
        self._registered: Mapping[bytes | None, bytes | None] = {}
        self._prefix = ""
        if listed and cluster is not None:
            self._prefix = f"{FIELD}:{connection.execute(_DATABASE).fetchone()[0]}:"
            with suppress(AuthorizationError):
                self._registered = latest_values(cluster)

    def current(self, oid: int, table: str) -> dict[str, str]:
        """Return the listed name of each excluded column that a table has now, by its present name."""
        if not self._listed:
            return {}
        names, _ = self._columns(oid, table)
        return {
            names[number]: name for number, name in self._note(oid, table, names).items() if number in names
        }

    def listed_names(self, oid: int, table: str) -> list[str]:
        """Return the listed names that a table has ever had. The log may still have a column that was dropped."""
        return list(self._note(oid, table, self._columns(oid, table)[0]).values())

    def in_log(
        self,
        oid: int,
        table: str,
        columns: Sequence[str],
        keys: Collection[int],
        published: Names,
        transaction_id: int | None,
    ) -> list[str]:
        """Return the excluded ones of a definition in the log. `published` has the columns that the log reports now."""
        if not self._listed:
            return []
        names, count = self._columns(oid, table)
        excluded = self._note(oid, table, names)
        dropped = {number for (number,) in self._connection.execute(_DROPPED, [oid, transaction_id])}
        earlier = self._last_names.get(str(oid), {})
        # A column that exists now, and has a lower number, preceded it in every definition.
        certain = sorted(int(number) for number in published if number in names)
        found = []
        previous = 0  # the number of the last column that its name has identified
        for index, column in enumerate(columns):
            last = certain[index] if index < len(certain) else count
            numbers = [str(number) for number in range(index + 1, last + 1)]
            named = [number for number in numbers if column in (names.get(number), earlier.get(number))]
            if self._listed.matches(column, table):
                found.append(column)
                later = [number for number in numbers if int(number) > previous and number not in dropped]
                # Unless its number is known, it was added and renamed between two lookups.
                if known := [number for number in later if excluded.get(number) == column]:
                    # The known number may belong to a column that has taken the name since.
                    end = min((int(number) for number in known if number in names), default=0)
                    later = [number for number in later if int(number) < end and number not in published]
                renamed = {number: column for number in later if names.get(number) not in columns}
                excluded = self._note(oid, table, renamed)
                continue
            previous = int(named[0]) if len(named) == 1 else previous
            if index in keys and not named:  # an excluded column is rarely a key
                named = [number for number in numbers if number in names and number not in excluded]
            if column in map(names.get, excluded) or not excluded.keys().isdisjoint(named or numbers):
                found.append(column)
        return found

    def _columns(self, oid: int, table: str) -> tuple[Names, int]:
        """Return a table's columns, and the highest number that it has ever used.

        Raises:
            ConnectorError: A new column may have replaced an excluded one.
        """
        rows = self._connection.execute(_NAMES, [oid]).fetchall()
        names = {number: name for number, name, is_dropped in rows if not is_dropped}
        before, count = self._latest.get(oid, (names, len(rows)))
        excluded = self._note(oid, table, names)
        lost = [name for number, name in excluded.items() if number in before and number not in names]
        gained = [name for number, name in names.items() if int(number) > count and number not in excluded]
        if lost and gained:
            raise ConnectorError(
                f"table {table!r} has lost the excluded column {lost[0]!r} and gained {', '.join(map(repr, gained))}, "
                "which may have replaced it. Exclude that too. If it may be copied, remove it from the list after the "
                "next run, and the table is read again"
            )
        if len(rows) >= count:  # the transaction of a snapshot may see an earlier state
            self._latest[oid] = names, len(rows)
        return names, len(rows)

    def _note(self, oid: int, table: str, names: Names) -> Names:
        """Store the numbers that have a listed name in `names`, and return all that have ever had one."""
        key = f"{self._prefix}{oid}".encode()
        registered = msgspec.json.decode(self._registered.get(key) or b"{}", type=Names)
        known = {**registered, **self.stored.get(str(oid), {})}
        for seen in (registered, self._last_names.get(str(oid), {}), names):
            known |= {number: name for number, name in seen.items() if self._listed.matches(name, table)}
        if known:
            self.stored = {**self.stored, str(oid): known}
        if known != registered and self._cluster is not None:
            value = msgspec.json.encode(known)
            with suppress(AuthorizationError):
                write_values(self._cluster, {key: value})
            self._registered = {**self._registered, key: value}
        return {number: name for number, name in known.items() if self._listed.matches(name, table)}
