"""`streamlog consume`: write the records of topics to stdout, or to one file per key.

Without a group, the command reads the existing records and exits. This works while another process is
writing. With a group, it resumes from the committed offsets and commits records after writing them out. If it
is killed, records that were written but not committed are delivered again (at least once).
"""

import argparse
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

from msgspec.structs import asdict, replace

from streamlog.cli.arguments import (
    Commands,
    add_command,
    add_kafka_config,
    add_partition,
    add_sync,
    seconds,
    whole,
)
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.following import FollowedTopics
from streamlog.cli.interrupts import SLICE_SECONDS, Interrupts
from streamlog.cli.opening import is_url, partitions_of, reading, topic_of, writing
from streamlog.cli.progress import ProgressBar
from streamlog.cli.records.formats import CONSUME_FORMATS, make_format, record_format
from streamlog.cli.records.offsets import END_HELP, HELP, Start, note_local_times, parse_end, parse_start
from streamlog.cli.records.outputs import Output, OutputDirectory, StdoutOutput
from streamlog.cli.records.templates import EXAMPLE, from_kcat
from streamlog.cli.terminal import Terminal
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.services.internals import backend_of, is_reader
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.client.services.sql_exports import sql_export
from streamlog.client.services.staleness import AddedPartitions
from streamlog.errors import (
    CommitFailedError,
    StreamlogError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
)
from streamlog.errors.wording import plural
from streamlog.files.json_records import DecodedRecord
from streamlog.record import Record, TopicPartition
from streamlog.runtime.clock import SystemClock
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.declarations.descriptions import declaration_of
lazy from streamlog.values.described_values import readable

DESCRIPTION: Final = """\
Reads to the end of each partition and exits. Use --follow to keep waiting for new records.

Examples:
  streamlog consume logs --from -10                   the last ten records of each partition
  streamlog consume logs --group billing > new.txt    records that the group has not read yet
  streamlog consume logs --format json --from 2024-05-01T12:00:00Z | jq .value
  streamlog consume logs --from 2024-05-01 --to 2024-05-02    one day, by record timestamp
  streamlog consume logs --format '{partition}@{offset} {key}: {value}\\n'
  streamlog consume logs --output-dir out             one file per key; restores files written
                                                      with `produce --key-file`

With --group, offsets are committed after the records are written out. If the command is killed,
nothing is lost, but uncommitted records are delivered again (at least once). Records are ordered
within each partition.

Formats:
  value (default), key, key-value    one line per record
  raw                                values only, with no delimiter
  json                               one JSON object per line
  full                               all fields, in human-readable form

A format with fields in braces is a template. No newline is added, so end it with \\n. Write {{ for
a literal brace. The fields are {topic}, {partition}, {offset}, {timestamp} (in ms), {time}, {key},
{value}, {headers}, and the sizes {key_bytes} and {value_bytes} (-1 for null)."""

ISOLATION_LEVELS: Final = ("read_uncommitted", "read_committed")
POLL_RECORDS_MAX: Final = 5000
COMMIT_INTERVAL_MS: Final = 1000


