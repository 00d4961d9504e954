"""Compare the result of a query with what DuckDB computes from the same events."""

from pathlib import Path
from typing import Any

import duckdb

from benchmarks.nexmark.queries import Query

_MACROS = (
    "date_format(stamp, pattern) AS strftime(stamp, CASE pattern WHEN 'HH:mm' THEN '%H:%M' "
    "WHEN 'yyyy-MM-dd' THEN '%Y-%m-%d' END)",
    "split_index(whole, mark, n) AS string_split(whole, mark)[n + 1]",
    "count_char(whole, letter) AS length(whole) - length(replace(whole, letter, ''))",
)


class Checker:
    """A connection to the DuckDB file of a workload."""

    def __init__(self, database: Path) -> None:
        self._database = duckdb.connect(database, read_only=True, config={"threads": 1})
        for macro in _MACROS:
            self._database.execute(f"CREATE TEMP MACRO {macro}")

    def close(self) -> None:
        self._database.close()

    def expected(self, query: Query) -> Any:
        """Return DuckDB's result as an Arrow table."""
        return self._database.sql(query.reference or query.select).to_arrow_table()

    def problem(self, query: Query, result: Any) -> str | None:
        """Describe how a result, given as an Arrow table, is wrong. Return None if it is right."""
        database = self._database
        database.register("given", result)
        database.execute(f"CREATE OR REPLACE TEMP VIEW reference AS {query.reference or query.select}")
        types = {name: type for name, type, *_ in database.sql("DESCRIBE reference").fetchall()}
        if sorted(types) != sorted(result.column_names):
            return f"the columns are {result.column_names}, not {list(types)}"
        columns = ", ".join(f"{_comparable(name, type)} AS {name}" for name, type in types.items())
        where = f"WHERE {query.window_id} >= 0" if query.window_id else ""
        actual, expected = (
            f"WITH result AS (SELECT {columns} FROM {source} {where}) {query.checked}"
            for source in ("given", "reference")
        )
        counts = self._summary(actual), self._summary(expected)
        if not counts[1][0]:
            return "DuckDB's result is empty, so there are too few events to check it"
        if counts[0] != counts[1]:
            return (
                f"{counts[0][0]} rows, expected {counts[1][0]}; "
                f"unexpected: {self._excess(actual, expected)}; missing: {self._excess(expected, actual)}"
            )
        if query.candidates is not None:
            names = ", ".join(database.sql(query.candidates).columns)
            if excess := self._excess(f"SELECT {names} FROM given", query.candidates):
                return f"not in the input: {excess}"
        return None

    def _summary(self, select: str) -> Any:
        """Return the number of rows and a checksum that is independent of their order."""
        return self._database.sql(f"SELECT COUNT(*), SUM(hash(rows)) FROM ({select}) AS rows").fetchall()[0]

    def _excess(self, select: str, other: str) -> list[Any]:
        return self._database.sql(f"({select}) EXCEPT ALL ({other}) LIMIT 2").fetchall()


def _comparable(name: str, type: str) -> str:
    """Convert a column to DuckDB's type. Quotients are rounded, because their last bit may differ."""
    if type == "DOUBLE":
        return f"round(CAST({name} AS DOUBLE) * 1024) / 1024"
    return f"CAST({name} AS {'DECIMAL(18, 3)' if type.startswith('DECIMAL') else type})"
