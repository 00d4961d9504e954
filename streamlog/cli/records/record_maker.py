"""Convert the input of `produce` to records according to the command-line options."""

import argparse
import os
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from streamlog.cli.records.input_lines import UNTERMINATED
from streamlog.cli.records.key_pattern import KeyPattern
from streamlog.cli.records.schema_input import Encode
from streamlog.files.documents import Entries
from streamlog.files.json_records import (
    LOCATION,
    BadLine,
    DecodedRecord,
    local_time_note,
    parse_json,
    resembles_record,
)
from streamlog.record import Headers, Record
from streamlog.values.branches import without_tags

type Pair = tuple[bytes | None, bytes | None]
_FRAME_BYTES: Final = 5
"""The size of the schema id with which registered data begins."""
_NO_KEY: Final = "the topic is compacted, so every record needs a key, and this line has none"


class RecordMaker:
    """Converts lines and JSON documents to records."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self.is_json = arguments.format == "json"
        self.has_rows = arguments.format in ("csv", "parquet")
        self.key = None if arguments.key is None else os.fsencode(arguments.key)
        self.headers: Headers = tuple((name, os.fsencode(value)) for name, value in arguments.header)
        self.row_headers: Headers = ()
        """The column types header of the current rows."""
        self.envelope_warning: str | None = None
        """Set if JSON documents were treated as records but look like data."""
        self.keyless = 0
        """The number of lines that --key-regex did not match."""
        self.record_like_count = 0
        """The number of JSON documents that were treated as values but may have been meant as records."""
        self.needs_keys = False
        """Whether the topic is compacted, in which case a record without a key fails its whole batch."""
        self.encode_key: Encode | None = None
        self.encode_value: Encode | None = None
        """The conversions to registered data, for --key-schema and --schema, or to the formats of a declared topic."""
        self.decode: Callable[[list[Record]], list[Record]] = lambda records: records
        """The conversion of registered data to JSON in the destination cluster."""
        self.unregistered = 0
        """The number of keys and values from `consume` that were written as JSON instead of as registered data."""
        self.time_note: str | None = None
        """The instant that was used for the first timestamp without a zone."""
        self._envelopes = not arguments.no_envelopes and arguments.items is None
        self._separator = os.fsencode(arguments.separator) if arguments.format == "key-value" else b""
        self._pattern = None if arguments.key_regex is None else KeyPattern(arguments.key_regex)
        self._null = None if arguments.null is None else os.fsencode(arguments.null)
        self._partition = -1 if arguments.partition is None else arguments.partition

    @property
    def makes_pairs(self) -> bool:
        """Whether records have only a key and a value, so that they can be sent as pairs, which is faster."""
        return not self.is_json and not self.has_rows and self._partition < 0 and not self.headers

    def without_blank_lines(self, entries: Entries) -> Entries:
        """Drop blank lines in the key-value format, where they are not valid records."""
        if not self._separator or all(map(bytes.strip, entries.contents)):
            return entries
        kept = [
            (position, text)
            for position, text in zip(entries.locations, entries.contents, strict=True)
            if text.strip() or self._separator in text
        ]
        return Entries(
            [position for position, _ in kept], [text for _, text in kept], entries.is_unterminated
        )

    def pair(self, text: bytes) -> Pair:
        """Return the key and value of a non-JSON line. Raise BadLine if it is invalid."""
        return self._checked(*self._split(text))

    def _split(self, text: bytes) -> Pair:
        key, value = self.key, text
        if self._separator:
            key, separator, value = text.partition(self._separator)
            if not separator:
                raise BadLine(
                    f"no separator {os.fsdecode(self._separator)!r} between key and value (use --separator "
                    "to choose another)"
                )
        elif self._pattern is not None:
            key = self._pattern.find(text)
            if key is None:
                if self.needs_keys:
                    raise BadLine(f"{_NO_KEY}: --key-regex does not match it")
                self.keyless += 1
        return key, value

    def record(self, text: bytes, is_unterminated: bool = False) -> Record:
        """Return the record for a line or document. Raise BadLine if it is invalid."""
        if self.is_json:
            parsed = parse_json(text, self._envelopes, self._note_envelope, True, self._note_time)
            self.record_like_count += self._envelopes and parsed.value is text and resembles_record(text)
            key, value = self._checked(self.key if parsed.key is None else parsed.key, parsed.value)
            record = Record(
                "", self._partition, -1, parsed.timestamp, key, value, parsed.headers + self.headers
            )
            return self._restored(record, parsed) if isinstance(parsed, DecodedRecord) else record
        key, given = self._split(text)
        key, value = self._checked(key, given)
        # The other headers describe the text, which is not stored.
        if self.encode_value is not None and value != given:
            return Record("", self._partition, -1, -1, key, value, self.headers)
        headers = self.headers + UNTERMINATED if is_unterminated else self.headers
        return Record("", self._partition, -1, -1, key, value, headers + self.row_headers)

    def _restored(self, record: Record, given: DecodedRecord) -> Record:
        """Restore the stored bytes that decode to the given JSON here, unless another schema is requested."""
        stored, [decoded] = given.stored, self.decode([given.stored])
        kept = set()
        for part, encode in (("key", self.encode_key), ("value", self.encode_value)):
            data, text, made = (getattr(version, part) for version in (stored, given, record))
            expected = getattr(decoded, part)
            is_same = text == expected or (expected != data and text == without_tags(expected))
            if is_same and (
                made == text
                if encode is None
                else data and made and made[:_FRAME_BYTES] == data[:_FRAME_BYTES]
            ):
                record = replace(record, **{part: data})
                kept.add(f"__{part}_schema_id")
            elif encode is None and made is not None and text != data:
                self.unregistered += 1
        if len(kept) == 2 and decoded.headers == given.headers:
            return replace(record, headers=stored.headers + self.headers)
        frames = tuple(
            header for header in stored.headers if header[0] in kept and header not in given.headers
        )
        return replace(record, headers=record.headers + frames)

    def _note_time(self, text: str, milliseconds: int) -> None:
        self.time_note = self.time_note or local_time_note(text, milliseconds)

    def _note_envelope(self, fields: list[str]) -> None:
        if dropped := [field for field in fields if field in LOCATION]:
            raise BadLine(
                f"the object has only the fields {', '.join(fields)}, so it may be a row or describe a record. To store "
                f"it whole, add --no-envelopes. To store only its value, remove {' and '.join(dropped)}"
            )
        self.envelope_warning = (
            f"has objects with only the fields {', '.join(fields)}, which were read as records: only their "
            '"value" became the record\'s value. Use --no-envelopes to store such objects whole'
        )

    def _checked(self, key: bytes | None, value: bytes | None) -> Pair:
        if self._null is not None:
            key = None if key == self._null else key
            value = None if value is None or value.removesuffix(b"\r") == self._null else value
        if key is None and self.needs_keys:
            remedy = (
                'its "key" is missing or null; use --key to set a default key'
                if self.is_json
                else "set one with --key"
                if self.has_rows
                else "set one with --key-regex, --key, --key-file or --format key-value"
            )
            raise BadLine(f"{_NO_KEY}: {remedy}")
        if self.encode_key is not None and key is not None:
            key = self.encode_key(key, ())
        if self.encode_value is not None and value is not None:
            value = self.encode_value(value, self.row_headers)
        return key, value
