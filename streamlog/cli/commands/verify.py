"""`streamlog verify`: check every batch, index and checkpoint, and report any problems.

The command works while another process owns the directory.
"""

import argparse
from typing import Any

from streamlog.cli.arguments import Commands, add_command
from streamlog.cli.failures import DAMAGED, OK
from streamlog.cli.opening import require_directory
from streamlog.cli.terminal import Terminal, duration, size
from streamlog.errors.wording import plural
from streamlog.runtime.clock import SystemClock
lazy from streamlog.cluster.readonly.verification import verify_directory

DESCRIPTION = """\
Checks the CRC, header, offsets and timestamps of every batch, and each checkpoint against its log.
Also rebuilds topic and group metadata from the logs and compares it with the stored state.
Nothing is modified. The journal and database pages are not checked while another process owns the directory.

Exits with code 0 if no problems are found, or 4 otherwise."""


def add_parser(commands: Commands) -> None:
    """Add `verify`."""
    add_command(commands, "verify", run, "check every batch, index and checkpoint", DESCRIPTION)


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    require_directory(arguments.dir)
    clock = SystemClock()
    started_ms = clock.monotonic_ms()
    with terminal.progress("verifying", None, "bytes") as progress:
        done_bytes = 0

        def on_progress(now: Any) -> None:
            nonlocal done_bytes
            progress.advance(now.done_bytes - done_bytes)
            done_bytes = now.done_bytes

        report = verify_directory(arguments.dir, on_progress)
    elapsed_ms = max(1, clock.monotonic_ms() - started_ms)
    if terminal.json:
        terminal.document(_document(report, elapsed_ms))
    else:
        _show(report, elapsed_ms, arguments.dir, terminal)
    return OK if report.is_sound else DAMAGED


def _document(report: Any, elapsed_ms: int) -> dict[str, Any]:
    return {
        "sound": report.is_sound,
        "path": report.path,
        "owner_pid": report.owner_pid,
        "files_checked": report.files_checked,
        "topics": report.topics,
        "groups": report.groups,
        "batches": report.batches,
        "records": report.records,
        "bytes": report.size_bytes,
        "elapsed_ms": elapsed_ms,
        "orphans": [
            {"environment": o.environment, "log_id": o.log_id, "batches": o.batches, "bytes": o.size_bytes}
            for o in report.orphans
        ],
        "problems": [
            {
                "environment": p.environment,
                "topic": p.topic or None,
                "partition": p.partition if p.topic else None,
                "log_id": p.log_id,
                "offset": p.offset if p.offset >= 0 else None,
                "what": p.what,
                "expected": p.expected,
                "actual": p.actual,
            }
            for p in report.problems
        ],
    }


def _show(report: Any, elapsed_ms: int, directory: str, terminal: Terminal) -> None:
    problem_counts: dict[tuple[str, int], int] = {}
    for problem in report.problems:
        key = (problem.topic, problem.partition)
        problem_counts[key] = problem_counts.get(key, 0) + 1
    rows = [
        (
            tp.topic,
            str(tp.partition),
            log.batches,
            log.records,
            size(log.size_bytes),
            problem_counts.get((tp.topic, tp.partition), 0),
        )
        for tp, log in sorted(report.partitions.items())
    ]
    if rows:
        terminal.table(("topic", "partition", "batches", "records", "size", "problems"), rows)
        terminal.line()
    for problem in report.problems:
        terminal.line(f"problem: {problem}")
    checked = (
        f"{plural(report.batches, 'batch')}, {plural(report.records, 'record')}, "
        f"{size(report.size_bytes)} in {duration(elapsed_ms)}"
    )
    if report.orphans:
        terminal.line(
            f"{plural(len(report.orphans), 'log')} of deleted topics pending removal (not an error)"
        )
    if report.owner_pid is not None:
        terminal.line(
            f"the journal and database pages were not checked because process {report.owner_pid} owns {directory}"
        )
    if report.is_sound:
        terminal.line(f"{directory} is OK: checked {checked}")
    else:
        terminal.line(
            f"{directory} is corrupt: found {plural(len(report.problems), 'problem')} in {checked}. "
            "Unaffected records remain readable; to return to a backup, run `streamlog restore`"
        )
