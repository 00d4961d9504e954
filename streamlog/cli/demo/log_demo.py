"""`streamlog demo`: produce and consume realistic logs, kill the process, resume and verify the result.

this process                                   child process (`child_process`)
  generates the input, starts the child   -->  produces lines; consumers join and leave a group
  prints its events, kills it halfway     <--  events, as JSON lines
  restarts it                             -->  resumes from the log's end and the committed offsets
  compares input, log and deliveries
"""

import argparse
import os
import subprocess
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp
from typing import Any, Final

import msgspec

import streamlog
from streamlog.cli.arguments import DIRECTORY_DEFAULT, Commands, add_command, whole
from streamlog.cli.demo.child_process import (
    FIRST_RUN,
    GROUP,
    PARTITIONS,
    SECOND_RUN,
    TOPIC,
    Delivery,
    Task,
    delivery_of,
    read_journal,
)
from streamlog.cli.demo.log_lines import Line, LogFile, generate_log, read_input
from streamlog.cli.failures import DAMAGED, OK, CommandError
from streamlog.cli.opening import require_new
from streamlog.cli.records.input_lines import expand_patterns
from streamlog.cli.terminal import Terminal, size
from streamlog.errors.wording import plural
from streamlog.runtime import platform
from streamlog.runtime.clock import SystemClock

DESCRIPTION: Final = """\
A producer writes generated log lines (or your own FILEs) to a topic, and a consumer group reads them while
its three members join and leave. Halfway through, the process is killed and a new one resumes
the work. The demo then verifies that every line was stored exactly once and delivered unchanged and in order.

  streamlog demo
  streamlog demo /var/log/*.log --dir demo-data     use your own files and keep the data directory

The demo takes about ten seconds, or two with --fast."""

LINES: Final = 20_000
LINES_MIN: Final = 200
PAUSE_MS: Final = 15
_SIGNAL: Final = "" if platform.IS_WINDOWS else " with SIGKILL"


