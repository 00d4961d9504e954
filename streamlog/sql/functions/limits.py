"""Limits on the values that SQL functions create, so that a short statement cannot exhaust memory or time.

A size is checked before the value is built, wherever it can be computed in advance.
"""

from contextvars import ContextVar
from functools import wraps
from typing import Any, Final

from streamlog.client.cancellation import check_cancelled
from streamlog.errors import SqlError
from streamlog.sql.functions.signatures import Implementation
from streamlog.sql.typedefs import SqlValue

ELEMENTS_MAX: Final = 1_000_000
"""The maximum number of elements that a function generates for one row, including nested elements."""
CHARACTERS_MAX: Final = 50_000_000
"""The maximum length to which a function grows a string or BYTES value."""
WINDOWS_PER_RECORD_MAX: Final = 100_000
"""The maximum number of hopping windows that contain one record."""
STEPS_MAX: Final = 5_000_000
"""The maximum number of elements that a call with a lambda visits, including nested calls.

Creating elements and characters counts as well, at the following rates.
"""
_ELEMENTS_PER_STEP: Final = 20
_CHARACTERS_PER_STEP: Final = 1000
_INTEGER_BITS_MAX: Final = 4096

_steps: Final[ContextVar[list[int] | None]] = ContextVar("streamlog.sql.steps", default=None)
"""The steps taken so far by the outermost call with a lambda."""


def counting_steps(function: Implementation) -> Implementation:
    """Wrap a function that takes a lambda, so that nested calls cannot multiply into an endless loop."""

    @wraps(function)
    def call(*values: Any) -> Any:
        token = _steps.set(_steps.get() or [0])
        try:
            _spend(sum(len(value) for value in values if isinstance(value, (list, dict, str))))
            return function(*values)
        finally:
            _steps.reset(token)

    return call


def _spend(count: int) -> None:
    if count:
        check_cancelled()
    if steps := _steps.get():
        steps[0] += max(count, 0)
        if steps[0] > STEPS_MAX:
            raise SqlError(
                f"a lambda would process more than the limit of {STEPS_MAX:,} elements for one row"
            )


def check_elements(function: str, count: int, new: int | None = None) -> None:
    """Raise `SqlError` if `count` exceeds `ELEMENTS_MAX`. `new` is the part not checked by earlier calls."""
    if count > ELEMENTS_MAX:
        raise SqlError(
            f"{function} would create more than the limit of {ELEMENTS_MAX:,} elements for one row"
        )
    _spend((count if new is None else new) // _ELEMENTS_PER_STEP)


def check_length(function: str, length: int, new: int | None = None) -> None:
    """Raise `SqlError` if `length` exceeds `CHARACTERS_MAX`. `new` is the part not checked by earlier calls."""
    if length > CHARACTERS_MAX:
        raise SqlError(
            f"{function} would create more than the limit of {CHARACTERS_MAX:,} characters for one row"
        )
    _spend((length if new is None else new) // _CHARACTERS_PER_STEP)


class Budget:
    """The total size of the values that a lambda has returned. Lambdas can nest, which multiplies sizes."""

    def __init__(self, function: str) -> None:
        self._function = function
        self._elements = self._characters = 0

    def add(self, value: SqlValue) -> SqlValue:
        """Count a value and return it.

        Raises:
            SqlError: The values exceed a limit.
        """
        if isinstance(value, (str, bytes)):
            self._characters += len(value)
            check_length(self._function, self._characters, len(value))
        elif isinstance(value, (list, dict)):
            self._elements += len(value)
            check_elements(self._function, self._elements, len(value))
            self._add_all(value if isinstance(value, list) else [*value, *value.values()])
        elif isinstance(value, int) and value.bit_length() > _INTEGER_BITS_MAX:
            raise SqlError(f"{self._function} computed an integer of more than {_INTEGER_BITS_MAX:,} bits")
        return value

    def _add_all(self, values: list[SqlValue]) -> None:
        kinds = set(map(type, values))
        if kinds == {str}:
            length = sum(map(len, values))
            self._characters += length
            check_length(self._function, self._characters, length)
        elif kinds == {int}:
            self.add(max(map(abs, values)))
        else:
            for value in values:
                self.add(value)
