"""`streamlog exec`: run a command, such as a test suite, with a temporary cluster."""

import argparse
import os
import signal
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final
lazy import shutil
lazy import subprocess

from streamlog.backends.local.opening import open_cluster
from streamlog.cli.arguments import DIRECTORY_DEFAULT, Commands, add_command, add_config, whole
from streamlog.cli.commands.brokers import DIRECTORY_VARIABLE, accepting_faults
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.interrupts import SLICE_SECONDS
from streamlog.cli.terminal import Terminal
from streamlog.client.cluster.addresses import Addresses, variables_for
from streamlog.config.tool_defaults import with_replicas

DESCRIPTION: Final = """\
The cluster is empty, listens on free ports of 127.0.0.1, and is deleted when the command ends.
Signals are passed on. The exit code is the command's, or 128 + N if signal N killed it.
Inside the command, `streamlog brokers` can crash, stop and pause the brokers.

Examples:
  streamlog exec --env KAFKA_BROKERS -- npm test
  streamlog exec --env BROKER_URL=kafka://{bootstrap} --env SCHEMA_REGISTRY_URL -- python manage.py test"""
VARIABLE_DEFAULT: Final = "KAFKA_BOOTSTRAP_SERVERS"
NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127
_KEYBOARD_SIGNALS: Final = ("SIGINT", "SIGQUIT", "SIGBREAK")
_SIGNALS: Final = (*_KEYBOARD_SIGNALS, "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")
"""The signals to pass on, as far as the platform has them."""


def add_parser(commands: Commands) -> None:
    parser = add_command(commands, "exec", run, "run a command with a temporary cluster", DESCRIPTION)
    parser.add_argument(
        "--env",
        action="append",
        metavar="NAME[=TEXT]",
        help=f"a variable for the brokers' address (default {VARIABLE_DEFAULT}; may be repeated). A name with "
        "REGISTRY gets the schema registry's URL. TEXT may contain {bootstrap} and {registry}",
    )
    parser.add_argument(
        "--brokers",
        type=whole(1),
        metavar="N",
        help="brokers, with up to 3 replicas of each topic (default 1)",
    )
    add_config(parser, "a cluster option, such as num.partitions=4 (may be repeated)", "cluster_config")
    parser.add_argument(
        "words", metavar="PROGRAM", nargs=argparse.REMAINDER, help="the program to run, and its arguments"
    )


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    words = arguments.words[1:] if arguments.words[:1] == ["--"] else arguments.words
    if not words:
        raise UsageError("a command is required, as in `streamlog exec --env KAFKA_BROKERS -- npm test`")
    if arguments.dir != DIRECTORY_DEFAULT:
        raise UsageError("exec always uses a temporary cluster; to serve a directory, use `streamlog serve`")
    options = with_replicas({"brokers": arguments.brokers, "config": dict(arguments.cluster_config)})
    with open_cluster(":memory:", sync="off", **options) as cluster:
        variables = variables_for(Addresses(cluster), arguments.env or [VARIABLE_DEFAULT], "--env")
        with accepting_faults(cluster):
            return _exit_code(words, {**os.environ, DIRECTORY_VARIABLE: str(cluster.path), **variables})


def _exit_code(words: list[str], environment: dict[str, str]) -> int:
    """Run a command as a shell does. The cluster outlives any signal, so that the command can clean up."""
    program = shutil.which(words[0]) or words[0]  # on Windows, only this finds npm.cmd
    with _caught_signals() as caught:
        try:
            process = subprocess.Popen([program, *words[1:]], env=environment, close_fds=False)
        except FileNotFoundError:
            raise CommandError(f"cannot run {words[0]!r}: command not found", NOT_FOUND) from None
        except OSError as error:
            raise CommandError(f"cannot run {words[0]!r}: {error.strerror}", NOT_EXECUTABLE) from None
        while process.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                process.wait(SLICE_SECONDS)
            while caught:
                with suppress(ValueError):  # Windows cannot send Ctrl-C, but its console has done so
                    process.send_signal(caught.popleft())
    return process.returncode if process.returncode >= 0 else 128 - process.returncode


@contextmanager
def _caught_signals() -> Iterator[deque[int]]:
    """Collect the signals that the command has not received by itself.

    A terminal sends Ctrl-C to the command too, and test runners skip their cleanup after a second one.
    """
    caught: deque[int] = deque()
    has_terminal = any(stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr))
    expected_from_terminal = set(_KEYBOARD_SIGNALS if has_terminal else ())

    def on_signal(number: int, frame: object) -> None:
        if (name := signal.Signals(number).name) in expected_from_terminal:
            expected_from_terminal.remove(name)  # if it came from `kill` instead, the next one has an effect
        else:
            caught.append(number)

    with ExitStack() as stack:
        for number in [getattr(signal, name) for name in _SIGNALS if hasattr(signal, name)]:
            if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup; the command inherits that
                with suppress(ValueError):  # only the main thread can install signal handlers
                    stack.callback(signal.signal, number, signal.signal(number, on_signal))
        yield caught
