"""The forms in which each kind of reader finds its keys in an index. See `storage.key_slots` and `key_finding`.

A rule may list a form only if the reader takes every key of that form for the value of its plain spelling, or cannot
read it. SQL warns of unreadable keys, so its rules also omit the forms that can have one.
"""

from typing import Final, NamedTuple

from streamlog.storage.key_slots import KeyForm


class KeyForms(NamedTuple):
    """The stored keys that a reader can find from a canonical key."""

    exact: tuple[KeyForm, ...] | None
    """The forms in which equal keys have equal bytes, or None for all forms."""
    spelled: tuple[KeyForm, ...] = ()
    """The forms in which equal keys have the same plain spelling, which is the canonical key."""
    binary_size: int = 0
    """The size at which the reader may take a key of those forms for an integer in binary."""


_INTEGERS: Final = (KeyForm.INT32, KeyForm.INT64)
_TEXT: Final = (KeyForm.TEXT, KeyForm.TEXT_8, KeyForm.UUID, *_INTEGERS)

ALL_EXACT: Final = KeyForms(None)
INTEGER_KEYS: Final = KeyForms(_INTEGERS, (KeyForm.SPELLED_INTEGER, KeyForm.WRAPPED_INTEGER))
UUID_KEYS: Final = KeyForms((KeyForm.UUID,), (KeyForm.SPELLED_UUID, KeyForm.WRAPPED_UUID))

SQL_INTEGER: Final = KeyForms((KeyForm.INT32,), binary_size=4)
SQL_BIGINT: Final = KeyForms(_INTEGERS, (KeyForm.SPELLED_INTEGER,), binary_size=8)
SQL_BINARY_BIGINT: Final = KeyForms((KeyForm.TEXT_8, KeyForm.BINARY_8))
SQL_STRING: Final = KeyForms((*_TEXT, KeyForm.SPELLED_INTEGER, KeyForm.SPELLED_UUID))
SQL_UNQUOTED_STRING: Final = KeyForms(_TEXT)
"""For a key format in which a string may also be in quotes."""
