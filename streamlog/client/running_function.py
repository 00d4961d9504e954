"""The `transact` function that the caller is in. Every plain read and write consults this, so it imports little."""

from contextvars import ContextVar
from typing import Final

from streamlog.errors import IllegalStateError

running_function: Final[ContextVar[list[bool] | None]] = ContextVar("streamlog.transact", default=None)
"""The list is emptied when the function ends, because a task that it has created keeps the context."""
READ_ADVICE: Final = "read with transaction.get(), find() or items(), or before transact()"
WRITE_ADVICE: Final = "use the transaction's own methods, or make the call after transact() has returned"


def check_outside_function(call: str, advice: str = READ_ADVICE) -> None:
    """Raise IllegalStateError if the caller is a `transact` function, of whose transaction `call` is no part."""
    if running_function.get():
        raise IllegalStateError(
            f"{call} cannot be part of the transaction of transact(), whose function may be called again; {advice}",
            is_mistake=True,
        )
