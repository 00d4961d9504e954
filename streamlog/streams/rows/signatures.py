"""Check a function's parameters when the topology is built, instead of failing at the first record."""

from collections.abc import Sequence
from types import FunctionType

from streamlog.errors import ConfigError


def check_signature(function: object, word: str, given: Sequence[str], hint: str = "") -> None:
    """Raise `ConfigError` if a plain Python function cannot be called with the arguments named in `given`.

    Other callables are not checked. `word` is the name of the step, and `hint` is appended to the message.
    """
    if type(function) is not FunctionType:
        return
    code, defaults = function.__code__, len(function.__defaults__ or ())
    takes_any = bool(code.co_flags & 0x04)  # *args
    if code.co_argcount - defaults > len(given) or (code.co_argcount < len(given) and not takes_any):
        named = ", ".join(code.co_varnames[: code.co_argcount])
        raise ConfigError(
            f"{word} calls its function with ({', '.join(given)}); this one takes ({named}){hint}",
            option=word,
            value=named,
            allowed=", ".join(given),
        )
