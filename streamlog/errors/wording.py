"""Formatting helpers for messages."""

from collections.abc import Callable, Iterable
lazy import difflib

from streamlog.errors.protocol import ConfigError


def plural(count: int, noun: str) -> str:
    """Format a count with its noun, as in '1 line' or '2,000 lines'."""
    return f"{count:,} {noun}" + ("" if count == 1 else "es" if noun.endswith(("s", "ch")) else "s")


def _python_escape(character: str) -> str:
    return character.encode("unicode_escape").decode()


def readable(data: bytes | str, escape: Callable[[str], str] = _python_escape) -> str:
    """Return one line that a terminal shows as text: control characters and invalid UTF-8 are escaped."""
    text = data if isinstance(data, str) else data.decode("utf-8", "backslashreplace")
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() or c == "\t" else escape(c) for c in text)


def readable_lines(text: bytes | str, escape: Callable[[str], str] = _python_escape) -> str:
    """Like `readable`, for text whose line breaks are meant as such."""
    lines = text.split("\n") if isinstance(text, str) else text.split(b"\n")
    return "\n".join(readable(line, escape) for line in lines)


def closest(word: str, words: Iterable[str]) -> str | None:
    """Return the most similar of `words` as a spelling suggestion, or None if none is similar enough."""
    near = difflib.get_close_matches(word, list(words), n=1, cutoff=0.6)
    return near[0] if near else None


def did_you_mean(word: str, words: Iterable[str]) -> str:
    """Return a spelling suggestion to append to a message, or "" if none of `words` is similar enough."""
    near = closest(word, words)
    return f"; did you mean {near!r}?" if near else ""


def invalid_argument(
    option: str, value: object, expected: str, *, allowed: object = None, call: str = "", brief: bool = False
) -> ConfigError:
    """Create the error "invalid OPTION=VALUE for CALL(): expected EXPECTED".

    `allowed` defaults to `expected`. With `brief`, at most 80 characters of the value are shown.
    """
    where = f" for {call}()" if call else ""
    shown = f"{value!r:.80}" if brief else repr(value)
    message = f"invalid {option}={shown}{where}: expected {expected}"
    return ConfigError(message, option=option, value=value, allowed=allowed or expected)
