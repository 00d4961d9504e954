"""Bulk-load rows into PostgreSQL with COPY, which is several times faster than INSERT.

    append:  rows --COPY--> the table
    upsert:  rows --COPY--> a temporary table --INSERT ... ON CONFLICT--> the table

The temporary table lasts as long as the connection, because creating one per batch would bloat PostgreSQL's
catalog. COPY requires psycopg 3; with other drivers the sink uses INSERT.
"""

from collections.abc import Iterable, Sequence
from typing import Any
from zlib import crc32

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.sql_types import sa


def copy_rows(
    database: Database,
    connection: Any,
    table: Any,
    names: list[str],
    rows: Iterable[Sequence[Any]],
    upsert: Any,
) -> None:
    """Load rows into a table within the connection's transaction.

    Args:
        database: The database that holds the table.
        connection: A SQLAlchemy connection with an open transaction.
        table: The SQLAlchemy table.
        names: The column names, in the order of the values in each row.
        rows: The rows to load.
        upsert: The statement that replaces rows by key, or `None` to append only.
    """
    target = database.qualified(table)
    columns = ", ".join(map(database.quoted, names))
    types = [table.columns[name].type for name in names]  # a widened column needs a new temporary table
    temporary = f"streamlog_rows_{crc32(f'{target} {columns} {types}'.encode())}"
    dialect = database.engine.dialect
    processors = (kind.dialect_impl(dialect).bind_processor(dialect) for kind in types)
    encoders = [(index, encode) for index, encode in enumerate(processors) if encode is not None]
    with connection.connection.driver_connection.cursor() as cursor:
        if upsert is not None:
            cursor.execute(
                f"CREATE TEMPORARY TABLE IF NOT EXISTS {temporary} ON COMMIT DELETE ROWS "
                f"AS SELECT {columns} FROM {target} WITH NO DATA; "
                f"DELETE FROM {temporary}",  # the transaction may have used it already
                prepare=False,
            )
        with cursor.copy(f"COPY {target if upsert is None else temporary} ({columns}) FROM STDIN") as copy:
            for row in rows:
                copy.write_row(_encoded(row, encoders) if encoders else row)
    if upsert is not None:
        staged = sa.select(*map(sa.column, names)).select_from(sa.table(temporary))
        connection.execute(upsert.from_select(names, staged))


def _encoded(row: Sequence[Any], encoders: list[tuple[int, Any]]) -> list[Any]:
    values = list(row)
    for index, encode in encoders:
        if values[index] is not None:
            values[index] = encode(values[index])
    return values
