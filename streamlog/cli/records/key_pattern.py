"""`--key-regex`: extract a record's key from a line with a regular expression."""

import re
from unicodedata import normalize

from streamlog.cli.failures import UsageError


class KeyPattern:
    """A key pattern that matches decoded text: `\\w` matches Unicode letters, and `$` matches before CRLF.

    Lines are normalized to NFC, so a name has the same key whether its accents are composed or decomposed.
    Bytes that are not valid UTF-8 are preserved.
    """

    def __init__(self, expression: str) -> None:
        """Compile the expression, raising UsageError if it is invalid."""
        try:
            self._expression = re.compile(expression)
        except re.error as error:
            raise UsageError(
                f"--key-regex {expression!r} is not a valid regular expression: {error}"
            ) from error

    def find(self, line: bytes) -> bytes | None:
        """Return the first group, or the whole match if there are no groups, or None if nothing matches."""
        text = normalize("NFC", line.removesuffix(b"\r").decode("utf-8", "surrogateescape"))
        found = self._expression.search(text)
        if found is None:
            return None
        key = found[1] if self._expression.groups else found[0]
        return None if key is None else key.encode("utf-8", "surrogateescape")