def add_parser(commands: Commands) -> None:
    """Add `demo`."""
    parser = add_command(
        commands,
        "demo",
        run,
        "run a crash recovery demo: produce, consume, kill, resume, verify",
        DESCRIPTION,
    )
    parser.add_argument(
        "files", metavar="FILE", nargs="*", help="log files to use instead of generated lines"
    )
    parser.add_argument(
        "--lines",
        type=whole(LINES_MIN),
        default=LINES,
        metavar="N",
        help=f"number of lines to generate (default {LINES:,})",
    )
    parser.add_argument(
        "--seed", type=int, default=7, metavar="N", help="random seed for the generated lines (default 7)"
    )
    parser.add_argument(
        "--key-regex",
        metavar="REGEX",
        help="extract each line's key from FILE: the first capture group",
    )
    parser.add_argument("--fast", action="store_true", help="run at full speed, without pauses")


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    kept_dir = None if arguments.dir is DIRECTORY_DEFAULT else str(arguments.dir)
    if kept_dir is not None:
        require_new(kept_dir, "a temporary directory")
    clock, narrate = SystemClock(), narrator(terminal)
    started_ms = clock.monotonic_ms()
    scratch = Path(mkdtemp(prefix="streamlog-demo-"))
    try:
        files = expand_patterns(arguments.files) or [str(scratch / "shop.log")]
        if not arguments.files:
            Path(files[0]).write_bytes(generate_log(arguments.lines, arguments.seed))
        lines, sources = read_input(files, arguments.key_regex)
        if len(lines) < LINES_MIN:
            raise CommandError(
                f"the input has only {plural(len(lines), 'line')}; the demo requires at least {LINES_MIN}"
            )
        what = (
            "your files" if arguments.files else f"generated logs of an online shop (seed {arguments.seed})"
        )
        total, keys = size(sum(len(line.value) + 1 for line in lines)), {line.key for line in lines}
        narrate(
            f"Input: {plural(len(lines), 'line')}, {total}, from {plural(len(keys), 'component')}: {what}."
        )
        directory, journals = str(Path(kept_dir or scratch / "data").absolute()), []
        runs = []
        for number, steps in enumerate((FIRST_RUN, SECOND_RUN)):
            journals.append(str(scratch / f"delivered-{number}"))
            pause_ms = 0 if arguments.fast else PAUSE_MS
            task = Task(directory, files, arguments.key_regex, journals[-1], pause_ms, steps)
            runs.append(run_child(task, narrate, None if number else len(lines) // 2))
        narrate("Verifying: comparing the input with the log and with the lines that the consumers received.")
        stored, lag = read_log(directory)
        result = verify(lines, sources, stored, [read_journal(path) for path in journals], lag)
    finally:
        rmtree(scratch, ignore_errors=True)
    elapsed_ms = clock.monotonic_ms() - started_ms
    facts = {
        "elapsed_ms": elapsed_ms,
        "directory": kept_dir,
        "killed_at": runs[0][-1],
        "resumed_at": runs[1][0],
    }
    rows = [
        ("input lines", result["lines"], ""),
        ("stored in the log", result["stored"], "each exactly once, with its key and value unchanged"),
        ("delivered to the group", result["delivered"], "none lost"),
        (
            "redelivered after the kill",
            result["redelivered"],
            "read but not committed (at-least-once delivery)",
        ),
        ("components in order", result["in_order"], f"of {result['components']}, even across the kill"),
        ("consumer group lag", result["lag"], "all offsets are committed"),
    ]
    summary = "every line was stored once and delivered unchanged, in order per component"
    inspect_commands = (
        f"topics describe --dir {kept_dir}; "
        f"streamlog consume {TOPIC} --from -5 --format full --dir {kept_dir}"
    )
    return print_verdict(terminal, rows, result | facts, summary, inspect_commands)


def narrator(terminal: Terminal) -> Callable[[str], None]:
    """Return a function that prints a line of narration, except with --json or --quiet."""

    def narrate(text: str) -> None:
        if text and not terminal.json and not terminal.quiet:
            terminal.lines(text)
            terminal.flush()

    return narrate


def run_child(task: Task, narrate: Callable[[str], None], kill_at: int | None) -> list[dict[str, Any]]:
    """Run the child process and return the data of its events. Kill it once `kill_at` lines are read."""
    package_root = str(Path(streamlog.__file__).resolve().parent.parent)
    path = os.pathsep.join(filter(None, [package_root, os.environ.get("PYTHONPATH")]))
    events, environment = [], {**os.environ, "PYTHONPATH": path}
    python = platform.python_executable(environment)
    with subprocess.Popen(
        [python, "-m", "streamlog.cli.demo.child_process", msgspec.json.encode(task).decode()],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        **platform.OWN_PROCESS_GROUP,  # only the parent receives Ctrl-C
        env=environment,
    ) as process:
        try:
            assert process.stdout is not None
            for event in map(msgspec.json.decode, process.stdout):
                narrate(event.pop("text"))
                if event:
                    events.append(event)
                if kill_at is not None and event.get("delivered", 0) >= kill_at:
                    process.kill()
                    narrate(
                        f"KILLED process {process.pid}{_SIGNAL}: {event['written']:,} lines written and "
                        f"acknowledged, {event['delivered']:,} read, {event['committed']:,} committed."
                    )
                    return events
            if process.wait() != 0:
                raise CommandError(f"the demo's child process failed with exit code {process.returncode}")
            return events
        finally:
            process.kill()


def read_log(directory: str) -> tuple[list[Delivery], int]:
    """Return all lines in the log, and the group's lag."""
    with streamlog.open(directory) as cluster, cluster.consumer(stop_at_end=True) as consumer:
        consumer.assign([(TOPIC, number) for number in range(PARTITIONS)])
        return [*map(delivery_of, consumer)], sum(cluster.consumer_group(GROUP, [TOPIC]).lag().values())


def verify(
    lines: Sequence[Line],
    sources: Iterable[LogFile],
    stored: Iterable[Delivery],
    runs: Iterable[Sequence[Delivery]],
    lag: int,
) -> dict[str, Any]:
    """Compare the input, the log and the deliveries, and return the counts and any inconsistencies.

    `stored` holds the lines in the log. `runs` holds the lines that each process consumed, in order.
    """
    problems: list[str] = []
    keys = {line.key for line in lines}
    given = {(number, *line) for number, line in enumerate(lines)}
    log = Counter((delivery.number, delivery.key, delivery.value) for delivery in stored)
    for what, mismatches in (
        ("missing from the log", given - log.keys()),
        ("in the log but not in the input", log.keys() - given),
        ("duplicated in the log", {line for line, count in log.items() if count > 1}),
    ):
        if mismatches:
            problems.append(f"{what}: {plural(len(mismatches), 'line')}, such as line {min(mismatches)[0]}")
    delivered: dict[int, Delivery] = {}
    total = 0
    for run in runs:
        if len({delivery.number for delivery in run}) < len(run):
            problems.append("a line was delivered twice to the same process")
        total += len(run)
        for delivery in run:
            delivered.setdefault(delivery.number, delivery)
    if lost := given - {(delivery.number, delivery.key, delivery.value) for delivery in delivered.values()}:
        problems.append(
            f"not delivered, or altered: {plural(len(lost), 'line')}, such as line {min(lost)[0]}"
        )
    disordered = out_of_order((delivery.key, delivery.number) for delivery in delivered.values())
    problems += [
        f"lines of {key.decode(errors='replace')} were delivered out of order" for key in sorted(disordered)
    ]
    checksums, start = [], 0
    for source in sources:
        values = [delivered[n].value for n in range(start, start + source.lines) if n in delivered]
        digest = sha256(b"\n".join(values) + b"\n" * source.ends_with_newline).hexdigest()
        checksums.append({"name": source.name, "sha256_read": source.sha256, "sha256_delivered": digest})
        if digest != source.sha256:
            problems.append(f"the delivered lines of {source.name} do not match its checksum")
        start += source.lines
    if lag:
        problems.append(f"group {GROUP!r} has a lag of {plural(lag, 'record')}")
    return {
        "holds": not problems,
        "lines": len(lines),
        "stored": len(log),
        "delivered": len(delivered),
        "redelivered": total - len(delivered),
        "components": len(keys),
        "in_order": len(keys - disordered),
        "lag": lag,
        "sources": checksums,
        "contradictions": problems,
    }


def out_of_order(records: Iterable[tuple[bytes, int]]) -> set[bytes]:
    """Return the keys whose records are out of order, ignoring duplicates."""
    newest: dict[bytes, int] = {}
    disordered = set()
    for key, number in dict.fromkeys(records):
        if number < newest.get(key, -1):
            disordered.add(key)
        newest[key] = number
    return disordered


def print_verdict(
    terminal: Terminal,
    rows: list[tuple[str, int, str]],
    facts: dict[str, Any],
    summary: str,
    inspect_commands: str,
) -> int:
    """Print the counts and the verdict, and return the exit code.

    The explanations of the counts are omitted if verification failed. If the data directory was kept,
    `inspect_commands` is printed as a suggestion for how to inspect it.
    """
    holds = facts["holds"]
    if terminal.json:
        terminal.document(facts)
        return OK if holds else DAMAGED
    terminal.line()
    terminal.table(("check", "count", ""), rows if holds else [(*row[:2], "") for row in rows])
    terminal.line()
    if holds:
        terminal.line(f"PASSED in {facts['elapsed_ms'] / 1000:.1f} s: {summary}.")
    else:
        terminal.line("FAILED: " + "; ".join(facts["contradictions"]))
    if facts["directory"] is not None:
        terminal.line(f"To inspect the data: streamlog {inspect_commands}")
    return OK if holds else DAMAGED
