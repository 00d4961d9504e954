"""`streamlog perf pipeline|compare`: benchmark a user's pipeline, and compare two saved results."""

import argparse
import shlex
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec

from streamlog.cli.arguments import (
    SYNC_MODES,
    Commands,
    add_command,
    add_kafka_config,
    key_value,
    seconds,
    whole,
)
from streamlog.cli.failures import FAILED, CommandError, UsageError
from streamlog.cli.opening import reading, topic_of
from streamlog.cli.records.file_arguments import add_file_arguments, file_options
from streamlog.cli.terminal import Terminal
from streamlog.errors import StreamlogError
from streamlog.errors.redacting import describe_error
from streamlog.runtime import platform
lazy from streamlog.backends.local.opening import share_by_default
lazy from streamlog.benchmarking.comparison import TOLERANCE
lazy from streamlog.benchmarking.faults import crash_input_leader
lazy from streamlog.benchmarking.harness import benchmark_pipeline
lazy from streamlog.benchmarking.inputs import file_source
lazy from streamlog.benchmarking.page import templates
lazy from streamlog.benchmarking.results import BenchmarkResult
lazy from streamlog.cli.commands.streams_program import applications_in, import_program

DESCRIPTION: Final = """\
PROGRAM is a Python file with Streams objects, FILE.py:NAME for one application or handler, or
FILE.sql. A Python file is imported, so keep a call of group.run() under `if __name__ == "__main__"`.
Each trial runs on a new temporary cluster. The exit code is 1 if --rate overloads the pipeline.

Examples:
  streamlog perf pipeline app.py --from-file orders.jsonl --rate 1000
  streamlog perf pipeline app.py:handle --from-function app.py:order --p99-ms 50 --html page.html
  streamlog perf pipeline --exec 'node app.js {bootstrap}' --topic in --output out --from-topic orders"""
_SETTINGS: Final = (
    *("rate", "backlog", "p99_ms", "seconds", "warmup", "repeats"),
    *("topic", "output", "partitions", "brokers", "acks", "sync", "timeout", "queue", "batches"),
)


def add_parsers(perf: Commands) -> None:
    """Add `pipeline` and `compare`. Options that are not given get the defaults of the Python API."""
    parser = add_command(perf, "pipeline", run_pipeline, "benchmark your own pipeline", DESCRIPTION)
    add = parser.add_mutually_exclusive_group(required=True).add_argument
    add("program", metavar="PROGRAM", nargs="?")
    add("--exec", metavar="COMMAND", help="a Kafka client of {bootstrap} or $KAFKA_BOOTSTRAP_SERVERS")
    add = parser.add_mutually_exclusive_group(required=True).add_argument
    add("--from-file", metavar="FILE", help="read the records from a CSV, JSON or text file")
    add("--from-topic", metavar="TOPIC", help="read the records from this topic in --dir")
    add("--from-function", metavar="FILE.py:NAME", help="call this function with each record's number")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--backlog", type=whole(1), metavar="N", help="time N waiting records (default 10,000)")
    add("--rate", type=float, metavar="N", help="send N records per second")
    add("--p99-ms", type=float, metavar="MS", help="find the highest rate with this 99th percentile")
    add = parser.add_argument
    add("--seconds", type=seconds, metavar="S", help="duration of a trial at a fixed rate (default 2)")
    add("--warmup", type=whole(0), metavar="N", help="untimed records before each trial (default 100)")
    add("--repeats", type=whole(1), metavar="N", help="number of trials or searches (default 5)")
    add("--topic", metavar="TOPIC", help="the pipeline's input topic")
    add("--output", metavar="TOPIC", help="a handler's output, or a command's if it keeps each record's key")
    add("--queue", action="store_true", default=None, help="run the handler in a job queue")
    add("--batches", action="store_true", default=None, help="call the handler with lists of records")
    add(
        "--partitions",
        type=whole(1),
        metavar="N",
        help="partitions of each topic (default 2, or a declared number that conflicts with it)",
    )
    add(
        "--brokers",
        type=whole(1),
        metavar="N",
        help="brokers, with up to 3 replicas of each topic (default 1)",
    )
    add(
        "--acks",
        choices=("all", "1", "0"),
        help="acks of the input, and of outputs that are not transactional (default all)",
    )
    add("--sync", choices=SYNC_MODES, help="durability of the temporary cluster (default off)")
    add("--setup", metavar="FILE.py:NAME", help="call this function with each new cluster")
    add(
        "--crash-leader",
        action="store_true",
        help="crash the leader of the input's first partition halfway through each trial (implies --brokers 3)",
    )
    add("--timeout", type=seconds, metavar="S", help="time allowed without progress (default 30)")
    add(
        "--option",
        type=key_value,
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help="an option for a handler, such as workers=2 or value_deserializer=json (may be repeated)",
    )
    add("--save", metavar="FILE", help="save the result for `perf compare`")
    add("--html", metavar="FILE", help="write a page with latency against rate and the time of each step")
    add("--format", choices=("csv", "json"), help="the format of --from-file (default: by its extension)")
    add_file_arguments(parser)
    add_kafka_config(parser)

    about = "The exit code is 1 if a slowdown exceeds both the tolerance and the noise."
    add = add_command(
        perf, "compare", run_compare, "compare two saved pipeline benchmarks", about
    ).add_argument
    add("baseline", metavar="BASELINE")
    add("result", metavar="FILE")
    add("--tolerance", type=float, metavar="FRACTION", help="the slowdown to accept (default 0.1)")


