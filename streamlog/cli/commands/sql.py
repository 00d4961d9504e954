"""`streamlog sql`: query topics with SQL and print the result as a table, JSON or CSV."""

import argparse
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from itertools import pairwise
from math import isfinite
from pathlib import Path
from typing import Any, Final, TextIO

from streamlog.cli.arguments import Commands, add_command, add_kafka_config
from streamlog.cli.commands.sql_output import write, write_warnings
from streamlog.cli.interrupts import Interrupts
from streamlog.cli.opening import is_url, reading, writing
from streamlog.cli.terminal import Terminal
from streamlog.client.rows import Rows
from streamlog.errors import StreamlogError
lazy from streamlog.cli.commands.sql_prompt import run_prompt, use_readline
lazy from streamlog.cli.following import watching_directory
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.lexer import TEXT_CHARS_MAX, words_of
lazy from streamlog.sql.parsing.parser import parse
lazy from streamlog.sql.session import script_results

COMPLETION_SOURCES_MAX: Final = 8
WRITING: Final = ("CREATE", "ALTER", "DROP", "INSERT", "PAUSE", "RESUME", "TERMINATE")
"""The first words of the statements that change the cluster."""


def add_parser(commands: Commands) -> None:
    """Add `sql`."""
    parser = add_command(
        commands,
        "sql",
        run,
        "query topics with SQL",
        'Example:\n  streamlog sql "SELECT level, COUNT(*) FROM logs GROUP BY level"',
    )
    parser.add_argument(
        "statement",
        metavar="STATEMENT",
        nargs="?",
        help="SQL statements separated by semicolons, a .sql file, or - for stdin (default: stdin, or an "
        "interactive prompt on a terminal)",
    )
    parser.add_argument(
        "values", metavar="VALUE", nargs="*", help="a value for each ? placeholder in the statement"
    )
    parser.add_argument(
        "--format",
        choices=("table", "json", "csv"),
        help="output format (default table; --json is short for --format json)",
    )
    parser.add_argument(
        "--run",
        dest="keeps_running",
        action="store_true",
        help="afterwards, run all persistent queries (CREATE ... AS SELECT and INSERT ... SELECT) until Ctrl-C",
    )
    add_kafka_config(parser)


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    format = arguments.format or ("json" if terminal.json else "table")
    if arguments.keeps_running and arguments.statement is None:
        return _keep_running(arguments, terminal)
    if arguments.statement is None and _is_interactive():
        return _prompt(arguments, format, terminal)
    text = arguments.statement
    if text in (None, "-"):
        text = _read(sys.stdin)
    elif text.endswith(".sql"):
        with Path(text).open(encoding="utf-8") as file:
            text = _read(file)
    with _cluster_for(text, arguments) as cluster:
        rows = _run_script(cluster, text, list(map(_value, arguments.values)), format, terminal)
        _write(cluster, rows, format, terminal)
    return _keep_running(arguments, terminal) if arguments.keeps_running else 0


def _run_script(cluster: Cluster, text: str, values: list[Any], format: str, terminal: Terminal) -> Rows:
    """Run statements, print the table of each query, and return what remains to be printed of the last result."""
    last, has_table = Rows([], []), False
    for number, rows in enumerate(script_results(cluster, text, values)):
        write_warnings(last.warnings, terminal, set())
        if last.columns:
            reason = (
                f"{format.upper()} output holds only the last result"
                if last.is_finite
                else "a push query must be last"
            )
            terminal.warn(f"warning: the result of statement {number} is not printed, because {reason}")
        last = rows
        if format == "table" and rows.columns and has_table:
            terminal.line()
        if format == "table" and rows.columns and rows.is_finite:
            write(rows, format, terminal)
            last, has_table = Rows([], []), True
    return last


def _write(cluster: Cluster, rows: Any, format: str, terminal: Terminal) -> None:
    with nullcontext() if rows.is_finite else watching_directory(cluster, rows.close):
        write(rows, format, terminal)


