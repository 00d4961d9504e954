"""The columns of a table for which a topic has ever had a field.

An upsert sets those to NULL if its record omits them. Any other column belongs to someone else, and keeps its value.
The state is in rows of the offsets table, so it changes atomically with the positions:

    field [SCHEMA,TABLE,COLUMN] of TOPIC
    field [SCHEMA,TABLE,null] of TOPIC       the other rows cover the records that an earlier release wrote
"""

from collections.abc import Callable, Iterable, Mapping

import msgspec

from streamlog.connectors.databases.entries import RowEntry
from streamlog.connectors.databases.tables import Target


def nulled_columns(
    target: Target,
    topic: str,
    present: Iterable[str],
    rows: Mapping[str, int],
    written: Callable[[], Iterable[RowEntry]],
    new_rows: dict[str, int],
) -> set[str]:
    """Return the columns that a topic's records set to NULL by omitting them.

    Args:
        target: The table.
        topic: The topic.
        present: The columns for which its records in the current batch have fields.
        rows: The offsets table.
        written: Returns the entries that the table has received.
        new_rows: Receives the rows to store with the batch.
    """
    if not target.keys:  # its rows are never updated
        return target.nullable

    def row(column: str | None) -> str:
        return f"field {msgspec.json.encode([*target.name, column]).decode()} of {topic}"

    stored = {column for column in target.nullable if row(column) in rows}
    known = stored | target.nullable.intersection(present)
    if row(None) not in rows:
        new_rows[row(None)] = 0
        for entry in written() if known != target.nullable else ():
            if entry.fields and entry.record.topic == topic:
                known |= target.nullable.intersection(target.by_column(entry.fields))
            if known == target.nullable:
                break
    new_rows.update(dict.fromkeys(map(row, known - stored), 0))
    return known
