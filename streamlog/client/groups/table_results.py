"""Reject a result of a `process` handler that has two meanings if the output is a table.

None deletes a row in `write`, but from a handler it means that there is no output. A list is several outputs.
"""

from collections.abc import Callable
from typing import Any

from streamlog.errors import ConfigError
from streamlog.record import Record


class TableResults:
    """The checks of one run whose default output is a table.

    Args:
        topic: The name of the table.
        is_value: Returns whether an output is a plain value, which gets the key of the input record.
        is_row: Returns whether the table accepts a value.
        has_row: Returns whether the table has a row with the key of an input record.
    """

    def __init__(
        self,
        topic: str,
        is_value: Callable[[Any], bool],
        is_row: Callable[[Any], bool],
        has_row: Callable[[Record], bool],
    ) -> None:
        self._topic = topic
        self._is_value = is_value
        self._is_row = is_row
        self._has_row = has_row

    def check(self, record: Record, result: Any) -> None:
        """Raise ConfigError if the handler's result for a record is ambiguous."""
        if result is None:
            if record.value is None and record.key is not None and self._has_row(record):
                raise self._ambiguous(
                    f"None for the tombstone of {record.key!r:.80}, which has a row in {self._topic!r}; to delete "
                    "the row, return (record.key, None), and to keep it, return []"
                )
        elif type(result) in (list, set, frozenset) and self._is_row_and_rows(result):
            raise self._ambiguous(
                f"a {type(result).__name__} of {len(result)} values, which can be one row of {self._topic!r} or "
                "several outputs; to store one row, return (record.key, row), and to write them in turn, yield them"
            )

    def _is_row_and_rows(self, result: Any) -> bool:
        """Return whether the table accepts both a collection and its items, which would replace each other."""
        are_values = len(result) > 1 and all(map(self._is_value, result))
        return are_values and self._is_row(result) and all(map(self._is_row, result))

    def _ambiguous(self, problem: str) -> ConfigError:
        return ConfigError(f"the handler returned {problem}", option="handler", is_mistake=True)
