"""Watch the keys that a step computes, for their types and for dataclass fields that the stored keys lack."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from streamlog.values.keys import value_of
from streamlog.values.spellings import omitted_default


class KeyNumbers:
    """Watches the keys that one step computes in all its tasks."""

    def __init__(self, on_keys: Callable[[list[Any]], None] | None) -> None:
        self._on_keys = on_keys
        self.example: Any = None
        """A computed key, whose fields are compared with those of the stored keys in `_unchecked`."""
        self._unchecked: list[tuple[Any, Callable[[str], None]]] = []

    def remember(self, stored: Iterable[bytes | None], on_new_field: Callable[[str], None]) -> None:
        """Add some keys of a store that an earlier run has filled. `on_new_field` gets a field that they lack."""
        for key in filter(None, stored):
            with suppress(UnicodeDecodeError):
                self._unchecked.append((value_of(key), on_new_field))
        self.check([])

    def check(self, keys: list[Any]) -> None:
        """Add the keys of some rows, and report if the store has keys from before their dataclass gained a field."""
        if self._on_keys is not None:
            self._on_keys(keys)
        if self.example is None:
            self.example = next((key for key in keys if key is not None), None)
        while self.example is not None and self._unchecked:
            stored, on_new_field = self._unchecked.pop()
            if field := omitted_default(self.example, stored):
                self._unchecked = [each for each in self._unchecked if each[1] is not on_new_field]
                on_new_field(field)
