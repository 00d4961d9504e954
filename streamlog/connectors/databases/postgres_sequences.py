"""Advance the sequences of a PostgreSQL table past the IDs that a sink has copied into it.

Otherwise the next row that an application inserts gets an ID that is taken. MySQL and SQLite do this themselves.
"""

from collections.abc import Iterable
from decimal import Decimal
from typing import Any, Final, NamedTuple

from streamlog import pitfalls
from streamlog.connectors.databases.databases import execute_raw

SEQUENCES: Final = """
SELECT attname, CAST(CAST(seqrelid AS regclass) AS text), seqincrement, seqmin, seqmax,
  CASE WHEN has_sequence_privilege(seqrelid, 'SELECT, USAGE') THEN pg_sequence_last_value(seqrelid) END,
  has_sequence_privilege(seqrelid, 'SELECT') AND has_sequence_privilege(seqrelid, 'UPDATE'),
  format('SELECT setval(%L, %s(%I)) FROM %s', CAST(seqrelid AS regclass),
    CASE WHEN seqincrement > 0 THEN 'max' ELSE 'min' END, attname, CAST(attrelid AS regclass))
FROM pg_attribute JOIN pg_sequence ON seqrelid IN (
  SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON classid = CAST('pg_attrdef' AS regclass) AND objid = d.oid
  WHERE adrelid = attrelid AND adnum = attnum AND pg_get_expr(adbin, adrelid) ~ '^nextval'
  UNION SELECT objid FROM pg_depend WHERE refobjid = attrelid AND refobjsubid = attnum AND deptype = 'i')
WHERE attrelid = CAST(:qualified AS regclass)"""
"""The fields of `ColumnSequence`, for each identity column and each column whose default is a sequence's next value."""


class ColumnSequence(NamedTuple):
    """The sequence that generates the values of a column."""

    column: str
    name: str
    """The name as it is written in a statement."""
    increment: int
    minimum: int
    maximum: int
    reached: int | None
    """Its last value when the table was read, if it had one and the role may know it."""
    is_permitted: bool
    correction: str
    """The statement with which its owner can advance it."""

    def advance(self, connection: Any, written: Iterable[Any]) -> None:
        """Skip the values that have been written to the column. The sequence never moves back."""
        numbers = (
            value for value in written if type(value) is int or (type(value) is Decimal and value.is_finite())
        )
        taken = [int(number) for number in numbers if self.minimum <= number <= self.maximum]
        if not taken:
            return
        last, reaches = (max(taken), ">=") if self.increment > 0 else (min(taken), "<=")
        if self.reached is not None and (self.reached - last) * self.increment >= 0:
            return
        if not self.is_permitted:
            message = f"it was not advanced past the copied values of {self.column!r}, so it may generate them again"
            remedy = (
                f"Run {self.correction}, and GRANT SELECT, UPDATE ON SEQUENCE {self.name} TO the sink's role"
            )
            pitfalls.warn("sequence-not-advanced", f"sequence {self.name}", message, count=0, remedy=remedy)
            return
        # Whole steps keep sequences apart that share a range, such as odd and even IDs.
        stepped = f"last_value + ({last} - last_value) / {self.increment} * {self.increment}"
        execute_raw(
            f"SELECT setval(tableoid, {stepped}) FROM {self.name} WHERE {last} {reaches} last_value",
            connection,
        )
