"""The `streamlog` command-line interface (also `python -m streamlog`).

    streamlog COMMAND [SUBCOMMAND] ... [--dir DIR] [--json] [--debug]

Every command except `mirror` and `exec` takes the data directory from `--dir`, by default `./streamlog-data`.
Topics, groups and files are positional arguments. Each command has a module with an `add_parser` function,
listed in a table in `arguments`. The function that runs a command returns its exit code.

Exit codes: 0 success; 1 failure; 2 usage error; 3 another process has locked the directory or runs the
connector; 4 corruption or an inconsistency was found (`verify`, `demo`); 130 Ctrl-C; 141 broken pipe on
stdout; 143 SIGTERM.

Invariants:
1. Results go to stdout. Everything else (progress, notes, warnings, errors) goes to stderr.
2. An error message is one paragraph, `streamlog: what happened; what to do`. A traceback is shown only with
   `--debug`.
3. The library does not depend on this package, and expensive imports wait until a command needs them.
"""

import gc
import sys
from collections.abc import Sequence


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. `argv` defaults to `sys.argv[1:]`."""
    try:
        from streamlog.cli.running import run
    except KeyboardInterrupt:  # Ctrl-C during the import
        return 130
    return run(argv)


def run_as_process() -> int:
    """Run the process's command line, and spare the interpreter its last collection of garbage."""
    code = main()
    # A command has closed everything, but a user's program that it has loaded may rely on finalizers.
    if "streamlog.cli.commands.streams_program" not in sys.modules:
        gc.freeze()
    return code
