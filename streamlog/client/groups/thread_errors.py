"""Explain the error of a handler that uses a `sqlite3` connection of another thread."""

from contextlib import suppress
from typing import Final

SYMPTOM: Final = "SQLite objects created in a thread can only be used in that same thread"
ADVICE: Final = (
    "Handlers run in a worker's thread, even if there is only one. Open the connection inside the handler or, "
    "with one worker, pass check_same_thread=False to sqlite3.connect()."
)


def explain_thread_error(error: Exception) -> None:
    """Add the advice to the message of such an error, because logs and dead letters would omit a note.

    The errors of libraries such as SQLAlchemy repeat the message, and are recognized too.
    """
    message = error.args[0] if isinstance(error.args, tuple) and error.args else None
    if isinstance(message, str) and SYMPTOM in message and ADVICE not in message:
        with suppress(AttributeError):  # the exception is a frozen dataclass
            error.args = (f"{message} {ADVICE}", *error.args[1:])
