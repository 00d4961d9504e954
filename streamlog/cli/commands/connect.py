"""`streamlog connect`: copy data between topics, files, databases and servers."""

import argparse
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from typing import Any, Final
lazy import logging
lazy from glob import glob, has_magic

import msgspec

from streamlog import pitfalls
from streamlog.backends.remote import KAFKA
from streamlog.cli.arguments import CONNECT, Commands, add_command, add_kafka_config, add_sync, header
from streamlog.cli.commands.connect_control import add_parsers
from streamlog.cli.commands.connect_tables import (
    add_table_arguments,
    has_table_topics,
    with_table_topics,
    with_tables,
)
from streamlog.cli.failures import LOCKED, CommandError, Terminated, UsageError
from streamlog.cli.following import FollowedTopics
from streamlog.cli.interrupts import SLICE_SECONDS, Interrupts
from streamlog.cli.opening import is_url, writing
from streamlog.cli.records.file_arguments import add_file_arguments, file_options
from streamlog.cli.terminal import Terminal
from streamlog.errors import ConfigError, StreamlogError
from streamlog.errors.wording import closest, plural
from streamlog.files import open_binary
from streamlog.runtime.hooks.garbage_collection import rare_collections
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors import Worker
lazy from streamlog.connectors.files.file_listing import Listing
lazy from streamlog.connectors.files.file_source import GROWING_MESSAGE, FileSource
lazy from streamlog.connectors.running.connector import FAILURE_MESSAGE
lazy from streamlog.connectors.running.source import Source
lazy from streamlog.connectors.running.standby import runner_of
lazy from streamlog.connectors.settings import endpoints
lazy from streamlog.connectors.settings.endpoints import Step, shown
lazy from streamlog.connectors.settings.settings import read_settings
lazy from streamlog.errors.redacting import without_passwords

DESCRIPTION: Final = """\
An ENDPOINT is one of:

  NAME                                       a topic (any name without `/` or `:`)
  ./NAME, PATH/, 'PATH/*.log'                a file, a directory or a quoted glob pattern
  sqlite:///FILE                             a SQLite database
  postgresql://USER:PASSWORD@HOST/DATABASE   a PostgreSQL database
  mysql://USER:PASSWORD@HOST/DATABASE        a MySQL or MariaDB database
  http://HOST:9200/INDEX                     as a sink: an OpenSearch or Elasticsearch index
  http://HOST/PATH                           as a source: a JSON API
  webhook+http://HOST/PATH                   as a sink: a webhook

Examples:
  streamlog connect 'logs/*.log' lines                  copy each line to the topic `lines`
  streamlog connect lines http://127.0.0.1:9200/logs    index the topic in a search engine
  streamlog connect lines sqlite:///logs.db             copy the topic to the table `lines`
  streamlog connect 'logs/*.log' lines sqlite:///logs.db --follow
  streamlog connect ./orders.csv orders --format csv    import CSV, with field names from its header
  streamlog connect sqlite:///shop.db shop --all-tables import each table into a topic shop.TABLE
  streamlog connect ./users.parquet users --key id      import Parquet, with record keys from a column
  streamlog connect ./users.parquet users --key id --replace    also update and delete rows
  streamlog connect ./reply.json events --items data    import the array in {"data": [...]}
  streamlog connect orders ./orders.csv                 export the topic as CSV
  streamlog connect orders lake/                        write Parquet files (or to s3://BUCKET/NAME)
  streamlog connect run connectors.toml --follow        run the connectors in a configuration file
  streamlog connect 'logs/*.log' lines --dir kafka://localhost:9092    use a Kafka cluster's topic

Managing connectors, including those that run in another process:
  streamlog connect status                              list connectors with their state and lag
  streamlog connect offsets NAME                        show a connector's offsets
  streamlog connect pause|resume|restart|stop NAME      control a connector
  streamlog connect reset|delete NAME                   start over, or remove it and its replication slot
  streamlog connect resend TOPIC                        replay a dead-letter topic

If the command is stopped or killed, run it again to resume where it left off.
If another process runs the same connector, the exit code is 3. With --follow, the command stands by
and takes over when that process exits.
Without --follow, the command gives up on an unavailable server after 30 seconds without progress.
Unreadable files and oversized lines are named and skipped, and the exit code is then 1."""

