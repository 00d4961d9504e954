"""Describe the arguments of a step for `Node.arguments`, in the same way in every process."""

from typing import NamedTuple

from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.formats import Format


class Buffering(NamedTuple):
    """The arguments of `Stream.join` that apply only to a join of two streams."""

    within: object
    before: object
    after: object
    grace: object
    store: str | None


def described(**arguments: object) -> str:
    """Return `name=value` for each argument, leaving out those that are None, False or an empty list."""
    return ", ".join(
        f"{name}={_text(value)}"
        for name, value in arguments.items()
        if value is not None and value is not False and value != []
    )


def _text(value: object) -> str:
    if isinstance(value, Format):
        return value.name
    if isinstance(value, ColumnFunction):
        return value.stable_name
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(_text, value))}]"
    return repr(value)
