"""Format records with a template: `consume --format '{topic}-{partition}@{offset} {key}: {value}\\n'`.

A name in braces is replaced by that field of the record, `{{` and `}}` are literal braces, and other text is
copied. No newline is added. The escapes `\\n`, `\\t`, `\\r`, `\\0`, `\\xHH` and `\\\\` are interpreted here,
so the shell does not have to expand them.
"""

import os
import re
from collections.abc import Callable, Mapping
from typing import Final

from streamlog.cli.terminal import when
from streamlog.errors.wording import closest
from streamlog.record import Record

EXAMPLE: Final = r"'{key}: {value}\n'"


def _size(data: bytes | None) -> bytes:
    return b"%d" % (-1 if data is None else len(data))


def _headers(record: Record, null: bytes) -> bytes:
    return b",".join(
        [name.encode() + b"=" + (null if value is None else value) for name, value in record.headers]
    )


FIELDS: Final[Mapping[str, Callable[[Record, bytes], bytes]]] = {
    "topic": lambda record, null: record.topic.encode(),
    "partition": lambda record, null: b"%d" % record.partition,
    "offset": lambda record, null: b"%d" % record.offset,
    "timestamp": lambda record, null: b"%d" % record.timestamp,
    "time": lambda record, null: when(record.timestamp).encode(),
    "key": lambda record, null: null if record.key is None else record.key,
    "value": lambda record, null: null if record.value is None else record.value,
    "headers": _headers,
    "key_bytes": lambda record, null: _size(record.key),
    "value_bytes": lambda record, null: _size(record.value),
}
"""The template fields. Each function takes the record and the bytes to write for null."""

_KCAT: Final[Mapping[str, str]] = {
    "%s": "{value}", "%S": "{value_bytes}", "%k": "{key}", "%K": "{key_bytes}", "%T": "{timestamp}", "%h": "{headers}",
    "%t": "{topic}", "%p": "{partition}", "%o": "{offset}", "%%": "%", "{": "{{", "}": "}}",
}  # fmt: skip
_ESCAPES: Final = {"n": b"\n", "t": b"\t", "r": b"\r", "0": b"\0", "\\": b"\\"}
_PART: Final = re.compile(
    r"(?P<brace>\{\{|\}\})|\{(?P<field>[^{}]*)\}|\\(?P<escape>x[0-9a-fA-F]{2}|.?)|(?P<text>[^{}\\]+)|.",
    re.DOTALL,
)


class BadTemplate(ValueError):
    """A template with an unknown field, an unknown escape or an unmatched brace."""


def parse_template(text: str, null: bytes) -> Callable[[Record], bytes]:
    """Return a function that formats a record. Raise BadTemplate if the template is invalid."""
    parts = [_parse_part(found) for found in _PART.finditer(text)]

    def write(record: Record) -> bytes:
        return b"".join([part if isinstance(part, bytes) else part(record, null) for part in parts])

    return write


def _parse_part(found: re.Match[str]) -> bytes | Callable[[Record, bytes], bytes]:
    match found.lastgroup:
        case "text":
            return os.fsencode(found[0])
        case "brace":
            return found[0][:1].encode()
        case "escape":
            escape = found["escape"]
            if escape[:1] == "x" and len(escape) == 3:
                return bytes.fromhex(escape[1:])
            if escape not in _ESCAPES:
                raise BadTemplate(rf"unknown escape sequence {found[0]}; for a literal backslash, write \\")
            return _ESCAPES[escape]
        case "field":
            name = found["field"]
            if name not in FIELDS:
                near = closest(name, list(FIELDS))
                hint = f"did you mean {{{near}}}?" if near else f"valid fields: {', '.join(FIELDS)}"
                raise BadTemplate(f"unknown field {found[0]}; {hint}")
            return FIELDS[name]
        case _:
            raise BadTemplate(f"unmatched {found[0]}; for a literal brace, write {found[0] * 2}")


def from_kcat(text: str) -> str | None:
    """Translate a kcat `-f` format string to a template, or return None if `text` is not one."""
    if not re.search("%[sSkKThtpo]", text) or any(f"{{{name}}}" in text for name in FIELDS):
        return None
    return re.sub("%[a-zA-Z%]|[{}]", lambda found: _KCAT.get(found[0], found[0]), text)