FILE_DESCRIPTION: Final = """\
FILE is a TOML or JSON file with one table per connector, containing `from`, `to` and any options:

  [logs]
  from = "logs/*.log"
  to = "lines"
"""
RETRY_TIMEOUT_MS: Final = 30_000
"""The time to keep retrying an unavailable server. With --follow there is no limit."""
COLLECTION_OBJECTS: Final = 100_000
"""The number of new objects that starts a garbage collection. It exceeds those of a typical batch."""

_NEEDS: Final = {
    "key": "input files or a database to write to, or --poll",
    "replace": "input files, or a database as the first endpoint",
    "append": "input files, a database to read, an HTTP source, a cluster to mirror, or a sink",
    "exclude": "input files, or a database as the first endpoint",
    "strip_cr": "input files",
    "line_time": "input files",
    "key_ignore": "a database or search index to write to",
    "include_keys": "a CSV or JSON Lines file to write to",
    "poll": "a database as the first endpoint",
    "items": "JSON files or an HTTP source",
    "id": "an HTTP source; for files and databases, use --key",
    "page_parameter": "an HTTP source",
    "offset_parameter": "an HTTP source",
    "next_page": "an HTTP source",
    "parse_logs": "a sink, as in `streamlog connect lines sqlite:///logs.db --parse-logs`",
}
"""The endpoints without which a flag would have no effect."""


def add_parser(commands: Commands) -> None:
    """Add `connect`."""
    parser = add_command(
        commands, "connect", run, "copy data between topics, files, databases and servers", DESCRIPTION
    )
    parser.add_argument(
        "endpoints",
        metavar="ENDPOINT",
        nargs="+",
        help="two or more endpoints; data is copied from each one to the next",
    )
    _add_shared(parser)
    _add_input_arguments(parser)
    add_table_arguments(parser)
    parser.add_argument(
        "--key",
        type=_column_names,
        metavar="COLUMN,...",
        help="the columns that identify a row: the record key for input files, and the primary key for a database",
    )
    parser.add_argument(
        "--id",
        type=_column_names,
        metavar="FIELD,...",
        help="the field that identifies an item of an HTTP source, so that no run repeats it; with further "
        "fields, such as id,updated_at, an item is copied again when they change",
    )
    for kind, meaning in {"page": "the number of a page", "offset": "the number of items to skip"}.items():
        parser.add_argument(
            f"--{kind}-parameter", metavar="NAME", help=f"an HTTP source's query parameter for {meaning}"
        )
    parser.add_argument(
        "--next-page",
        metavar="PATH",
        help='the field of an HTTP response that has the URL of the next page, or "" to read only the first page',
    )
    parser.add_argument(
        "--parse-logs",
        action="store_true",
        help="write log lines to the sink with the columns that SQL sees, such as time, level and message",
    )
    parser.add_argument(
        "--complete",
        action="store_true",
        help="treat input files as complete: do not wait for the newline of the last line, "
        "or for the end of the last record with --first-line",
    )
    _add_sink_arguments(parser)
    parser.add_argument(
        "--dead-letters",
        metavar="TOPIC",
        help="send rejected records to this dead-letter topic and continue (default: stop)",
    )
    add_sync(parser)

    running = add_command(
        commands,
        "connect run",
        run_file,
        "run the connectors in a configuration file",
        FILE_DESCRIPTION,
    )
    running.add_argument("file", metavar="FILE")
    _add_shared(running)
    add_sync(running)
    add_parsers(commands)


def _add_sink_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--key-ignore",
        action=argparse.BooleanOptionalAction,
        help="whether a database or search index keeps every record, instead of the latest of each key "
        "(default: the latest for a table; otherwise stop at a repeated key)",
    )
    parser.add_argument(
        "--no-escape-formulas",
        action="store_true",
        help="write strings such as =1+1 to a CSV file without the leading ' that keeps spreadsheets "
        "from evaluating them",
    )
    parser.add_argument(
        "--include-keys",
        action=argparse.BooleanOptionalAction,
        help="whether to write record keys to a CSV or JSON Lines file (default: unless the values repeat them)",
    )


