"""`streamlog produce`: turn the lines of files or stdin into records.

Every byte of a line is preserved (see `input_lines`), so `consume --output-dir` can exactly reproduce files
that were produced with --key-file.

    Source --chunks--> lines, documents --RecordMaker--> records --Production--> the topic
"""

import argparse
import sys
from typing import Final

from streamlog.cli.arguments import (
    Commands,
    add_command,
    add_config,
    add_kafka_config,
    add_replication,
    add_sync,
    header,
    whole,
)
from streamlog.cli.commands.produce_run import Production
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.interrupts import Interrupts
from streamlog.cli.opening import config_of, reject_internal, topic_to_write, writing
from streamlog.cli.records.file_arguments import add_file_arguments, file_options
from streamlog.cli.records.formats import PRODUCE_FORMATS
from streamlog.cli.records.input_lines import STDIN, LineSource, expand_patterns
from streamlog.cli.records.record_maker import RecordMaker
from streamlog.cli.records.schema_input import add_schema_arguments, encoder
from streamlog.cli.terminal import Terminal
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.client.topics.topic import Topic
from streamlog.errors import ConfigError
from streamlog.errors.wording import plural
from streamlog.files.binary_files import implied_format
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.files.csv_options import CsvOptions, csv_options

DESCRIPTION: Final = """\
Reads stdin if FILE is omitted or is -. Each line is written as a record as soon as it is complete.

Examples:
  streamlog produce logs app.log web.log --create --partitions 4 --key-regex '^(\\S+)'
  streamlog produce orders orders.csv --create --format csv
  tail -F app.log | streamlog produce logs
  streamlog consume old --format json | streamlog produce new --format json

Records with the same key stay in order. --key-file keeps the lines of each file together, so that
`consume --output-dir` can restore the files byte for byte."""


def add_parser(commands: Commands) -> None:
    """Add `produce`."""
    parser = add_command(commands, "produce", run, "write lines from files or stdin to a topic", DESCRIPTION)
    parser.add_argument("topic", metavar="TOPIC")
    parser.add_argument(
        "files", metavar="FILE", nargs="*", default=[], help="files or patterns to read; - is stdin (default)"
    )
    parser.add_argument("--create", action="store_true", help="create the topic if it does not exist")
    parser.add_argument(
        "--partitions", type=whole(1), metavar="N", help="with --create: number of partitions (default 1)"
    )
    add_config(parser, "with --create: a topic option, such as max.message.bytes=2097152 (may be repeated)")
    parser.add_argument(
        "--format",
        choices=PRODUCE_FORMATS,
        default="value",
        help="input format; by default, each line is a record's value",
    )
    parser.add_argument(
        "--separator",
        default="\t",
        metavar="TEXT",
        help="the key-value separator for --format key-value (default: a tab)",
    )
    add_file_arguments(parser)
    keys = parser.add_mutually_exclusive_group()
    keys.add_argument("--key", metavar="TEXT", help="use this key for every record")
    keys.add_argument(
        "--key-regex",
        metavar="REGEX",
        help="extract the key from each line: the first capture group, or else the whole match",
    )
    keys.add_argument("--key-file", action="store_true", help="use the file name, as given, as the key")
    parser.add_argument(
        "--header",
        type=header,
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="add this header to every record (may be repeated)",
    )
    parser.add_argument(
        "--null",
        metavar="TEXT",
        help="treat a key or value equal to TEXT as null; a null value is a tombstone",
    )
    parser.add_argument(
        "--raw",
        action="store_true",
        help="do not decompress files or strip byte order marks (as with --key-file and "
        "--whole-file), and do not check or convert records for a declared topic",
    )
    parser.add_argument(
        "--whole-file", action="store_true", help="write one record per file instead of one per line"
    )
    parser.add_argument(
        "--partition",
        type=whole(0),
        metavar="N",
        help="write to this partition instead of partitioning by key",
    )
    parser.add_argument(
        "--compression",
        choices=("none", "zstd"),
        default="none",
        help="compression codec for stored batches (default none)",
    )
    add_schema_arguments(parser)
    add_replication(parser)
    add_sync(parser)
    add_kafka_config(parser)


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    """Produce all input, stopping at the first line that fails."""
    reject_internal(arguments.topic)
    arguments.files = expand_patterns(arguments.files)
    is_raw = arguments.raw or arguments.key_file or arguments.whole_file
    if arguments.format == "value" and not is_raw:
        arguments.format = implied_format(arguments.files, arguments.items) or "value"
    maker = _record_maker(arguments)
    options = _csv_options(arguments)
    report = _Report(terminal)
    sources = [
        LineSource(name, is_raw=is_raw, report=report, encoding=options.encoding)
        for name in arguments.files or [STDIN]
    ]
    if is_raw and options.encoding:
        raise UsageError(
            "--encoding cannot be used with --raw, --key-file or --whole-file, which store bytes"
        )
    sizes = [source.size_bytes() for source in sources]
    total = sum(size for size in sizes if size) if all(sizes) else None
    if any(source.is_stdin for source in sources) and sys.stdin.isatty():
        terminal.note("Each line you type becomes a record. Press Ctrl-D to finish.")
    with (
        writing(arguments, create=arguments.create) as cluster,
        topic_to_write(cluster, arguments, create=arguments.create) as topic,
        Interrupts() as interrupts,
    ):
        _check_topic(cluster, topic, arguments)
        maker.needs_keys = "compact" in config_of(topic)["cleanup.policy"]
        maker.encode_key, maker.encode_value = (
            encoder(cluster, arguments, is_key) for is_key in (True, False)
        )
        maker.decode = lambda records: (
            cluster.schemas.to_json(records) if may_have_schemas(cluster) else records
        )
        production = Production(cluster, topic, arguments, maker, options, interrupts, terminal)
        with terminal.progress("producing", total, "bytes") as progress:
            production.run(sources, progress.advance)
        production.report()
    return interrupts.exit_code


