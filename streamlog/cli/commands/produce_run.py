"""One run of `produce`, which reads the input and writes it in groups of records.

Each group is sent as one request. It is stored completely or not at all, and the next group is sent only
when the result is known. No record is therefore stored after one that failed, and the error message can name
the last stored line. The exceptions are Kafka clusters and directories with several brokers, where each partition
has its own request. Lines after the first failure may then be stored, and the message reports how many.
"""

import argparse
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Any, Final

import msgspec

from streamlog import pitfalls
from streamlog.cli.failures import CommandError
from streamlog.cli.interrupts import Interrupts
from streamlog.cli.opening import RECORD_BYTES_MAX, config_of, is_url
from streamlog.cli.records.input_lines import LineSource, LineTooLong, split_lines
from streamlog.cli.records.record_maker import RecordMaker
from streamlog.cli.terminal import Terminal, duration, size
from streamlog.client.producing.expiry import FOREVER_MS, WARNING_NAME, describe_expired, retention_ms_of
from streamlog.client.producing.outgoing import headers_bytes
from streamlog.client.producing.producer import backend_of
from streamlog.client.services.internals import internal_producer
from streamlog.client.topics.topic import Topic
from streamlog.errors import RecordTooLargeError, StorageError, StreamlogError, UnsupportedOperationError
from streamlog.errors.wording import plural
from streamlog.files.binary_files import NO_NEWLINE, reject_known_formats
from streamlog.files.documents import Entries
from streamlog.files.json_records import BadLine
from streamlog.record import Record
from streamlog.runtime.clock import SystemClock
lazy from streamlog.cli.records.row_input import csv_entries, json_entries, parquet_entries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.declarations.cell_types import takes_cell_types
lazy from streamlog.client.reading.topic_types import TopicTypes
lazy from streamlog.connectors.files.column_spellings import ColumnSpellings
lazy from streamlog.files.column_states import ColumnStates
lazy from streamlog.files.csv_options import CsvOptions

GROUP_RECORDS_MAX: Final = 4096
GROUP_BYTES_MAX: Final = 1 << 20
GROUP_SHARE: Final = 6
"""A group is limited to max.message.bytes / GROUP_SHARE, so it fits in one batch even with its keys."""
LINE_BYTES_MAX: Final = 1 << 26
"""Reading stops at a longer line, unless the topic could store it."""
RECORD_OVERHEAD_BYTES: Final = 16
BATCH_OVERHEAD_BYTES: Final = 72
KAFKA_BYTES_MAX: Final = 999_000_000
"""Just below the largest request that librdkafka allows."""
LINGER_MS: Final = 60_000
"""Long enough that the producer's thread does not send part of a group before it is flushed."""