def add_parser(commands: Commands) -> None:
    """Add `consume`."""
    parser = add_command(commands, "consume", run, "read records from topics", DESCRIPTION)
    parser.add_argument("topics", metavar="TOPIC", nargs="+")
    parser.add_argument(
        "--group", "-g", metavar="NAME", help="consume as a member of this consumer group and commit offsets"
    )
    parser.add_argument(
        "--from",
        dest="start",
        type=parse_start,
        metavar="WHERE",
        help=f"where to start (default earliest): {HELP}. With --group, only earliest or latest, which "
        "applies to partitions without a committed offset",
    )
    parser.add_argument(
        "--to",
        dest="end",
        type=parse_end,
        metavar="WHERE",
        help=f"where to stop (exclusive): {END_HELP}",
    )
    add_partition(parser)
    parser.add_argument(
        "--follow", "-f", action="store_true", help="keep waiting for new records instead of exiting"
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        help="with --follow: exit if no records arrive for this long",
    )
    parser.add_argument("--max", "-n", type=whole(1), metavar="N", help="exit after N records")
    parser.add_argument(
        "--format",
        type=record_format,
        metavar="FORMAT",
        help=f"output format: {', '.join(CONSUME_FORMATS)}, or a template such as {EXAMPLE} (default value; "
        "--json is short for --format json)",
    )
    parser.add_argument(
        "--no-decode",
        action="store_true",
        help="print keys and values that have a registered schema or a declared binary format as stored, "
        "instead of as JSON (implied by --format raw)",
    )
    parser.add_argument(
        "--null",
        metavar="TEXT",
        help="the text to print for a null key or value (default: null, or nothing with --format raw); "
        "`produce --null TEXT` reads it back",
    )
    parser.add_argument(
        "--separator",
        default="\t",
        metavar="TEXT",
        help="the key-value separator for --format key-value (default: a tab)",
    )
    parser.add_argument(
        "--output-dir", metavar="DIR", help="write to one file per key in this directory instead of stdout"
    )
    parser.add_argument(
        "--isolation-level",
        choices=ISOLATION_LEVELS,
        default="read_committed",
        help="read_committed (default) skips aborted records and reads only up to the first open "
        "transaction; read_uncommitted includes the records of open and aborted transactions",
    )
    add_sync(parser)
    add_kafka_config(parser)


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    """Consume until the end of the log, the record limit, the timeout or a signal."""
    _check(arguments)
    note_local_times(terminal, arguments.start, arguments.end)
    output = _output(arguments, terminal)
    with _opened(arguments) as cluster, Interrupts() as interrupts:
        topics, ends = FollowedTopics(cluster, arguments.topics), _ends(cluster, arguments)
        consumer, total = (
            _group_consumer(cluster, arguments)
            if arguments.group
            else _assigned_consumer(cluster, arguments, ends, terminal)
        )
        # Show a progress bar only if the records are not being printed to the terminal.
        with (
            output,
            consumer,
            terminal.progress("consuming", total, "records")
            if not terminal.is_terminal
            else ProgressBar() as progress,
        ):
            consumption = Consumption(consumer, topics, output, arguments, ends, interrupts, terminal)
            if not arguments.no_decode and arguments.format != "raw":
                consumption.decode = _decoder(cluster, arguments.topics)
            if arguments.follow and not (arguments.group or arguments.partition):
                consumption.added_partitions = AddedPartitions(cluster, consumer)
            consumption.run(progress.advance)
    output.report(terminal, consumption.records)
    return interrupts.exit_code


@contextmanager
def _opened(arguments: argparse.Namespace) -> Iterator[Cluster]:
    """Open the cluster, and bring the stopped queries that write to the topics up to date.

    Without a group, a directory is open for writing only while they catch up, because that keeps programs without
    `shared=True` from starting.
    """
    with ExitStack() as stack:
        cluster = stack.enter_context((writing if arguments.group else reading)(arguments))
        for topic in arguments.topics:
            topic_of(cluster, topic, arguments.dir)
        if (
            is_reader(cluster)
            and (export := sql_export(cluster, arguments.topics))
            and export.needs_catch_up()
        ):
            stack.close()
            # If a program has locked the directory, or the user may not write, the read-only cluster warns instead.
            with suppress(StreamlogError, OSError), writing(arguments) as writable:
                _start_queries(writable, arguments.topics)
            cluster = stack.enter_context(reading(arguments))
        _start_queries(cluster, arguments.topics)
        yield cluster


def _start_queries(cluster: Cluster, topics: list[str]) -> None:
    if (export := sql_export(cluster, topics)) is not None:
        export.start_stopped_queries()


def _decoder(cluster: Cluster, topics: list[str]) -> Callable[[list[Record]], list[Record]]:
    """Return the function that converts registered data, and the binary formats of declared topics, to JSON."""
    declared = {topic: holds for topic in topics if (holds := declaration_of(cluster, topic))}

    def as_text(record: Record) -> Record:
        if (holds := declared.get(record.topic)) is None:
            return record
        return replace(record, key=readable(record.key, holds.key), value=readable(record.value, holds.value))

    return lambda records: _decoded(cluster, list(map(as_text, records)) if declared else records)


def _decoded(cluster: Cluster, records: list[Record]) -> list[Record]:
    """Replace the keys and values that have a registered schema with their JSON."""
    try:
        if not may_have_schemas(cluster):
            return records
        return [
            record if record is stored else DecodedRecord(**asdict(record), stored=stored)
            for record, stored in zip(cluster.schemas.to_json(records), records, strict=True)
        ]
    except UnsupportedOperationError as error:
        raise CommandError(f"{error}; or use --no-decode to print the stored bytes") from None


