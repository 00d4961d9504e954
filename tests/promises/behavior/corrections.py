"""Results that a release got wrong, and what they are now. Nothing else may be listed here.

A new warning is a correction if the result that it reports is wrong or at risk.
"""

from __future__ import annotations

from typing import NamedTuple


class Correction(NamedTuple):
    """A change to recorded results. The rest of each result is still compared."""

    results: str
    """A regular expression for `PROGRAM/DIRECTORY/RESULT`, as a failed test prints it."""
    old: str
    """A regular expression for the wrong part of a line. A line that becomes empty is removed."""
    new: str
    reason: str


CORRECTIONS: dict[str, list[Correction]] = {"f7d9e60a": []}
"""By release."""

NEW_WARNINGS: dict[str, dict[str, str]] = {
    "f7d9e60a": {
        **{
            f"sources/stored/warning row-may-not-fit for topic 'declared_{name}'": "a row lacks a required price"
            for name in ("csv", "jsonl", "keyed", "query", "tables")
        },
    }
}
"""By release: the `PROGRAM/DIRECTORY/RESULT` of each warning that it lacked, and the reason."""
