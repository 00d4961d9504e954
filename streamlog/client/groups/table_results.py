"""Warn if a `process` handler seems to return a table's row, but its result has another meaning.

None deletes a row in `write` and `update`, but here it means that there is no output. A list is several outputs.
Programs rely on both meanings, so they cannot change for tables.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from streamlog import pitfalls
from streamlog.record import Record


class TableResults:
    """The checks of one run whose default output is a table.

    Args:
        subject: The subject of the warnings.
        is_value: Returns whether an output is a plain value, which gets the key of the input record.
        is_row: Returns whether the table accepts a value.
    """

    def __init__(self, subject: str, is_value: Callable[[Any], bool], is_row: Callable[[Any], bool]) -> None:
        self._subject = subject
        self._is_value = is_value
        self._is_row = is_row
        self._may_hold_collections = True
        self._copied_topics: set[str] = set()
        """The input topics whose keys have become keys of the table."""
        self._skipped_deletes: dict[str, Any] = {}
        """For each input topic, the key of a tombstone that had no output and has not been reported."""

    def check(self, record: Record, result: Any) -> None:
        """Examine the handler's result for a record."""
        if result is None:
            if record.value is None and record.key is not None:
                self._skipped_deletes[record.topic] = record.key
        elif type(result) in (list, set, frozenset):
            self._check_collection(result)
        elif record.topic not in self._copied_topics and self._keeps_key(record, result):
            self._copied_topics.add(record.topic)
        if record.topic in self._skipped_deletes and record.topic in self._copied_topics:
            self._warn_of_delete(record.topic)

    def _keeps_key(self, record: Record, result: Any) -> bool:
        if type(result) is tuple and len(result) == 2:
            return result[0] is record.key
        return self._is_value(result)

    def _check_collection(self, result: Any) -> None:
        if not (self._may_hold_collections and len(result) > 1 and all(map(self._is_value, result))):
            return
        self._may_hold_collections = self._is_row(result)
        # If the table rejects the items, the error explains it.
        if self._may_hold_collections and all(map(self._is_row, result)):
            pitfalls.warn(
                "result-is-not-a-row",
                self._subject,
                f"the handler returned a {type(result).__name__} of {len(result)} values, which replace each other "
                "because each is written with the record's key",
                count=0,
                remedy="To store them as one row, return (record.key, row). To write them in turn, yield them",
            )

    def _warn_of_delete(self, topic: str) -> None:
        key = self._skipped_deletes.pop(topic, None)
        if key is None:
            return  # another worker has just reported it
        pitfalls.warn(
            "result-is-not-a-row",
            self._subject,
            f"the key {key!r:.80} was deleted from {topic!r}, but the handler returned None, which deletes no row",
            count=0,
            remedy="To delete the row, return (record.key, None). To keep it, return []",
        )
