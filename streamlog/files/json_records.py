"""Parse the JSON records that `streamlog consume --format json` writes, for `produce` and for connectors.

    {"key": "k", "value": {"n": 1}, "headers": [["a", "b"]], "timestamp": 1714564800000}     a full record
    {"n": 1}                                                                                 only a value

Data that is not valid UTF-8 is written as {"base64": "..."}. If `consume` has decoded registered data, the
field "stored_bytes" has the key, value or headers as they are stored.
"""

import re
from base64 import b64decode
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Final

import msgspec

from streamlog.errors.wording import readable
from streamlog.record import Record
lazy from streamlog.files.json_numbers import LOSSLESS
lazy from streamlog.values.times import EPOCH, epoch_ms, timestamp_of

FIELDS: Final = frozenset(Record.__struct_fields__)
"""The field names of a record in JSON."""
STORED: Final = "stored_bytes"
LOCATION: Final = frozenset({"topic", "partition", "offset"})
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode
_SECONDS: Final = range(10**9, 10**10)
"""The years 2001 to 2286 in seconds since the epoch. As milliseconds, these would all be in early 1970."""


class BadLine(ValueError):
    """A line of input is not in the expected format."""


class DecodedRecord(Record, frozen=True):
    """A record whose registered key or value has been replaced with JSON."""

    stored: Record = Record()


def parse_json(
    text: bytes,
    envelopes: bool = True,
    on_doubt: Callable[[list[str]], object] | None = None,
    expects_records: bool = False,
    note_time: Callable[[str, int], object] | None = None,
) -> Record:
    """Convert a JSON document to a record, or raise BadLine.

    An object that has only fields written by `consume --format json` describes a full record: `value` is
    required, and `key`, `headers` and `timestamp` are optional. Any other document becomes the record's
    value.

    Args:
        text: The document.
        envelopes: If false, every document becomes a value.
        on_doubt: Called with the field names of an object that describes a record, but looks more like data.
        expects_records: Whether a timestamp with a string value is taken for a record without doubt.
        note_time: Called with a timestamp that is a string, and with its milliseconds.
    """
    try:
        document = msgspec.json.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadLine(f"invalid JSON: {error}{_excerpt(text, str(error))}") from None
    if not envelopes or not isinstance(document, dict):
        return Record(value=text)
    stored = document.pop(STORED) if isinstance(document.get(STORED), dict) else None
    if not document or document.keys() - FIELDS:
        return Record(value=text)
    if on_doubt is not None and "value" in document and _resembles_data(document, expects_records):
        on_doubt(list(document))
    if "value" not in document:
        raise BadLine(
            f'the object has {" and ".join(map(repr, document))} but no "value" (use null for a tombstone, '
            "or --no-envelopes to store the object whole)"
        )
    timestamp = _timestamp(document)
    if note_time is not None and isinstance(document.get("timestamp"), str):
        note_time(document["timestamp"], timestamp)
    if not {type(document.get("key")), type(document["value"])}.isdisjoint((dict, list, float)):
        document = LOSSLESS.decode(text)
    record = _record(document, timestamp)
    if stored is None:
        return record
    return DecodedRecord(**msgspec.structs.asdict(record), stored=_record(document | stored, timestamp))


def _record(document: dict[str, Any], timestamp: int) -> Record:
    return Record(
        key=_data("key", document.get("key")),
        value=_data("value", document["value"]),
        timestamp=timestamp,
        headers=_headers(document.get("headers")),
    )


def _resembles_data(document: dict[str, Any], expects_records: bool) -> bool:
    """Return whether an object with only record fields is more likely a reading or a table row."""
    if document.keys() >= LOCATION:
        return False  # written by `consume`
    if document.keys() & LOCATION:
        return True  # these fields are dropped
    if "key" in document or "headers" in document:
        return False
    if isinstance(document["value"], (dict, list, str) if expects_records else (dict, list)):
        return False
    return "timestamp" in document


def _excerpt(text: bytes, error: str) -> str:
    """Return an excerpt of the input at the position of a decoding error."""
    found = re.search(r"\(byte (\d+)\)", error)
    rest = text[int(found[1]) :] if found else b""
    return f", at {readable(rest[:20])!r}" if rest else ""


def resembles_record(text: bytes) -> bool:
    """Return whether a document has "key" and "value" fields, which suggests it was meant as a record."""
    if b'"key"' not in text or b'"value"' not in text:
        return False
    document = msgspec.json.decode(text)
    return isinstance(document, dict) and "key" in document and "value" in document


def _timestamp(document: dict[str, Any]) -> int:
    """Return the record's timestamp in ms, or -1 if it has none.

    Reject timestamps that appear to be in seconds, unless the document has an "offset" field and so comes
    from `consume`.
    """
    given = document.get("timestamp")
    if given is None or given == -1:
        return -1
    if isinstance(given, str):
        timestamp = time_ms(given)
        if timestamp is not None:
            return timestamp
    elif isinstance(given, (int, float)) and int(given) in _SECONDS and "offset" not in document:
        raise BadLine(
            f'"timestamp" {given} appears to be in seconds; use milliseconds since the epoch: {int(given * 1000)}'
        )
    elif type(given) is int and given >= 0:
        return given
    raise BadLine(
        f'invalid "timestamp" {given!r}: expected milliseconds since the epoch or a time such as "2024-05-01T12:00:00Z"'
    )


def _data(field: str, given: Any) -> bytes | None:
    if given is None:
        return None
    if isinstance(given, str):
        return given.encode()
    if isinstance(given, dict) and list(given) == ["base64"]:
        try:
            return b64decode(given["base64"], validate=True)
        except ValueError, TypeError:
            raise BadLine(f'"{field}" is not valid base64') from None
    return _encode(given)


def _headers(given: Any) -> tuple[tuple[str, bytes | None], ...]:
    if given is None:
        return ()
    pairs = list(given.items()) if isinstance(given, dict) else given
    if not isinstance(pairs, list):
        raise BadLine('"headers" must be an object or a list of [name, value] pairs')
    headers = []
    for pair in pairs:
        if not isinstance(pair, (list, tuple)) or len(pair) != 2 or not isinstance(pair[0], str):
            raise BadLine('"headers" must be an object or a list of [name, value] pairs')
        headers.append((pair[0], _data("headers", pair[1])))
    return tuple(headers)


def time_ms(text: str) -> int | None:
    """Convert a time, which is local by default, to ms since the epoch. Return None if it is invalid."""
    try:
        milliseconds = -1 if text.isdecimal() else epoch_ms(timestamp_of(text), is_local=True)
    except ValueError, OverflowError, OSError:
        return None
    return milliseconds if milliseconds >= 0 else None


def local_time_note(text: str, milliseconds: int) -> str | None:
    """Describe the instant that `time_ms` has returned for a time, or return None if the time has a zone."""
    if timestamp_of(text).tzinfo is not None:
        return None
    instant = (EPOCH + timedelta(milliseconds=milliseconds)).isoformat(" ")[:-6]
    return f"{text} has no time zone, so it is read as local time: {instant} UTC"
