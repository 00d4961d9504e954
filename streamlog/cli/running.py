"""Parse a command line, run the command, and convert any error to a message and an exit code."""

import os
import sys
import warnings
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from io import TextIOWrapper
from typing import Any
lazy import logging
lazy import traceback

from streamlog import pitfalls
from streamlog.cli import failures
from streamlog.cli.arguments import build_parser, with_joined_names
from streamlog.cli.interrupts import command_signals
from streamlog.cli.terminal import Terminal, print_error
from streamlog.errors.wording import readable_lines
from streamlog.runtime import platform


def run(argv: Sequence[str] | None) -> int:
    """Run one command line and return its exit code. Only BaseExceptions such as SystemExit can propagate."""
    arguments = None
    _open_closed_streams()
    if platform.IS_WINDOWS:
        _use_utf8()
    try:
        try:
            words = with_joined_names(sys.argv[1:] if argv is None else argv)
            parser = build_parser(words)
            arguments = parser.parse_args(words)
        except SystemExit as exit_request:  # --help and --version
            sys.stdout.flush()
            return int(exit_request.code or 0)
        if not hasattr(arguments, "run"):
            getattr(arguments, "family", parser).print_help(sys.stderr)
            return failures.USAGE
        terminal = Terminal(json=arguments.json, quiet=arguments.quiet)
        with command_signals(), _readable_warnings(), _readable_log_records(), _named_warnings(arguments):
            code: int = arguments.run(arguments, terminal)
            terminal.flush()
        return code
    except BrokenPipeError:
        _silence_stdout()
        return failures.BROKEN_PIPE
    except KeyboardInterrupt:
        return _report_signal("interrupted", failures.INTERRUPTED)
    except failures.Terminated:
        return _report_signal("terminated", failures.TERMINATED)
    except Exception as error:
        if arguments is not None and arguments.debug:
            print_error(traceback.format_exc(), end="")
        code, text = failures.explain(error)
        print_error(f"streamlog: {text}")
        _silence_stdout_if_broken()
        return code


def _open_closed_streams() -> None:
    """Open os.devnull for each standard stream that the parent process closed (`>&-`, some daemons).

    Python sets such a stream to None. Its file descriptor would be reused for the next file that is opened,
    which could be a database file.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115


def _use_utf8() -> None:
    """Encode redirected messages like results, instead of in a code page that lacks most characters."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="backslashreplace", newline="\n")


def _report_signal(how: str, code: int) -> int:
    print_error(f"streamlog: {how}")
    _silence_stdout_if_broken()
    return code


@contextmanager
def _named_warnings(arguments: Namespace) -> Iterator[None]:
    """Apply `--ignore-warnings`, and print the totals of the other warnings when the command ends."""
    names = [*arguments.ignored_before_command, *arguments.ignored_after_command]
    with pitfalls.ignored_by_command(pitfalls.checked_names(names, "--ignore-warnings")):
        try:
            yield
        finally:
            pitfalls.log_totals()


@contextmanager
def _readable_warnings() -> Iterator[None]:
    """Escape the text of Python's warnings, which may quote field names and values."""
    original = warnings.formatwarning

    def formatted(*arguments: Any, **options: Any) -> str:
        return readable_lines(original(*arguments, **options))

    warnings.formatwarning = formatted
    try:
        yield
    finally:
        warnings.formatwarning = original


@contextmanager
def _readable_log_records() -> Iterator[None]:
    """Escape the log records, including their tracebacks, that are printed because no handler is configured."""

    class Readable(logging.Formatter):
        def format(self, record: logging.LogRecord) -> str:
            return readable_lines(super().format(record))

    handler = logging.lastResort or logging.NullHandler()
    original, handler.formatter = handler.formatter, Readable()
    try:
        yield
    finally:
        handler.formatter = original


def _silence_stdout_if_broken() -> None:
    """Flush stdout, or discard its buffer if that fails, so that Python reports no error at exit."""
    try:
        sys.stdout.flush()
    except OSError, ValueError:
        _silence_stdout()


def _silence_stdout() -> None:
    try:
        descriptor = sys.stdout.fileno()
    except OSError, ValueError:
        return  # a test has replaced stdout
    devnull = platform.open_descriptor(os.devnull, os.O_WRONLY)
    os.dup2(devnull, descriptor)
    os.close(devnull)