def run_pipeline(arguments: argparse.Namespace, terminal: Terminal) -> int:
    for path in map(Path, filter(None, (arguments.save, arguments.html))):
        if path.is_dir() or not path.parent.is_dir():
            raise UsageError(f"cannot write {path}: expected a file in an existing directory")
    if arguments.html:
        templates()  # report a missing extra before the trials
    options = {name: _option_value(text) for name, text in arguments.option}
    options |= {name: value for name in _SETTINGS if (value := getattr(arguments, name)) is not None}
    if arguments.crash_leader:
        if options.setdefault("brokers", 3) == 1:
            raise UsageError("--crash-leader needs another broker to take over; use --brokers 3")
        options["fault"] = crash_input_leader
    with ExitStack() as stack:
        load = cache(lambda path: _imported(path, stack))
        pipeline = _pipeline(arguments, load)
        records = _records(arguments, load, stack)
        if arguments.setup:
            options["setup"] = _named(arguments.setup, load)
        if arguments.p99_ms:
            terminal.note("searching; each repeat takes about six trials")
        result = benchmark_pipeline(pipeline, records, **options)
    if arguments.save:
        result.save(arguments.save)
    if arguments.html:
        result.write_html(arguments.html)
    _show(result, terminal)
    return FAILED if result.overloaded else 0


def run_compare(arguments: argparse.Namespace, terminal: Terminal) -> int:
    tolerance = TOLERANCE if arguments.tolerance is None else arguments.tolerance
    comparison = BenchmarkResult.load(arguments.result).compare(arguments.baseline, tolerance)
    _show(comparison, terminal)
    return FAILED if comparison.regressed else 0


def _show(result: object, terminal: Terminal) -> None:
    if terminal.json:
        terminal.document(result)
    else:
        terminal.lines(str(result))


def _option_value(text: str) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text


def _pipeline(arguments: argparse.Namespace, load: Callable[[str], Any]) -> Any:
    if arguments.exec is not None:
        words = shlex.shlex(arguments.exec, posix=True)
        words.whitespace_split = True
        words.commenters = ""
        if platform.IS_WINDOWS:
            words.escape = ""  # backslashes separate folders there
        try:
            return list(words)
        except ValueError as error:
            raise UsageError(f"invalid --exec: {error}") from None
    path = arguments.program
    if ".py:" in path:
        return _named(path, load)
    if path.lower().endswith(".sql"):
        return Path(path).read_text(encoding="utf-8-sig")
    if not (found := applications_in(load(path))):
        raise CommandError(f"{path} has no Streams object at its top level; for a handler, use {path}:NAME")
    return found


def _records(arguments: argparse.Namespace, load: Callable[[str], Any], stack: ExitStack) -> Any:
    if arguments.from_file is not None:
        return file_source(arguments.from_file, arguments.format, **file_options(arguments))
    if arguments.format or file_options(arguments):
        raise UsageError("--format and the options for CSV and JSON require --from-file")
    if arguments.from_topic is not None:
        cluster = stack.enter_context(reading(arguments))
        return topic_of(cluster, arguments.from_topic, arguments.dir, suggest_create=False)
    return _named(arguments.from_function, load)


def _named(reference: str, load: Callable[[str], Any]) -> Any:
    path, _, name = reference.rpartition(":")
    if not path:
        raise UsageError(f"invalid function {reference!r}: expected FILE.py:NAME")
    if not hasattr(load(path), name):
        raise CommandError(f"{path} does not define {name!r} at its top level")
    return getattr(load(path), name)


def _imported(path: str, stack: ExitStack) -> Any:
    """Import a program. Its directory is shared, because the same program may be running."""
    if not Path(path).is_file():
        raise CommandError(f"no such file: {path}")
    try:
        with share_by_default():
            module = import_program(Path(path))
    except CommandError, StreamlogError:
        raise
    except Exception as error:
        raise CommandError(f"cannot import {path}: {describe_error(error)}") from error
    for app in applications_in(module):
        if app.program.has_cluster:
            stack.callback(app.cluster.close)
    return module
