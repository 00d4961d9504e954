"""Decide which of two values that cannot be compared is the bad one, for `min_`, `max_`, `min_by` and `max_by`.

A key's first value is stored without a comparison. If it is bad, such as "n/a" among numbers, it gives way
under an error policy that skips records, which would otherwise skip all later ones.
"""

from collections.abc import Sequence
from typing import Final

from streamlog.runtime import WARNING, Logger
from streamlog.streams.rows.typedefs import Value
from streamlog.values.times import parse_timestamp

SAMPLE_VALUES: Final = 32
DISTINCT_VALUES_MIN: Final = 3
"""Fewer strings than this may all be placeholders."""
SAMPLED_BATCHES: Final = 32


class ValueSample:
    """Some of the first strings and numbers that an aggregate has got in this process."""

    def __init__(self) -> None:
        self._values: set[Value] = set()
        self._batches = 0
        self.may_discard = True
        """Whether the application's error policy skips records."""

    def add(self, column: Sequence[Value]) -> None:
        if self._batches < SAMPLED_BATCHES:
            self._batches += 1
            self._values.update(value for value in column[:SAMPLE_VALUES] if type(value) in (str, int, float))

    def discard(self, subject: object, stored: Value, new: Value) -> None:
        """Log that a stored value gives way to a new one, or raise TypeError if it must stay."""
        problem = f"{subject} cannot compare the earlier value {stored!r:.80} with {new!r:.80}"
        if not self.may_discard or self._plausibility(stored) >= self._plausibility(new):
            raise TypeError(problem) from None
        Logger("streamlog.streams").log(WARNING, "%s, and discards the earlier one", problem)

    def _plausibility(self, value: Value) -> int:
        """Rank containers lowest. Text ranks below numbers, unless it is a time or most values are text."""
        if not isinstance(value, str):
            return 0 if isinstance(value, (dict, list)) else 2
        strings = sum(type(each) is str for each in self._values)
        is_expected = strings >= DISTINCT_VALUES_MIN and 2 * strings > len(self._values)
        return 3 if is_expected or parse_timestamp(value, "") else 1