def _add_input_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--first-line",
        metavar="PATTERN",
        help="a regular expression matching the first line of each multi-line record, such as a stack trace",
    )
    parser.add_argument(
        "--line-time",
        action="store_true",
        help="use the time in each line as its record's timestamp; a new topic then has no retention",
    )
    parser.add_argument(
        "--header",
        type=header,
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="add this header to every record of the input files (may be repeated)",
    )
    parser.add_argument(
        "--pattern",
        metavar="PATTERN",
        help="a regular expression whose named groups become the fields of each line, such as "
        "'(?P<time>\\S+) (?P<message>.*)'",
    )
    parser.add_argument(
        "--format",
        choices=["json", "csv", "parquet", "text"],
        help="read input files as JSON (documents may span lines or be in an array), CSV, Parquet or lines of text "
        "(default: text, except for .jsonl, .ndjson and .parquet)",
    )
    add_file_arguments(parser)
    parser.add_argument(
        "--replace",
        action="store_true",
        help="the input files are the whole table: update the rows that have changed, and delete missing ones; "
        "a database is the one that was imported from another path or address",
    )
    parser.add_argument(
        "--append",
        action="store_true",
        help="each input file has only new rows or corrections by --key, even under an earlier name; a database "
        "is another one than those imported before; with --poll or a sink that is the only step, the copy "
        "may keep rows that its source no longer has, and an export has the history of a table; "
        "each HTTP poll is a new observation; from kafka://, the topic may have records of its own",
    )
    parser.add_argument(
        "--exclude",
        type=_column_names,
        action="extend",
        metavar="COLUMN,...",
        help="columns of the input files or tables that must not be stored; TABLE.COLUMN selects one table",
    )
    parser.add_argument(
        "--strip-cr",
        action=argparse.BooleanOptionalAction,
        help="remove the carriage returns of Windows line endings (default: from files that are new to the connector)",
    )


def _column_names(text: str) -> list[str]:
    return [name.strip() for name in text.split(",")]


def _add_shared(parser: argparse.ArgumentParser) -> None:
    add_kafka_config(parser)
    parser.add_argument("--follow", "-f", action="store_true", help="keep copying new data until Ctrl-C")


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    """Copy between the given endpoints until the input ends or a signal arrives."""
    return _copy(arguments, terminal, with_tables(_steps(arguments), arguments), are_named=False)


def run_file(arguments: argparse.Namespace, terminal: Terminal) -> int:
    """Run the connectors in a configuration file until the input ends or a signal arrives."""
    return _copy(arguments, terminal, read_settings(arguments.file))


def _copy(
    arguments: argparse.Namespace, terminal: Terminal, steps: list[Step], are_named: bool = True
) -> int:
    """Run the connectors that `steps` describes. `are_named` is true if the user chose their names."""
    with _without_secrets():
        for _, source, target, _ in steps:
            endpoints.check(source, target)
    # Sources create topics.
    steps = sorted(steps, key=lambda step: endpoints.topics_of(step.source) is not None)
    writes_topics = any(endpoints.topics_of(source) is None for _, source, _, _ in steps)
    with (
        rare_collections(COLLECTION_OBJECTS),  # the rows of a batch have no cycles to collect
        _printing_warnings(terminal),
        writing(arguments, create=writes_topics) as cluster,
        Interrupts() as interrupts,
        Worker(cluster) as worker,
    ):
        if not are_named:
            with _without_secrets():
                steps = [
                    step._replace(name=endpoints.name_in(cluster, str(step.source), step.target))
                    for step in steps
                ]
        if not arguments.follow and not is_url(arguments.dir):
            _reject_running(cluster, steps)
        retry_options = {} if arguments.follow else {"errors_retry_timeout": RETRY_TIMEOUT_MS}
        with _without_secrets():
            ends = [
                endpoints.add(worker, name, source, target, {**retry_options, **options}, are_named)
                for name, source, target, options in with_table_topics(steps)
            ]
        if arguments.follow:
            terminal.note("streamlog: waiting for new data; press Ctrl-C to stop")
        else:
            worker.end()
        try:
            _wait(cluster, worker, interrupts, terminal, arguments.follow)
            if interrupts.requested is not None:
                terminal.note(
                    "streamlog: stopping after the current batch; press Ctrl-C again to stop immediately"
                )
            worker.close()
        except KeyboardInterrupt, Terminated:  # a second signal
            worker.leave()
            raise
        _print_summary(worker, steps, terminal)
        for end in ends:
            if interrupts.requested is not None and isinstance(end, Source):
                end.report_unread()
        _note_growing_files(ends, terminal)
        _check_result(worker, is_chain=len(steps) > 1 and not are_named, is_finite=not arguments.follow)
        return interrupts.exit_code


def _check_result(worker: Worker, is_chain: bool, is_finite: bool) -> None:
    """Raise if a connector has failed, or has left input unread."""
    for status in worker.status():
        failure = worker.failures.get(status.name)
        if is_chain and status.kind == "sink" and "--append" in str(failure):
            raise CommandError(f"{failure}. To give --append to this sink, run it in a command of its own")
    worker.check()
    for status in worker.status():
        if is_finite and status.state == "PAUSED":
            raise CommandError(
                f"the copy is incomplete, because a connector is paused; run `streamlog connect resume {status.name}`"
            )