def _is_interactive() -> bool:
    return sys.stdin.isatty()


def _keep_running(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster, Interrupts() as interrupts:
        names = [row.name for row in cluster.sql("SHOW QUERIES")]
        if names:
            terminal.note(f"running {', '.join(names)}; press Ctrl-C to stop")
        with watching_directory(cluster, cluster.sql.stop, interrupts):
            cluster.sql.run()
    if interrupts.requested == signal.SIGTERM:  # Ctrl-C is the normal way to stop.
        interrupts.raise_requested()
    return 0


def _read(file: TextIO) -> str:
    """Read at most one character more than the parser accepts, since the input may be endless."""
    return file.read(TEXT_CHARS_MAX + 1)


def _prompt(arguments: argparse.Namespace, format: str, terminal: Terminal) -> int:
    # The cluster is reopened for each statement, so the prompt keeps the variables.
    variables: list[tuple[str, str]] = []

    def execute(text: str) -> Rows:
        with _cluster_for(text, arguments) as cluster:
            for name, value in variables:
                cluster.sql("DEFINE {} = '{}'".format(name, value.replace("'", "''")))
            rows = _run_script(cluster, text, [], format, terminal)
            variables[:] = map(tuple, cluster.sql("SHOW VARIABLES"))
            if not rows.is_finite:  # a push query must be printed while the cluster is open
                _write(cluster, rows, format, terminal)
                return Rows([], [])
            return rows

    def names(line: str) -> list[str]:
        try:
            with reading(arguments) as cluster:
                return names_for(line, cluster)
        except StreamlogError:
            return []  # the directory does not exist yet

    use_readline(names)
    run_prompt(execute, lambda rows: write(rows, format, terminal), terminal)
    return 0


def names_for(line: str, cluster: Cluster) -> list[str]:
    """Return the names for tab completion: topics, streams, tables and columns.

    Columns come from the sources that the line mentions, or from the first few sources if it mentions none.
    """
    declared = [row.name for what in ("STREAMS", "TABLES") for row in cluster.sql(f"SHOW {what}")]
    sources = list(dict.fromkeys([*declared, *(row.topic for row in cluster.sql("SHOW TOPICS"))]))
    named = [name for name in sources if name.lower() in line.lower()]
    columns = [
        row.column
        for name in named or sources[:COMPLETION_SOURCES_MAX]
        for row in cluster.sql(f'DESCRIBE "{name}"')
    ]
    return list(dict.fromkeys([*sources, *columns]))


@contextmanager
def _cluster_for(text: str, arguments: argparse.Namespace) -> Iterator[Any]:
    """Open the cluster in the mode that the statements need.

    Statements that only read use read-only mode, unless there are persistent queries, whose tables must be
    updated first. If that is not possible, read-only mode adds a warning to results that are out of date.
    """
    if _writes(text) or is_url(arguments.dir):
        with writing(arguments, create=True) as cluster:
            yield cluster
        return
    with reading(arguments) as cluster:
        if not cluster.sql.has_queries:
            yield cluster
            return
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(writing(arguments))
        except StreamlogError, PermissionError:  # such as an exclusive owner, or no permission to write
            cluster = stack.enter_context(reading(arguments))
        yield cluster


def _writes(text: str) -> bool:
    """Return whether any statement needs write access. Raise SqlError for a syntax error."""
    if "${" not in text:  # Variables are substituted only while the statements run.
        parse(text)
    words = [";", *(word.upper for word in words_of(text))]
    return any(before == ";" and word in WRITING for before, word in pairwise(words))


def _value(text: str) -> str | int | float:
    """Convert a parameter to a number if it looks like one. `nan` and `inf` remain strings."""
    for kind in (int, float):
        try:
            if str(kind(text)) == text and isfinite(kind(text)):
                return kind(text)
        except ValueError:
            pass
    return text
