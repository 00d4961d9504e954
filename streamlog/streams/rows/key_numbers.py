"""Warn about computed keys that are equal but can have different bytes, such as 1 and 1.0."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal, InvalidOperation
from enum import Enum
from numbers import Number
from typing import Any
from uuid import UUID

from streamlog import pitfalls
from streamlog.streams.rows.batch import types_in
from streamlog.values.foreign_types import python_scalar
from streamlog.values.keys import value_of, written_key
from streamlog.values.spellings import NumberSpellings, omitted_default


class KeyNumbers:
    """Watches the keys that one step computes in all its tasks, until it has found a conflict."""

    def __init__(self, subject: str, is_enabled: bool = True, remedy: str | None = None) -> None:
        """`subject` names the step in warnings, and `remedy` replaces the advice for mixed numbers."""
        self._subject, self._remedy = subject, remedy
        self._spellings = NumberSpellings(types_in) if is_enabled else None
        self._stored: list[Any] = []
        self.example: Any = None
        """A computed key, whose fields are compared with those of the stored keys in `_unchecked`."""
        self._unchecked: list[tuple[Any, Callable[[str], None]]] = []
        self.needs_encoding = False
        """Whether a batch must be grouped by the bytes of its keys, as the store is, instead of with `==`."""

    def remember(self, stored: Iterable[bytes | None], on_new_field: Callable[[str], None]) -> None:
        """Add some keys of a store that an earlier run has filled. `on_new_field` gets a field that they lack.

        The string "1.0" is stored like the number, so they count only once the step has computed a number.
        """
        for key in filter(None, stored) if self._spellings is not None else ():
            with suppress(UnicodeDecodeError, InvalidOperation):
                value = value_of(key)
                self._unchecked.append((value, on_new_field))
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
            message = f"its keys have times such as {pair[0]}. Equal times with different UTC offsets are different keys"
            pitfalls.warn("keys-with-utc-offsets", self._subject, message, count=0)
        else:
            message = (
                f"its keys have numbers such as {pair[0]!r} and {pair[1]!r}. Equal numbers of different types "
                "or scales can be different keys"
            )
            pitfalls.warn("keys-with-mixed-numbers", self._subject, message, count=0, remedy=self._remedy)

    def check_is_text(self) -> None:
        """Warn unless the keys are text, because a function gets them as such."""
        key = python_scalar(self.example)
        if isinstance(key, (UUID, date, time, Number, Enum)) and not isinstance(key, str):
            name = type(key).__name__
            message = f"a function gets its {name} keys as text, such as {written_key(key).decode()!r}"
            remedy = f"Pass format={name} to group_by or rekey, and accept() existing stores. format='str' keeps text"
            pitfalls.warn("computed-key-as-text", self._subject, message, count=0, remedy=remedy)

    def _check_fields(self, keys: Sequence[Any]) -> None:
        """Report if the store has keys from before their dataclass gained a field, or stored its defaults."""
        if self.example is None:
            self.example = next((key for key in keys if key is not None), None)
        while self.example is not None and self._unchecked:
            stored, on_new_field = self._unchecked.pop()
            if field := omitted_default(self.example, stored):
                self._unchecked = [each for each in self._unchecked if each[1] is not on_new_field]
                on_new_field(field)
