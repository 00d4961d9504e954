"""The SQL lexer, and errors that point at a position in the SQL text."""

import re
from typing import Final, NamedTuple

from streamlog.errors import SqlError

TEXT_CHARS_MAX: Final = 500_000
"""The maximum length of SQL text. Longer input is rejected before it is tokenized."""

NUMBER_CHARS_MAX: Final = 1_000

_WORDS: Final = re.compile(
    r"""
      (?P<space>\s+ | --[^\n]* | /\*.*?\*/)
    | (?P<number>(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?(?!\w))
    | (?P<text>'(?:[^']|'')*')
    | (?P<quoted>"(?:[^"]|"")*" | `(?:[^`]|``)*`)
    | (?P<word>\d*[^\W\d][\w@]*)
    | (?P<variable>\$\{\w+\})
    | (?P<sign>->> | -> | => | := | :: | == | <> | != | <= | >= | \|\| | /(?!\*) | [-+*%=<>(),.;\[\]?])
    """,
    re.VERBOSE | re.DOTALL,
)
_UNCLOSED: Final = {"'": "string", '"': "quoted name", "`": "quoted name", "/": "comment"}


class Token(NamedTuple):
    """A token. Its `kind` is "number", "text", "quoted", "word", "variable", "sign" or "end"."""

    kind: str
    text: str
    """The token as written, without its enclosing quotes."""
    upper: str
    """The token in upper case, for comparisons. Empty unless `kind` is "word" or "sign"."""
    at: int
    width: int


def words_of(text: str) -> list[Token]:
    """Split SQL text into tokens, followed by an "end" token.

    Raises:
        SqlError: The text or a number is too long, a quote is unclosed, or a character is invalid.
    """
    if len(text) > TEXT_CHARS_MAX:
        raise SqlError(
            f"the SQL text has {len(text):,} characters; the limit is {TEXT_CHARS_MAX:,}", line=1, column=1
        )
    words, at = [], 0
    while at < len(text):
        found = _WORDS.match(text, at)
        if found is None:
            begun = _UNCLOSED.get(text[at])
            what = f"this {begun} is never closed" if begun else f"unexpected character {text[at]!r}"
            raise error_at(text, at, 1, what)
        kind, word = str(found.lastgroup), found.group()
        if kind == "number" and len(word) > NUMBER_CHARS_MAX:
            message = f"this number has {len(word):,} characters; the limit is {NUMBER_CHARS_MAX:,}"
            raise error_at(text, at, len(word), message)
        if kind in ("text", "quoted"):
            quote = word[0]
            words.append(Token(kind, word[1:-1].replace(quote * 2, quote), "", at, len(word)))
        elif kind != "space":
            upper = word.upper() if kind in ("word", "sign") else ""
            words.append(Token(kind, word, upper, at, len(word)))
        at = found.end()
    words.append(Token("end", "the end", "", len(text), 1))
    return words


def quoted(name: str) -> str:
    """Return a name as a quoted identifier."""
    return '"' + name.replace('"', '""') + '"'


def error_at(text: str, at: int, width: int, message: str, hint: str = "") -> SqlError:
    """Create an error that quotes the offending line and underlines `width` characters from offset `at`."""
    line = text.count("\n", 0, at) + 1
    start = text.rfind("\n", 0, at) + 1
    end = text.find("\n", at)
    shown = text[start : len(text) if end < 0 else end]
    column = at - start + 1
    first = max(0, column - 80)  # Show only the surrounding part of a long line.
    part = shown[first : column + 80]
    carets = " " * (column - 1 - first) + "^" * max(1, min(width, len(part) - (column - 1 - first)))
    return SqlError(
        f"line {line}, column {column}: {message}{hint}\n  {part}\n  {carets}", line=line, column=column
    )