def _reject_running(cluster: Cluster, steps: list[Step]) -> None:
    """Fail if another process runs one of the connectors, as when two runs of a cron job overlap."""
    for step in steps:
        if (runner := runner_of(cluster, step.name)) is not None:
            raise CommandError(
                f"connector {step.name!r} is already running in {runner}, so nothing was copied; try again when "
                "it has finished, or add --follow to stand by and take over",
                LOCKED,
            )


def _note_growing_files(ends: list[Any], terminal: Terminal) -> None:
    """Name the live logs whose last multiline record is left for the next run."""
    for path in sorted(path for end in ends if isinstance(end, FileSource) for path in end.growing):
        terminal.note(f"streamlog: {GROWING_MESSAGE % path}")


def _wait(
    cluster: Cluster, worker: Worker, interrupts: Interrupts, terminal: Terminal, follows: bool
) -> None:
    done = 0
    names = {name for status in worker.status() for name in status.topics}
    topics = FollowedTopics(cluster, names)
    reported: set[str] = set()
    with terminal.progress("copying", None, "records") as progress:
        while interrupts.requested is None and not worker.wait(SLICE_SECONDS):
            copied = worker.copied
            progress.advance(copied - done)
            topics.report_changes(names, copied > done, terminal)
            done = copied
            for name, failure in worker.failures.items():
                if name not in reported:  # warn now, because the other connectors may run for a long time
                    advice = f". Run `streamlog connect restart {name}` to restart it" if follows else ""
                    terminal.warn(f"streamlog: {failure}{advice}")
                    reported.add(name)


def _print_summary(worker: Worker, steps: list[Step], terminal: Terminal) -> None:
    ends = {name: (shown(source), shown(target)) for name, source, target, _ in steps}
    if terminal.json:
        terminal.document(
            [
                {"from": ends[status.name][0], "to": ends[status.name][1], **msgspec.structs.asdict(status)}
                for status in worker.status()
            ]
        )
        return
    for status in worker.status():
        refused = f", {plural(status.refused, 'record')} rejected" if status.refused else ""
        source, target = ends[status.name]
        if any(step.name == status.name and has_table_topics(step) for step in steps):
            target += ".*"
        if not terminal.quiet:
            terminal.line(f"copied {plural(status.records, 'record')} from {source} to {target}{refused}")
        formats = (_omitted_format(step) for step in steps if step.name == status.name)
        if status.records and (format := next(formats, None)):
            terminal.note(
                f"streamlog: {source} was copied as lines of text; to get its columns, import it into a new "
                f"topic with --format {format}"
            )


def _omitted_format(step: Step) -> str | None:
    """Return the format of a CSV file or JSON array that the command line names without an option that parses it."""
    if "format" not in step.options or any(
        map(step.options.get, ("format", "items", "pattern", "first_line"))
    ):
        return None
    path = str(step.source)
    name = path.lower().removesuffix(".gz")
    if name.endswith(".json") and os.path.isfile(path):
        with suppress(OSError, StreamlogError), open_binary(path) as file:
            return "json" if file.read(64).lstrip().startswith((b"[", b"{\n", b"{\r")) else None
    return "csv" if name.endswith((".csv", ".tsv")) else None


@contextmanager
def _without_secrets() -> Iterator[None]:
    """Turn a ConfigError into a UsageError, removing passwords from its message."""
    try:
        yield
    except ConfigError as error:
        raise UsageError(without_passwords(str(error))) from None


