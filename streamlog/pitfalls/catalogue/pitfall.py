"""The declaration of one named warning."""

from __future__ import annotations

import msgspec


class Pitfall(msgspec.Struct, frozen=True):
    """A way in which a program loses, repeats or misreads data, and which a warning reports."""

    name: str
    """The stable name that ends the message. Programs pass it to `ignore_warnings`, so it never changes."""
    explanation: str
    """The problem, in a sentence, for the manual."""
    remedy: str
    """The advice, in a sentence, for the message and the manual."""
    unit: str = "record"
    """The noun for the things that the warning counts."""