class _Report:
    """Reports how input files were decoded, once for each kind of conversion."""

    def __init__(self, terminal: Terminal) -> None:
        self._terminal = terminal
        self._reported: set[str] = set()

    def __call__(self, name: str, conversion: str) -> None:
        if conversion not in self._reported:
            self._reported.add(conversion)
            self._terminal.note(f"streamlog: {name}: {conversion} (use --raw to read files unchanged)")


def _check_topic(cluster: Cluster, topic: Topic, arguments: argparse.Namespace) -> None:
    if arguments.create:  # an existing topic must match the requested settings
        cluster.create_topic(
            topic.name,
            arguments.partitions,
            arguments.replication_factor,
            dict(arguments.config),
            exist_ok=True,
        )
    if arguments.partition is not None and arguments.partition >= len(topic):
        raise CommandError(
            f"topic {topic.name!r} has no partition {arguments.partition}; it has "
            f"{plural(len(topic), 'partition')}, numbered from 0"
        )


def _csv_options(arguments: argparse.Namespace) -> CsvOptions:
    options = file_options(arguments)
    if options.pop("envelopes", None) is not None and arguments.format != "json":
        raise UsageError("--no-envelopes requires --format json")
    if options.pop("items", None) is not None and arguments.format != "json":
        raise UsageError("--items requires --format json")
    try:
        return csv_options(arguments.format, **options)
    except ConfigError as error:
        raise UsageError(str(error)) from None


def _record_maker(arguments: argparse.Namespace) -> RecordMaker:
    if arguments.format in ("csv", "parquet") and (arguments.key_regex is not None or arguments.key_file):
        raise UsageError(f"--key-regex and --key-file cannot be used with --format {arguments.format}")
    if arguments.format != "value" and (arguments.key_regex is not None or arguments.key_file):
        raise UsageError(
            f"--key-regex and --key-file cannot be used with --format {arguments.format}, which reads keys "
            "from the input"
        )
    if arguments.format == "key-value" and arguments.key is not None:
        raise UsageError("--key cannot be used with --format key-value, which reads keys from the input")
    if arguments.format != "value" and arguments.whole_file:
        raise UsageError(
            f"--whole-file cannot be used with --format {arguments.format}, which reads the input line by line"
        )
    if arguments.message is not None and arguments.schema is None:
        raise UsageError("--message requires --schema")
    if not arguments.separator:
        raise UsageError("--separator must not be empty")
    if not arguments.create and (arguments.partitions is not None or arguments.config):
        raise UsageError(
            f"{'--config' if arguments.config else '--partitions'} requires --create; use `streamlog topics "
            "alter` to change an existing topic"
        )
    return RecordMaker(arguments)
