r"""Parse Java properties files, which Kafka Connect uses for connector configurations and secrets.

    # a comment                  name=value      name: value      name value
    path=C:\\logs                \\ is a backslash, \n a newline and \u00e4 an ä

A trailing backslash continues the line. The format is that of `java.util.Properties.load`.
"""

import os
import re
from typing import Final

from streamlog.files import open_binary

_LINE: Final = re.compile(r"((?:\\.|[^\\=:\s])*)[ \t\f]*[=:]?[ \t\f]*(.*)", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_NAMED: Final = {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}


def read_properties(path: str) -> dict[str, str]:
    """Read a properties file. Like Java, fall back to ISO 8859-1 if it is not valid UTF-8."""
    with open_binary(os.path.expanduser(path)) as file:
        content = file.read()
    try:
        return parse_properties(content.decode())
    except UnicodeDecodeError:
        return parse_properties(content.decode("latin-1"))


def parse_properties(text: str) -> dict[str, str]:
    """Parse the contents of a properties file into a dict."""
    found: dict[str, str] = {}
    lines = iter(re.split(r"\r\n?|\n", text))
    for first in lines:
        line = first.lstrip(" \t\f")
        if not line or line[0] in "#!":
            continue
        while (len(line) - len(line.rstrip("\\"))) % 2:
            line = line[:-1] + next(lines, "").lstrip(" \t\f")
        matched = _LINE.fullmatch(line)
        assert matched is not None  # every part of the pattern can match the empty string
        found[_unescaped(matched[1])] = _unescaped(matched[2])
    return found


def _unescaped(text: str) -> str:
    def unescape(found: re.Match[str]) -> str:
        word = found[1]
        return chr(int(word[1:], 16)) if len(word) == 5 else _NAMED.get(word, word)

    return _ESCAPED.sub(unescape, text)
