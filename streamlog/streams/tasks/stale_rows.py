"""Delete the rows that an earlier version of a program has left in an output, as their keys change.

A filter or join emits nothing for a change if neither the old nor the new row has a result. That is right only if the
output was written by the same steps. `deployment/outdated_outputs.py` finds the steps for which it was not.
"""

from collections.abc import Container

from streamlog.streams.rows.batch import RowBatch, joined
from streamlog.streams.rows.topology import Operate
from streamlog.values.keys import text_of


class StaleRowDeletion:
    """Wraps the operator of a table step, and adds a tombstone for a change that it omits."""

    def __init__(self, operate: Operate, output_keys: Container[bytes] | None) -> None:
        """Wrap an operator. `output_keys` has the `text_of` each key in the output, or is None if they are unknown."""
        self._operate = operate
        self._output_keys = output_keys
        self._corrected: set[bytes] = set()
        """The keys whose earlier rows have been replaced or deleted."""

    def __call__(self, *inputs: RowBatch | None) -> RowBatch | None:
        results: RowBatch | None = self._operate(*inputs)
        emitted = set(results.keys if results else ())
        if self._output_keys is not None:
            self._corrected.update(key for key in emitted if key and text_of(key) in self._output_keys)
        parts = []
        for rows in filter(None, inputs):
            stale = rows.where([key not in emitted and self._needs_tombstone(key) for key in rows.keys])
            if stale:
                nothing: list[bytes | None] = [None] * len(stale)
                parts.append(RowBatch(stale.keys, nothing, nothing, stale.timestamps, stale.order))
        if not parts:
            return results
        olds = [None] * sum(map(len, parts))
        if results:
            parts.append(results)
            olds += results.olds or [None] * len(results)
        changes = joined(parts)
        changes.olds = olds
        return changes.at(sorted(range(len(changes)), key=changes.order.__getitem__))

    def _needs_tombstone(self, key: bytes | None) -> bool:
        if self._output_keys is None:
            return True
        if key is None or key in self._corrected or text_of(key) not in self._output_keys:
            return False
        self._corrected.add(key)
        return True
