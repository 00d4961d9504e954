"""`streamlog backup`: make a consistent copy of a directory, even while it is in use."""

import argparse
import os
from pathlib import Path
lazy import shutil

from streamlog.cli.arguments import Commands, add_command
from streamlog.cli.failures import CommandError
from streamlog.cli.interrupts import Interrupts
from streamlog.cli.opening import reading
from streamlog.cli.terminal import Terminal, duration, size
from streamlog.files import local_path
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import SystemClock

POLL_INTERVAL_MS = 50
DESCRIPTION = """\
The backup is an ordinary data directory: try `streamlog topics list --dir COPY`. It is compacted,
and it is created atomically, so COPY never holds an incomplete backup. Another process may keep
writing during the backup. Never use cp or rsync to copy a directory that is in use."""


def add_parser(commands: Commands) -> None:
    """Add `backup`."""
    parser = add_command(
        commands, "backup", run, "back up the data directory, even while it is in use", DESCRIPTION
    )
    parser.add_argument("copy", metavar="COPY", help="the destination, a new or empty directory")


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    copy = Path(local_path(arguments.copy, "COPY")).absolute()
    if copy.is_relative_to(Path(arguments.dir).absolute()):
        raise CommandError(
            f"{arguments.copy} is inside {arguments.dir}; choose a backup location outside the data directory"
        )
    if not copy.parent.is_dir():
        raise CommandError(f"cannot create {copy.name}: directory {copy.parent} does not exist")
    clock, runtime = SystemClock(), ThreadedRuntime()
    started_ms = clock.monotonic_ms()
    failed: list[BaseException] = []
    with reading(arguments) as cluster, Interrupts() as interrupts:

        def work() -> None:
            try:
                cluster.backup(copy)
            except BaseException as error:
                failed.append(error)

        with terminal.progress("copying", _used_bytes(Path(arguments.dir)), "bytes") as progress:
            task = runtime.spawn("streamlog-backup", work)
            done_bytes = 0
            while not task.join(POLL_INTERVAL_MS):
                seen = max((_used_bytes(partial) for partial in _partial_copies(copy)), default=0)
                progress.advance(max(0, seen - done_bytes))
                done_bytes = max(seen, done_bytes)
                if interrupts.requested is not None:
                    progress.close()
                    _abort(copy, interrupts.exit_code, terminal)
    if failed:
        raise failed[0]
    copied, elapsed_ms = _used_bytes(copy), max(1, clock.monotonic_ms() - started_ms)
    if terminal.json:
        terminal.document(
            {"directory": arguments.dir, "copy": str(copy), "bytes": copied, "elapsed_ms": elapsed_ms}
        )
    elif not terminal.quiet:
        terminal.line(f"copied {arguments.dir} to {arguments.copy}: {size(copied)} in {duration(elapsed_ms)}")
    return 0


def _partial_copies(copy: Path) -> list[Path]:
    """Return the temporary directory that this process is copying into, as a list that may be empty."""
    return list(copy.parent.glob(f"{copy.name}.partial-{os.getpid()}"))


def _abort(copy: Path, exit_code: int, terminal: Terminal) -> None:
    """Delete the partial copy and exit immediately, which stops the thread that is copying."""
    for partial in _partial_copies(copy):
        shutil.rmtree(partial, ignore_errors=True)
    terminal.warn("streamlog: interrupted; no backup was created")
    os._exit(exit_code)


def _used_bytes(directory: Path) -> int:
    """Return the total size of the data files."""
    total = 0
    try:
        for file in directory.glob("*/data.mdb"):
            total += file.stat().st_size
    except OSError:
        pass  # the finished copy was renamed while it was being listed
    return total
