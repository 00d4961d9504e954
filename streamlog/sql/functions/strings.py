"""SQL functions on strings. Some of them also accept BYTES."""

import re
from collections.abc import Sequence
from typing import Any, Final

from streamlog.sql.functions.limits import ELEMENTS_MAX, check_elements, check_length
from streamlog.sql.functions.signatures import STRING_ARRAY, STRING_MAP, Definitions, Implementation
from streamlog.sql.functions.types import BOOLEAN, BYTES, INTEGER, STRING, SqlType, text_of
from streamlog.sql.typedefs import SqlValue

_ESCAPES: Final = re.compile(r"(\\u[0-9a-fA-F]{4}){1,2}|\\U[0-9a-fA-F]{8}|\\x[0-9a-fA-F]{2}|\\[tnrfvab]")


def _substring(text: SqlValue, start: int, length: int | None = None) -> SqlValue:
    """Return a substring. `start` is 1-based, and negative values count from the end."""
    first = start - 1 if start > 0 else max(0, len(text) + start) if start < 0 else 0
    return text[first:] if length is None else text[first : first + max(0, length)]


def _instr(text: str, part: str, start: int = 1, occurrence: int = 1) -> int:
    """Return the 1-based position of an occurrence of `part`. A negative `start` searches backwards."""
    if occurrence < 1:
        return 0
    at = len(text) + start + 1 if start < 0 else max(start, 1) - 2
    for _ in range(occurrence):
        if start >= 0:
            at = text.find(part, at + 1)
        else:
            at = text.rfind(part, 0, at - 1 + len(part)) if at > 0 else -1
        if at < 0:
            return 0
    return at + 1