def _check(arguments: argparse.Namespace) -> None:
    start: Start | None = arguments.start
    if arguments.group == "":
        raise UsageError("--group must not be empty")
    if arguments.group and start is not None and start.kind not in ("earliest", "latest"):
        raise UsageError(
            "with --group, --from must be earliest or latest and applies only to partitions without a "
            f"committed offset; use `streamlog groups reset-offsets {arguments.group} --to ...` to start "
            "elsewhere"
        )
    if arguments.group and arguments.partition:
        raise UsageError("--partition cannot be used with --group, because the group assigns the partitions")
    if arguments.timeout is not None and not arguments.follow:
        raise UsageError(
            "--timeout requires --follow; without --follow, the command exits at the end of the log"
        )
    if arguments.end is not None and arguments.follow:
        raise UsageError("--to cannot be used with --follow")
    if arguments.null is not None and (arguments.format in ("json", "full") or _is_json(arguments)):
        raise UsageError("--null cannot be used with --format json or full, which always print null as null")
    kcat_template = next(filter(None, map(from_kcat, arguments.topics)), None)
    if arguments.follow and kcat_template is not None:
        raise UsageError(
            f"-f means --follow, and kcat's -f is --format here; did you mean --format '{kcat_template}'?"
        )
    if _is_json(arguments) and arguments.format not in (None, "json"):
        raise UsageError(
            f"--json is short for --format json and cannot be used with --format {arguments.format}"
        )


def _is_json(arguments: argparse.Namespace) -> bool:
    """Return whether --json applies to the records. With --output-dir it applies to the summary instead."""
    return arguments.json and arguments.output_dir is None


def _output(arguments: argparse.Namespace, terminal: Terminal) -> Output:
    name = arguments.format or ("json" if _is_json(arguments) else "value")
    separator = os.fsencode(arguments.separator)
    null = None if arguments.null is None else os.fsencode(arguments.null)
    if arguments.output_dir is not None:
        write = make_format(name, separator, null=null, preserve_line_ends=True)
        return OutputDirectory(arguments.output_dir, write, append=bool(arguments.group))
    if terminal.is_closed:
        raise CommandError(
            "stdout is closed, so the records would be lost; use --output-dir to write them to files"
        )
    # With --follow or on a terminal, the final newline must not be delayed.
    preserve_missing_newline = (
        name in ("value", "key-value") and not arguments.follow and not terminal.is_terminal
    )
    return StdoutOutput(
        terminal, make_format(name, separator, null=null), preserve_missing_newline=preserve_missing_newline
    )


def _partitions(cluster: Cluster, arguments: argparse.Namespace) -> list[TopicPartition]:
    return [
        TopicPartition(name, number)
        for name in dict.fromkeys(arguments.topics)
        for number in partitions_of(topic_of(cluster, name, arguments.dir), arguments.partition)
    ]


def _ends(cluster: Cluster, arguments: argparse.Namespace) -> dict[TopicPartition, int]:
    """Return the end offset that --to selects for each partition, or an empty dict without --to."""
    end: Start | None = arguments.end
    if end is None:
        return {}
    partitions = _partitions(cluster, arguments)
    with cluster.consumer(stop_at_end=True, isolation_level=arguments.isolation_level) as lookup:
        lookup.assign(partitions)  # this waits until the owner has stored the current ends
        ends: dict[TopicPartition, int] = lookup.end_offsets(partitions)
        if end.kind == "offset":
            return {tp: min(end.number, ends[tp]) for tp in ends}
        found = lookup.offsets_for_times(dict.fromkeys(partitions, end.number))
    return {tp: ends[tp] if at is None else min(at.offset, ends[tp]) for tp, at in found.items()}


def _group_consumer(cluster: Cluster, arguments: argparse.Namespace) -> tuple[Any, int | None]:
    """Return a consumer that can join the group, and the group's lag (None with --follow)."""
    shared = {
        "enable_auto_commit": False,
        "isolation_level": arguments.isolation_level,
    }
    if arguments.start is not None:
        shared["auto_offset_reset"] = arguments.start.kind
    group = cluster.consumer_group(arguments.group, arguments.topics, **shared)
    total = None if arguments.follow else sum(group.lag().values())
    options: dict[str, Any] = {"stop_at_end": not arguments.follow, "max_poll_records": POLL_RECORDS_MAX}
    return cluster.consumer(group_id=arguments.group, **shared, **options), total


