"""`streamlog ui`: serve the web console for a directory or a Kafka cluster."""

import argparse
import os
from contextlib import ExitStack
from typing import Any, Final

from streamlog.cli.arguments import DIRECTORY_DEFAULT, Commands, Parser, add_command, add_kafka_config, whole
from streamlog.cli.failures import Terminated, UsageError
from streamlog.cli.interrupts import wait_for_signal
from streamlog.cli.opening import is_url, reading, writing
from streamlog.cli.terminal import Terminal
from streamlog.errors import ClusterLockedError
lazy from streamlog.ui.console import Console

DESCRIPTION: Final = """\
Prints the address of a console that shows messages, topics, consumer lag, the data flow, SQL, brokers,
connectors and schemas. It listens on 127.0.0.1, requires the token in that address, and only reads unless
you allow more. Press Ctrl-C to stop.

  streamlog ui data/                        also while a program has the directory open
  streamlog ui kafka://localhost:9092
  streamlog ui data/ --allow-changes        produce, change topics, reset offsets, control connectors

The console does not keep a directory open for writing, so programs can still start. The exception is
--allow-faults, which needs the brokers to run in this process."""


def add_permissions(parser: argparse.ArgumentParser) -> None:
    """Add the flags that allow the console to do more than read."""
    parser.add_argument(
        "--allow-changes",
        action="store_true",
        help="let the console change records, topics, groups, schemas and connectors",
    )
    parser.add_argument(
        "--allow-faults", action="store_true", help="let the console crash, pause and disconnect brokers"
    )


def add_port(parser: Parser) -> None:
    parser.add_argument(
        "--port",
        metavar="PORT",
        type=whole(0),
        default=0,
        help="the port to listen on (default: any free port)",
    )


def add_parser(commands: Commands) -> None:
    """Add `ui`."""
    parser = add_command(commands, "ui", run, "open a web console", DESCRIPTION)
    parser.add_argument(
        "directory", nargs="?", metavar="DIR", help="the data directory or kafka://HOST:PORT (same as --dir)"
    )
    add_port(parser)
    add_permissions(parser)
    add_kafka_config(parser)


def _open(arguments: argparse.Namespace, terminal: Terminal, stack: ExitStack) -> Any:
    """Open the cluster for reading, or run its brokers if faults are wanted and possible."""
    if arguments.allow_faults and not is_url(arguments.dir):
        try:
            return stack.enter_context(writing(arguments, owner="required"))
        except ClusterLockedError:
            terminal.warn("--allow-faults has no effect, because another process runs the brokers")
    elif arguments.allow_faults:
        terminal.warn("--allow-faults has no effect on a Kafka cluster")
    return stack.enter_context(reading(arguments))


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    if arguments.directory:
        if arguments.dir != DIRECTORY_DEFAULT:
            raise UsageError(
                f"the directory was given twice, as {arguments.directory} and as --dir {arguments.dir}; "
                "specify only one"
            )
        arguments.dir = arguments.directory
    with ExitStack() as stack:
        console = Console(
            _open(arguments, terminal, stack),
            arguments.dir if is_url(arguments.dir) else os.path.abspath(arguments.dir),
            port=arguments.port,
            allow_changes=arguments.allow_changes,
            allow_faults=arguments.allow_faults,
            open_for_changes=lambda: writing(arguments),
        )
        stack.enter_context(console)
        try:
            if terminal.json:
                terminal.document({"directory": arguments.dir, "url": console.url})
            else:
                terminal.line(f"the console for {arguments.dir} is at {console.url} (press Ctrl-C to stop)")
            terminal.flush()
            wait_for_signal()
        except KeyboardInterrupt, Terminated:
            pass  # the normal way to stop the console
    return 0
