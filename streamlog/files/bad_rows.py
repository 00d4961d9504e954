"""The form in which the CSV and JSON readers report input that gives no record."""

from typing import NamedTuple


class BadRow(NamedTuple):
    """A row or line that is rejected. The error policy decides whether the rest of its file is read."""

    line: int
    """The number of lines before it in the content that the reader was given."""
    text: bytes
    problem: str
    is_fatal: bool = False
    """Whether it stops its file under any policy, because its extent or its meaning is unknown."""
