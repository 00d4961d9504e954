"""Warn about computed keys that are equal but can have different bytes, such as 1 and 1.0."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime, time
from decimal import Decimal, InvalidOperation
from typing import TYPE_CHECKING, Any

from streamlog.runtime import WARNING, Logger
from streamlog.streams.rows.batch import types_in
from streamlog.values.keys import value_of
from streamlog.values.spellings import NumberSpellings, omitted_default

if TYPE_CHECKING:
    from streamlog.streams.program import Program


class KeyNumbers:
    """Watches the keys that one step computes in all its tasks, and warns at most once."""

    def __init__(self, step: str, program: Program | None) -> None:
        """SQL passes no `program` when it watches its own expressions."""
        self._step, self._program = step, program
        self._spellings = NumberSpellings(types_in) if program is None or program.hooks.checks_keys else None
        self._stored: list[Any] = []
        self._example: Any = None
        """A computed key, whose fields are compared with those of the stored keys in `_unchecked`."""
        self._unchecked: list[Any] = []
        self.needs_encoding = False
        """Whether a batch must be grouped by the bytes of its keys, as the store is, instead of with `==`."""

    def remember(self, stored: Iterable[bytes | None]) -> None:
        """Add some keys of a store that an earlier run has filled.

        The string "1.0" is stored like the number, so they count only once the step has computed a number.
        """
        for key in filter(None, stored) if self._spellings is not None else ():
            with suppress(UnicodeDecodeError, InvalidOperation):
                value = value_of(key)
                self._unchecked.append(value)
                self._stored.append(Decimal(value) if key[:1] == b'"' else value)
        self.check(())

    def check(self, keys: Sequence[Any]) -> None:
        """Add the keys of some rows."""
        spellings = self._spellings
        if spellings is None:
            return
        self._check_fields(keys)
        pair = spellings.conflict(keys)
        if not pair and self._stored and spellings.has_numbers:
            stored, self._stored = self._stored, []
            pair = spellings.conflict(stored)
        if not pair:
            return
        self._spellings, self.needs_encoding = None, isinstance(pair[0], (bool, datetime, time))
        if isinstance(pair[0], (datetime, time)):
            Logger("streamlog.streams").log(
                WARNING,
                "the keys of %s have times such as %s. Equal times with different UTC offsets are different "
                "keys. Convert them to UTC, for example with astimezone(timezone.utc)",
                self._step,
                pair[0],
            )
        else:
            Logger("streamlog.streams").log(
                WARNING,
                "the keys of %s have numbers such as %r and %r. Equal numbers of different types or scales can "
                "be different keys. %s",
                self._step,
                *pair,
                "CAST them to a DECIMAL with a scale"
                if self._program is None
                else "Convert them to one type and scale, for example with float() or Decimal.quantize(), "
                "and add 0 to remove the sign of -0.0",
            )

    def _check_fields(self, keys: Sequence[Any]) -> None:
        """Warn if the store has keys from before their dataclass gained a field, or stored its defaults."""
        if self._example is None:
            self._example = next((key for key in keys if key is not None), None)
        while self._example is not None and self._unchecked:
            if field := omitted_default(self._example, self._unchecked.pop()):
                self._spellings = None
                Logger("streamlog.streams").log(
                    WARNING,
                    "the keys of %s include %s, but the store has keys without that field, which are separate "
                    "groups. Rebuild the store with app.reset(), or group by a dict of the stored fields",
                    self._step,
                    field,
                )
                return