def _pad(name: str) -> Implementation:
    def pad(text: Any, length: int, padding: Any) -> Any:
        if length <= len(text):
            return text[:length] if length >= 0 else None
        if not padding:
            return None
        check_length(name, length)
        missing = length - len(text)
        filling = (padding * (missing // len(padding) + 1))[:missing]
        return filling + text if name == "LPAD" else text + filling

    return pad


def _repeat(text: SqlValue, count: int) -> SqlValue:
    check_length("REPEAT", len(text) * count)
    return text * count


def _replace(text: SqlValue, old: SqlValue, new: SqlValue) -> SqlValue:
    if len(new) > len(old):
        check_length("REPLACE", len(text) + text.count(old) * (len(new) - len(old)))
    return text.replace(old, new)


def _character(code: int | str) -> str | None:
    """Return the character for a code point, or for an escape sequence such as \\u004b."""
    if isinstance(code, str) and not _ESCAPES.fullmatch(code):
        return None
    units = code.encode().decode("unicode_escape") if isinstance(code, str) else chr(code)
    # Joins a pair and rejects a lone surrogate.
    return units.encode("utf-16", "surrogatepass").decode("utf-16")


def _mask(
    text: str | None,
    upper: str | None = "X",
    lower: str | None = "x",
    digit: str | None = "n",
    other: str | None = "-",
) -> str | None:
    """Mask each character according to its class. A mask of None leaves that class unchanged."""
    if text is None:
        return None
    check_length("MASK", len(text) * max(len(mask or "") for mask in (upper, lower, digit, other)))

    def masked(letter: str) -> str:
        mask = (
            upper if letter.isupper() else lower if letter.islower() else digit if letter.isdigit() else other
        )
        return letter if mask is None else mask

    return "".join(map(masked, text))


def _mask_part(is_left: bool, keeps: bool) -> Implementation:
    def mask(text: str | None, count: int | None, *masks: str | None) -> str | None:
        if text is None or count is None or count < 0:
            return None
        cut = min(count, len(text)) if is_left else max(0, len(text) - count)
        head, tail = text[:cut], text[cut:]
        if is_left != keeps:
            return f"{_mask(head, *masks)}{tail}"
        return f"{head}{_mask(tail, *masks)}"

    return mask


def _split(text: SqlValue, delimiter: SqlValue) -> list[SqlValue]:
    if len(text) >= ELEMENTS_MAX:
        check_elements("SPLIT", text.count(delimiter) + 1 if delimiter else len(text))
    if delimiter:
        return list(text.split(delimiter))
    return [bytes([byte]) for byte in text] if isinstance(text, bytes) else list(text)


def _split_part(text: str, delimiter: str, number: int) -> SqlValue:
    """Split a string and return one part. `number` is 1-based, and negative values count from the end."""
    parts = _split(text, delimiter)
    return parts[number - 1 if number > 0 else number] if 0 < abs(number) <= len(parts) else ""


def _split_index(text: str, delimiter: str, index: int) -> SqlValue:
    """Split a string and return the part with a 0-based index, or None if there is none, as Flink does."""
    if not delimiter or not text or not 0 <= index < len(text) + 1:
        return None
    parts = text.split(delimiter, index + 1) if index < ELEMENTS_MAX else _split(text, delimiter)
    return parts[index] if index < len(parts) else None


def _split_to_map(splits_max: int) -> Implementation:
    def split_to_map(text: str, between_entries: str, after_key: str) -> dict[str, str] | None:
        if not between_entries or not after_key:
            return None
        entries = (entry.split(after_key, splits_max) for entry in _split(text, between_entries))
        return {entry[0]: entry[1] for entry in entries if len(entry) > 1}

    return split_to_map


def joined(function: str, separator: SqlValue, parts: Sequence[SqlValue]) -> SqlValue:
    """Join strings or BYTES values, raising `SqlError` if the result would be too long."""
    check_length(function, sum(map(len, parts)) + len(separator) * (len(parts) - 1))
    return separator.join(parts)


def _concat(*parts: SqlValue) -> SqlValue:
    return joined("CONCAT", "", [text_of(part) for part in parts if part is not None])


def _concat_ws(separator: str | None, *parts: SqlValue) -> SqlValue:
    if separator is None:
        return None
    return joined("CONCAT_WS", separator, [text_of(part) for part in parts if part is not None])


def _concat_bytes(separator: bytes | None, *parts: SqlValue) -> SqlValue:
    if separator is None:
        return None
    data = [part if isinstance(part, bytes) else text_of(part).encode() for part in parts if part is not None]
    return joined("CONCAT", separator, data)


UNARY: Final[Definitions] = {
    "LEN": (len, INTEGER),
    "UCASE": (str.upper, STRING),
    "LCASE": (str.lower, STRING),
    "TRIM": (str.strip, STRING),
    "CHR": (_character, STRING),
}
FUNCTIONS: Final[Definitions] = {
    "INITCAP": (lambda text: re.sub(r"\S+", lambda word: word[0].capitalize(), text), STRING),
    "SUBSTRING": (_substring, STRING),
    "INSTR": (_instr, INTEGER),
    "POSITION": (lambda part, text: text.find(part) + 1, INTEGER),
    "REPLACE": (_replace, STRING),
    "REPEAT": (_repeat, STRING),
    "LPAD": (_pad("LPAD"), STRING),
    "RPAD": (_pad("RPAD"), STRING),
    "LEFT": (lambda text, count: text[: max(0, count)], STRING),
    "RIGHT": (lambda text, count: text[max(0, len(text) - count) :], STRING),
    "REVERSE": (lambda text: text[::-1], STRING),
    "SPLIT": (_split, STRING_ARRAY),
    "SPLIT_PART": (_split_part, STRING),
    "SPLIT_INDEX": (_split_index, STRING),
    "SPLIT_TO_MAP": (_split_to_map(1), STRING_MAP),
    "CONTAINS": (lambda text, part: part in text, BOOLEAN),
    "STARTS_WITH": (lambda text, part: text.startswith(part), BOOLEAN),
    "ENDS_WITH": (lambda text, part: text.endswith(part), BOOLEAN),
    "LTRIM": (lambda text, letters=None: text.lstrip(letters), STRING),
    "RTRIM": (lambda text, letters=None: text.rstrip(letters), STRING),
}
NULL_AWARE: Final[Definitions] = {
    "MASK": (_mask, STRING),
    "MASK_LEFT": (_mask_part(is_left=True, keeps=False), STRING),
    "MASK_RIGHT": (_mask_part(is_left=False, keeps=False), STRING),
    "MASK_KEEP_LEFT": (_mask_part(is_left=True, keeps=True), STRING),
    "MASK_KEEP_RIGHT": (_mask_part(is_left=False, keeps=True), STRING),
    "CONCAT": (_concat, STRING),
    "CONCAT_WS": (_concat_ws, STRING),
}
BYTES_RESULTS: Final = {
    **dict.fromkeys(("SUBSTRING", "LPAD", "RPAD", "LEFT", "RIGHT", "REVERSE", "REPEAT", "REPLACE"), BYTES),
    "SPLIT": SqlType("ARRAY", BYTES),
}
"""The result types of functions whose first argument is BYTES."""
BYTES_CONCATENATIONS: Final[dict[str, Implementation]] = {
    "CONCAT": lambda *parts: _concat_bytes(b"", *parts),
    "CONCAT_WS": _concat_bytes,
}
KSQL_FORMS: Final[dict[str, Implementation]] = {"SPLIT_TO_MAP": _split_to_map(2)}
"""ksqlDB drops the rest of a value that contains the delimiter."""
