"""The interactive prompt of `streamlog sql`, with history and completion if readline is available."""

import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
lazy from atexit import register

from streamlog.cli.terminal import Terminal, print_error
from streamlog.client.rows import Rows
from streamlog.errors import StreamlogError
lazy from streamlog.sql.functions.aggregates import AGGREGATES
lazy from streamlog.sql.functions.registry import FUNCTIONS
lazy from streamlog.sql.parsing.expression_parser import RESERVED
lazy from streamlog.sql.parsing.parser import STATEMENTS

HISTORY: Final = Path("~/.streamlog_history")
HISTORY_LINES: Final = 1_000


def run_prompt(
    sql: Callable[[str], Rows],
    write: Callable[[Rows], None],
    terminal: Terminal,
    read_line: Callable[[str], str] = input,
) -> None:
    """Read and execute statements until the input ends. Ctrl-C discards the current statement."""
    text = ""
    while True:
        try:
            text += read_line("  ...> " if text else "sql> ") + "\n"
            if not text.strip() or text.strip().lower() in ("exit", "quit"):
                if text.strip():
                    return
                text = ""
            elif text.rstrip().endswith(";"):
                statement, text = text, ""
                write(sql(statement))
                terminal.flush()
        except EOFError:
            terminal.line()
            return
        except KeyboardInterrupt:
            text = ""
            terminal.line()
        except StreamlogError as error:
            print_error(str(error))


def use_readline(names: Callable[[str], list[str]]) -> None:
    """Enable history and tab completion. `names` returns the names to offer for a given line."""
    try:
        import readline
    except ImportError:
        return
    history = str(HISTORY.expanduser())
    with suppress(OSError):
        readline.read_history_file(history)
    readline.set_history_length(HISTORY_LINES)
    register(_save_history, readline, history)
    readline.set_completer_delims(" \t\n,()=<>;")
    found: list[str | None] = []

    def complete(word: str, number: int) -> str | None:
        if number == 0:
            found[:] = completions(word, names(readline.get_line_buffer()))
        return found[number]

    readline.set_completer(complete)
    readline.parse_and_bind("tab: complete")


def _save_history(readline: Any, history: str) -> None:
    with suppress(OSError):
        readline.write_history_file(history)


def completions(word: str, names: list[str]) -> list[str | None]:
    """Return the completions of `word`, followed by None as readline expects."""
    words = [*sorted({*STATEMENTS, *RESERVED}), *sorted({*AGGREGATES, *FUNCTIONS})]
    begins = re.compile(re.escape(word), re.IGNORECASE)
    own = [name for name in names if begins.match(name)]  # for `lo`, prefer the topic logs to LOG
    return [*(own or dict.fromkeys(word for word in words if begins.match(word))), None]