def _assigned_consumer(
    cluster: Cluster, arguments: argparse.Namespace, to: dict[TopicPartition, int], terminal: Terminal
) -> tuple[Any, int | None]:
    """Return a consumer positioned at --from, and the number of offsets to read (None with --follow).

    `to` holds the end offsets selected by --to.
    """
    partitions = _partitions(cluster, arguments)
    consumer = cluster.consumer(
        stop_at_end=not arguments.follow,
        max_poll_records=POLL_RECORDS_MAX,
        isolation_level=arguments.isolation_level,
    )
    consumer.assign(partitions)
    with backend_of(cluster).together():  # before `ends`, so that new records do not look held back
        written = {tp: cluster.topic(tp.topic)[tp.partition].high_watermark for tp in partitions}
    begins, ends = consumer.beginning_offsets(partitions), consumer.end_offsets(partitions)
    _note_held_back(written, ends, arguments, terminal)
    start = arguments.start or Start("earliest")
    if start.kind == "last":
        for tp, end in {**ends, **_stop_offsets(consumer), **to}.items():
            consumer.seek(tp, _nth_last(cluster, arguments, tp, begins[tp], end, start.number))
    else:
        _seek(consumer, start, begins, ends, terminal)
    total = sum(max(0, end - consumer.position(tp)) for tp, end in {**ends, **to}.items())
    return consumer, None if arguments.follow else total


def _stop_offsets(consumer: Any) -> dict[TopicPartition, int]:
    """Return the offsets at which `stop_at_end` stops a consumer. A busy topic has grown since they were fixed."""
    assigned = engine_of(consumer).assigned
    return {tp: own.end_offset for tp, own in assigned.items() if own.end_offset is not None}


def _nth_last(
    cluster: Cluster, arguments: argparse.Namespace, tp: TopicPartition, begin: int, end: int, count: int
) -> int:
    """Return the offset at which the last `count` records begin.

    Subtracting from the end offset is not enough, because transaction markers, aborted records and compacted
    records also use up offsets.
    """
    window = count
    while True:
        start = max(begin, end - window)
        with cluster.consumer(stop_at_end=True, isolation_level=arguments.isolation_level) as reader:
            reader.assign([tp])
            reader.seek(tp, start)
            offsets: list[int] = [record.offset for record in reader if record.offset < end]
        if len(offsets) >= count:
            return offsets[-count]
        if start == begin:
            return begin
        window *= 4


def _note_held_back(
    written: dict[TopicPartition, int],
    ends: dict[TopicPartition, int],
    arguments: argparse.Namespace,
    terminal: Terminal,
) -> None:
    """Report partitions where an open transaction blocks reading, since records would seem to be missing."""
    tool = "kafka-transactions.sh list" if is_url(arguments.dir) else "streamlog transactions list --open"
    for tp, end in ends.items():
        if end < written[tp]:
            terminal.note(
                f"streamlog: {tp.topic}-{tp.partition} is readable only up to offset {end} because a "
                f"transaction is open; see `{tool}`"
            )


def _seek(
    consumer: Any,
    start: Start,
    begins: dict[TopicPartition, int],
    ends: dict[TopicPartition, int],
    terminal: Terminal,
) -> None:
    if start.kind == "offset" and all(start.number > end for end in ends.values()):
        raise CommandError(
            f"offset {start.number} is past the end of the log: "
            + ", ".join(f"{tp.topic}-{tp.partition} has offsets {begins[tp]} to "
                        f"{end - 1}" if end > begins[tp] else
                        f"{tp.topic}-{tp.partition} is empty" for tp, end in list(ends.items())[:4])
        )  # fmt: skip
    for tp, end in ends.items():
        begin = begins[tp]
        match start.kind:
            case "earliest":
                consumer.seek(tp, begin)
            case "latest":
                consumer.seek(tp, end)
            case "timestamp":
                consumer.seek_to_timestamp(tp, start.number)
            case _:
                if start.number < begin:
                    terminal.note(
                        f"streamlog: {tp.topic}-{tp.partition} starts at offset {begin}; earlier records "
                        "have been deleted"
                    )
                consumer.seek(tp, min(max(begin, start.number), end))