class Production:
    """One run of `produce`, which writes the input sources to a topic."""

    def __init__(
        self,
        cluster: Cluster,
        topic: Topic,
        arguments: argparse.Namespace,
        maker: RecordMaker,
        csv_options: CsvOptions,
        interrupts: Interrupts,
        terminal: Terminal,
    ) -> None:
        self._cluster = cluster
        self._topic = topic.name
        self._arguments = arguments
        self._maker = maker
        self._csv_options = csv_options
        self._interrupts = interrupts
        self._terminal = terminal
        self._clock = SystemClock()
        self._started_ms = self._clock.monotonic_ms()
        config = config_of(topic)
        self._message_bytes_max = int(config["max.message.bytes"])
        self._group_bytes_max = min(GROUP_BYTES_MAX, self._message_bytes_max // GROUP_SHARE)
        self._line_bytes_max = _line_bytes_max(config, arguments.compression)
        self._retention_ms = FOREVER_MS
        self._has_warned = False
        self._last = ""
        """The location of the last stored line, for error messages."""
        self.records = 0
        self.bytes = 0

    def run(self, sources: list[LineSource], advance: Callable[[int], object]) -> None:
        """Produce the sources in order. On failure, raise a CommandError that names the line."""
        sizes = (
            dict.fromkeys(("max_request_size", "batch_size", "buffer_memory"), KAFKA_BYTES_MAX)
            if is_url(self._arguments.dir)
            else dict.fromkeys(("max_request_size", "batch_size"), RECORD_BYTES_MAX)
        )
        options = {"compression": self._arguments.compression, "linger_ms": LINGER_MS, **sizes}
        with internal_producer(self._cluster, **options) as producer:
            backend = backend_of(producer)
            backend.expired.is_expected = lambda *_: True  # `_warn_of_retention` reports them
            self._retention_ms = retention_ms_of(backend.buffer_of(self._topic).topic_config)
            for source in sources:
                if self._arguments.key_file:
                    self._maker.key = source.title.encode("utf-8", "surrogateescape")
                is_first = True
                for entries in self._read(source, advance):
                    if is_first and entries.contents:
                        self._warn_if_key_is_field(source, entries.contents[0])
                        is_first = False
                    for group in self._groups(entries):
                        self._write(producer, source, group)

    def _warn_if_key_is_field(self, source: LineSource, row: bytes) -> None:
        """Warn if `--key` seems to be meant as in `connect`, where it names the fields that form the key."""
        key = self._arguments.key
        if key is None or not (self._maker.has_rows or self._maker.is_json):
            return
        try:
            fields = msgspec.json.decode(row, type=dict[str, msgspec.Raw])
        except msgspec.DecodeError, ValueError, RecursionError:
            return
        if set(key.lower().split(",")) <= set(map(str.lower, fields)):
            self._terminal.warn(
                f"--key gives every record the same key, {key!r}; to take the keys from that field of "
                f"{source.title}, use `streamlog connect` with the same --format and --key"
            )

    # -- reading ---------------------------------------------------------------------------------------------

    def _read(self, source: LineSource, advance: Callable[[int], object]) -> Iterator[Entries]:
        chunks = source.chunks(self._interrupts, advance)
        try:
            if self._arguments.whole_file:
                yield from self._whole_file(source, chunks)
            elif self._maker.is_json:
                yield from self._documents(source, chunks)
            else:
                yield from self._rows(source, chunks) if self._maker.has_rows else self._lines(source, chunks)
        except LineTooLong as error:
            raise CommandError(
                f"{self._too_long(source, error.args[0])}. {self._describe_written()}"
            ) from None
        except UnsupportedOperationError as error:
            raise CommandError(f"{source.title} {error}. {self._describe_written()}") from error
        except CommandError as error:
            raise CommandError(f"{error}. {self._describe_written()}") from error

    def _whole_file(self, source: LineSource, chunks: Iterator[bytes]) -> Iterator[Entries]:
        content = bytearray()
        for chunk in chunks:
            content += chunk
            if len(content) > self._line_bytes_max:
                raise self._too_long(source, None)
        if self._interrupts.requested is None:
            self.bytes += len(content)
            yield Entries([None], [bytes(content)], is_unterminated=True)

    def _rows(self, source: LineSource, chunks: Iterator[bytes]) -> Iterator[Entries]:
        if self._arguments.format == "parquet":
            runs = parquet_entries(source, chunks, self._continued_options(), self._interrupts)
        else:
            runs = csv_entries(
                source, chunks, self._continued_options(), self._interrupts, self._terminal.warn
            )
        for entries, headers in runs:
            self._maker.row_headers = headers
            self.bytes += sum(map(len, entries.contents))
            yield entries

    def _continued_options(self) -> CsvOptions:
        """Return the options with which the next file starts from the columns that the topic has now."""
        if self._arguments.schema is not None or not takes_cell_types(self._cluster, self._topic):
            return self._csv_options
        types = TopicTypes.of(self._cluster, self._topic)
        return self._csv_options._replace(
            states=ColumnStates(types.state),
            earlier_order=types.date_order,
            spelled=ColumnSpellings(self._cluster, self._topic).spelled,
        )

    def _documents(self, source: LineSource, chunks: Iterator[bytes]) -> Iterator[Entries]:
        for entries in json_entries(
            source, chunks, self._arguments.items, self._interrupts, self._line_bytes_max
        ):
            self.bytes += sum(map(len, entries.contents)) + len(entries.contents)
            yield entries

    def _lines(self, source: LineSource, chunks: Iterator[bytes]) -> Iterator[Entries]:
        number = 1
        try:
            for lines, is_unterminated in split_lines(chunks, self._interrupts, self._line_bytes_max):
                entries = Entries(range(number, number + len(lines)), lines, is_unterminated)
                if number == 1:
                    self._check_first_line(source, lines[0], is_unterminated)
                number += len(lines)
                self.bytes += sum(map(len, lines)) + len(lines) - is_unterminated
                yield self._maker.without_blank_lines(entries)
        except LineTooLong:
            raise LineTooLong(number) from None

    def _too_long(self, source: LineSource, line: int | None) -> CommandError:
        return CommandError(
            f"{_describe_location(source, line)}: the record is more than {self._line_bytes_max:,} bytes, which "
            f"exceeds the max.message.bytes of topic {self._topic!r}; split it, or raise that limit"
        )

    def _groups(self, entries: Entries) -> Iterator[Entries]:
        """Split the entries into groups. An entry that exceeds the size limit gets its own group."""
        locations, contents, is_unterminated = entries
        added_bytes = RECORD_OVERHEAD_BYTES + len(self._maker.key or b"") + headers_bytes(self._maker.headers)
        added_bytes += headers_bytes(self._maker.row_headers)
        ends = [0, *accumulate([len(text) + added_bytes for text in contents])]
        start = 0
        while start < len(contents):
            fitting = bisect_right(ends, ends[start] + self._group_bytes_max) - 1
            end = min(max(fitting, start + 1), start + GROUP_RECORDS_MAX)
            yield Entries(locations[start:end], contents[start:end], is_unterminated)
            start = end

    # -- writing ---------------------------------------------------------------------------------------------

    def _write(self, producer: Any, source: LineSource, group: Entries) -> None:
        """Send a group and wait until it is stored. On failure, raise a CommandError that names the line."""
        records, bad_line = self._make_records(group)
        self._warn_of_retention(source, group, records)
        sent, send_error = self._send(producer, records)
        stored, failure, stored_after = _outcome(producer, sent)
        self.records += stored
        if stored:
            self._last = _describe_location(source, group.locations[stored - 1])
        error = failure or send_error or bad_line
        if error is None:
            return
        message = str(error)
        if isinstance(error, RecordTooLargeError):
            message = self._describe_size_error(error, len(group.contents[stored]))
        location = _describe_location(source, group.locations[stored])
        message = f"{location}: {message}. {self._describe_written(stored_after)}"
        if isinstance(error, StorageError) and self._last:
            message += f". The last stored record is {self._last}; free up space, then resume after it"
        raise CommandError(message) from error

    def _make_records(self, group: Entries) -> tuple[list[Any], BadLine | None]:
        """Return the group's records (or key-value pairs) up to the first invalid line, and its error."""
        maker = self._maker
        records: list[Any] = []
        try:
            if maker.makes_pairs and not group.is_unterminated:
                for text in group.contents:
                    records.append(maker.pair(text))
            else:
                for text in group.contents:
                    records.append(maker.record(text, group.is_unterminated))
        except BadLine as bad_line:
            return records, bad_line
        return records, None

    def _send(self, producer: Any, records: list[Any]) -> tuple[Sequence[Any], StreamlogError | None]:
        """Send records until `send` raises, and return the futures and that error."""
        if records and isinstance(records[0], tuple):
            return producer.send_many(self._topic, records), None
        sent: list[Any] = []
        for record in records:
            try:
                future = producer.send(
                    self._topic,
                    record.value,
                    record.key,
                    headers=record.headers or None,
                    partition=None if record.partition < 0 else record.partition,
                    timestamp=None if record.timestamp < 0 else record.timestamp,
                )
            except StreamlogError as send_error:
                return sent, send_error
            sent.append(future)
        return sent, None

    # -- reporting -------------------------------------------------------------------------------------------

    def _check_first_line(self, source: LineSource, line: bytes, is_only: bool) -> None:
        """Reject a file that is not text. Note the line endings that remain in the records."""
        if self._arguments.raw or self._arguments.key_file:
            return
        try:
            reject_known_formats(line)
        except UnsupportedOperationError as error:
            raise CommandError(
                f"{source.title} {error}. Use --whole-file or --raw to store its bytes"
            ) from error
        if is_only and b"\r" in line[:-1]:
            self._terminal.note(f"streamlog: {source.title} {NO_NEWLINE}")
        elif line.endswith(b"\r"):
            message = "has Windows line endings, so each record ends with \\r; remove it with `tr -d '\\r'`"
            self._terminal.note(f"streamlog: {source.title} {message}")

    def _warn_of_retention(self, source: LineSource, group: Entries, records: list[Any]) -> None:
        """Warn about the records that have already expired, as the producer would, but name the first line."""
        if not self._maker.is_json or pitfalls.is_ignored(WARNING_NAME):
            return  # only JSON input has timestamps
        now_ms = self._clock.wall_ms()
        limit_ms = now_ms - self._retention_ms
        expired = [index for index, record in enumerate(records) if 0 <= record.timestamp < limit_ms]
        if not expired:
            return
        timestamp = records[expired[0]].timestamp
        location = group.locations[expired[0]]
        message = describe_expired(len(expired), timestamp, self._retention_ms, now_ms)
        command = f"streamlog topics alter {self._topic} --config retention.ms=-1 --dir {self._arguments.dir}"
        subject = f"topic {self._topic!r}"
        remedy = f"Run `{command}` to keep all records"
        message += f" (see {_describe_location(source, location)})"
        pitfalls.record(WARNING_NAME, subject, message, count=len(expired), remedy=remedy)
        if not self._has_warned:  # once per run, even if one process runs several commands
            self._has_warned = True
            self._terminal.warn(f"streamlog: {pitfalls.describe(WARNING_NAME, subject, message, remedy)}")

    def _describe_written(self, stored_after: int = 0) -> str:
        if not self.records and not stored_after:
            return "Nothing was written"
        after = f"{plural(stored_after, 'record')} (to other partitions)" if stored_after else "none"
        return f"Wrote {plural(self.records, 'record')} before this point and {after} after it"

    def _describe_size_error(self, error: RecordTooLargeError, line_bytes: int) -> str:
        """Explain a size error. Suggest the next power of two as the limit, since longer lines may follow."""
        given = self._arguments
        name = self._topic
        # Kafka does not report it.
        size_bytes = getattr(error, "size_bytes", line_bytes + BATCH_OVERHEAD_BYTES)
        allowed_bytes = getattr(error, "allowed_bytes", self._message_bytes_max)
        if size_bytes <= allowed_bytes:
            return str(error)
        option = f"--config max.message.bytes={1 << size_bytes.bit_length()}"
        is_new_topic = given.create and not self.records
        remedy = (
            f"--create {option}"
            if is_new_topic
            else f"`streamlog topics alter {name} {option} --dir {given.dir}`"
        )
        return (
            f"the record is {size_bytes:,} bytes, but topic {name!r} has "
            f"max.message.bytes={allowed_bytes}; use {remedy} to raise the limit"
        )

    def report(self) -> None:
        """Print the summary."""
        elapsed_ms = max(1, self._clock.monotonic_ms() - self._started_ms)
        terminal = self._terminal
        keyless = self._maker.keyless
        if terminal.json:
            terminal.document(
                {
                    "topic": self._topic,
                    "records": self.records,
                    "bytes": self.bytes,
                    "elapsed_ms": elapsed_ms,
                    "keyless": keyless,
                }
            )
        elif not terminal.quiet:
            rate = self.records * 1000 / elapsed_ms
            terminal.line(
                f"{plural(self.records, 'record')} ({size(self.bytes)}) written to {self._topic} in "
                f"{duration(elapsed_ms)}, {rate:,.0f}/s"
            )
        if keyless:
            terminal.warn(
                f"streamlog: {plural(keyless, 'line')} did not match --key-regex; such lines have no key "
                "and are spread across the partitions"
            )
        if self._maker.envelope_warning is not None:
            terminal.warn(f"streamlog: the input {self._maker.envelope_warning}")
        if self._maker.time_note is not None:
            terminal.note(f"streamlog: the timestamp {self._maker.time_note}")
        if self._maker.unregistered:
            terminal.warn(
                f"streamlog: {self._maker.unregistered} of the keys and values had a registered schema but were "
                "written as plain JSON, because they were edited or this cluster does not have their schema id; "
                "use --schema or --key-schema to encode them"
            )
        if self._maker.record_like_count:
            terminal.warn(
                f'streamlog: {plural(self._maker.record_like_count, "document")} with "key" and "value" also had other '
                "fields; such documents are stored whole as the record's value. "
                f"The fields of a record are {', '.join(Record.__struct_fields__)}"
            )


def _outcome(producer: Any, sent: Sequence[Any]) -> tuple[int, BaseException | None, int]:
    """Flush, and return (records stored before the first failure, its error, records stored after it)."""
    try:
        producer.flush()
    except StreamlogError as error:
        failures = [future.exception() if future.done() else error for future in sent]
        first = next((index for index, failure in enumerate(failures) if failure is not None), None)
        if first is None:
            raise
        return first, failures[first], failures[first:].count(None)
    return len(sent), None, 0


def _describe_location(source: LineSource, location: object) -> str:
    return source.title if location is None else f"line {location} of {source.title}"


def _line_bytes_max(config: dict[str, str], compression: str) -> int:
    """Return the length beyond which a line cannot become a record of the topic."""
    if compression != "none" or config["compression.type"] not in ("producer", "uncompressed"):
        return RECORD_BYTES_MAX  # the topic's limit applies after compression
    return max(LINE_BYTES_MAX, 2 * int(config["max.message.bytes"]))  # JSON may escape its value