@contextmanager
def _printing_warnings(terminal: Terminal) -> Iterator[None]:
    """Print the connectors' warnings and rejected records, but not their failures, which the command reports itself."""

    class Notes(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.msg != FAILURE_MESSAGE:
                show = terminal.warn if record.name == pitfalls.LOGGER else terminal.note
                show(f"streamlog: {record.getMessage()}")

    notes = Notes(logging.WARNING)
    loggers = {
        logger: logger.propagate
        for logger in map(logging.getLogger, ("streamlog.connectors", pitfalls.LOGGER))
    }
    for logger in loggers:
        logger.propagate = False
        logger.addHandler(notes)
    try:
        yield
    finally:
        pitfalls.log_totals()
        for logger, propagated in loggers.items():
            logger.removeHandler(notes)
            logger.propagate = propagated


# -- building the steps ------------------------------------------------------------------------------------


def _steps(arguments: argparse.Namespace) -> list[Step]:
    """Describe one connector (a `Step`) for each pair of adjacent endpoints."""
    given = list(arguments.endpoints)
    if len(given) < 2:
        suggestion = closest(given[0], CONNECT)
        hint = f"; did you mean `streamlog connect {suggestion}`?" if suggestion else ""
        raise UsageError(
            f"missing destination after {given[0]!r}: expected `streamlog connect FROM TO`, such as "
            f"`streamlog connect 'logs/*.log' lines`{hint}"
        )
    for index in range(len(given) - 1):
        given[index : index + 2] = endpoints.with_topic(given[index], given[index + 1])
    steps: list[Step] = []
    for source, target in pairwise(given):
        options: dict[str, Any] = {}
        if endpoints.topic_of(source) is None and "://" not in source:
            if source.endswith(".*"):  # it may be meant as a pattern of topics
                with _without_secrets():
                    endpoints.check(source, target)
            _check_files(source, arguments.dir)
            options = {"first_line": arguments.first_line, "complete": arguments.complete}
            options.update(format=arguments.format, pattern=arguments.pattern)
            options.update(file_options(arguments), key=arguments.key)
            options.update(replace=arguments.replace, append=arguments.append, strip_cr=arguments.strip_cr)
            headers = [(name, os.fsencode(value)) for name, value in arguments.header]
            options.update(line_time=arguments.line_time, record_headers=headers)
        elif arguments.poll and not steps and "://" in source:
            options = {"poll": arguments.poll, "key": arguments.key}
        elif source.startswith(("http://", "https://")):
            names = "items", "id", "page_parameter", "offset_parameter", "next_page", "encoding"
            options = {name: getattr(arguments, name) for name in names} | {
                "append": arguments.append or None
            }
        is_database = "://" in source and endpoints.takes(source, "settle_ms", is_source=True)
        # The flag means something else to a sink, so in a chain only the source gets it.
        is_for_sink = endpoints.takes(target, "append") and not any(
            step.options.get("append") for step in steps
        )
        if arguments.append and (is_database or source.startswith(KAFKA) or is_for_sink):
            options["append"] = True
        if arguments.replace and is_database:
            options["replace"] = True
        if arguments.exclude and endpoints.takes(source, "exclude", is_source=True):
            options["exclude"] = arguments.exclude
        for option in ("include_keys", "key_ignore"):
            if getattr(arguments, option) is not None and endpoints.takes(target, option):
                options[option] = getattr(arguments, option)
        if arguments.key and endpoints.takes(target, "key"):
            options["key"] = arguments.key
        if arguments.no_escape_formulas and endpoints.takes(target, "escape_formulas"):
            options["escape_formulas"] = False
        if arguments.parse_logs and endpoints.topic_of(source) is not None:
            options["parse_logs"] = True
        if arguments.dead_letters is not None:
            options["errors_deadletterqueue_topic_name"] = arguments.dead_letters
        if endpoints.takes(target, "auto_evolve"):
            # This is convenient for ad hoc copies. To choose otherwise, use a configuration file.
            options["auto_evolve"] = True
        steps.append(endpoints.Step(endpoints.name_for(source, target), source, target, options))
    for option, need in _NEEDS.items():
        if getattr(arguments, option) and not any(option in step.options for step in steps):
            raise UsageError(f"--{option.replace('_', '-')} needs {need}")
    if arguments.header and not any("record_headers" in step.options for step in steps):
        raise UsageError(
            "--header needs input files; for HTTP requests, set `headers` in a configuration file"
        )
    if arguments.no_escape_formulas and not any("escape_formulas" in step.options for step in steps):
        raise UsageError("--no-escape-formulas needs a CSV file to write to")
    return steps


def _check_files(source: str, directory: str) -> None:
    """Reject a misspelled path before a directory or a topic is created for it."""
    path = os.path.expanduser(source)
    if os.path.exists(path) or (has_magic(path) and glob(path, recursive=True)):
        return
    for other, reason in Listing([path]).unreadable.items():
        raise CommandError(f"cannot read {other}: {reason}")
    # Only the source's stored position tells an inbox that has been emptied from a wrong pattern.
    is_inbox = has_magic(path) and glob(os.path.dirname(path) or os.curdir, recursive=True)
    if not (is_inbox and (is_url(directory) or os.path.exists(directory))):
        raise CommandError(f"no such file: {source}")