class Consumption:
    """One run of `consume`."""

    def __init__(
        self,
        consumer: Any,
        topics: FollowedTopics,
        output: Output,
        arguments: argparse.Namespace,
        ends: dict[TopicPartition, int],
        interrupts: Interrupts,
        terminal: Terminal,
    ) -> None:
        """Set up the run. `ends` holds the end offset that --to selects for each partition, if any."""
        self._consumer = consumer
        self._topics = topics
        self._ends = ends
        self._output = output
        self._grouped = bool(arguments.group)
        if self._grouped:  # commit first, so that the next member does not repeat records
            consumer.subscribe(arguments.topics, on_revoked=lambda partitions: self._commit())
        self._count_max: int | None = arguments.max
        self._timeout_ms = None if arguments.timeout is None else int(arguments.timeout * 1000)
        self._interrupts = interrupts
        self._terminal = terminal
        self._clock = SystemClock()
        self._written: dict[TopicPartition, int] = {}
        self._committed: dict[TopicPartition, int] = {}
        self._committed_ms = self._clock.monotonic_ms()
        self.records = 0
        self.added_partitions: AddedPartitions | None = None
        self.decode: Callable[[list[Record]], list[Record]] = lambda records: records

    def run(self, advance: Any) -> None:
        """Poll, write, flush and commit. Flushed records are committed however the run ends."""
        try:
            self._loop(advance)
        finally:
            self._commit()

    def _loop(self, advance: Any) -> None:
        consumer, clock = self._consumer, self._clock
        last_record_ms, membership = clock.monotonic_ms(), engine_of(consumer).membership
        was_settled = not self._grouped
        while self._interrupts.requested is None and not consumer.at_end and not self._is_at_ends():
            left = (
                POLL_RECORDS_MAX
                if self._count_max is None
                else min(POLL_RECORDS_MAX, self._count_max - self.records)
            )
            if left <= 0:
                return
            records = self._before_ends(self._poll(left))
            now_ms = clock.monotonic_ms()
            # Joining the group can take seconds, which do not count toward --timeout.
            is_settled = not self._grouped or membership is None or membership.is_settled
            is_idle, was_settled = was_settled and is_settled and not records, is_settled
            if not is_idle:
                last_record_ms = now_ms
            if records:
                self._output.write(self.decode(records))
                self._output.flush()
                self.records += len(records)
                advance(len(records))
            self._note_written()
            if is_idle and self._timeout_ms is not None and now_ms - last_record_ms >= self._timeout_ms:
                return
            if self._grouped and now_ms - self._committed_ms >= COMMIT_INTERVAL_MS:
                self._commit()

    def _poll(self, count_max: int) -> list[Record]:
        """Return the next records, unless the directory or a topic was deleted or replaced."""
        try:
            records: list[Record] = self._consumer.poll(SLICE_SECONDS, max_records=count_max)
        except UnknownTopicOrPartitionError:
            self._topics.check(has_records=True)
            raise
        self._topics.check(bool(records))
        if self.added_partitions is not None:
            self.added_partitions.assign(bool(records))
        return records

    def _before_ends(self, records: list[Record]) -> list[Record]:
        """Return the records before `ends`, and seek back to the others so that they are not committed."""
        if not self._ends:
            return records
        past_end: dict[TopicPartition, int] = {}
        before = []
        for record in records:
            tp = TopicPartition(record.topic, record.partition)
            if record.offset < self._ends[tp]:
                before.append(record)
            else:
                past_end.setdefault(tp, record.offset)
        for tp, offset in past_end.items():
            self._consumer.seek(tp, offset)
            self._consumer.pause(tp)
        return before

    def _is_at_ends(self) -> bool:
        partitions = self._consumer.assignment if self._ends else ()
        return bool(partitions) and all(self._consumer.position(tp) >= self._ends[tp] for tp in partitions)

    def _note_written(self) -> None:
        """Save the consumer's positions for the next commit.

        This is done even if no records were read, so that the offset that "latest" resolved to is committed.
        """
        if self._grouped:
            positions = {tp: self._consumer.position(tp) for tp in self._consumer.assignment}
            self._written = {tp: at for tp, at in positions.items() if self._committed.get(tp) != at}

    def _commit(self) -> None:
        written, self._written = self._written, {}
        self._committed_ms = self._clock.monotonic_ms()
        if written:  # the offsets of a deleted topic must not be committed for its successor
            unchanged = self._topics.unchanged()
            written = {tp: offset for tp, offset in written.items() if tp.topic in unchanged}
        if not written:
            return
        try:
            self._consumer.commit(written)
            self._committed.update(written)
        except CommitFailedError as error:
            self._terminal.warn(
                f"streamlog: failed to commit offsets for {plural(len(written), 'partition')}, so the "
                f"records will be delivered again: {error}"
            )
