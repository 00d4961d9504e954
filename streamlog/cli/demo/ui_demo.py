"""`streamlog demo ui`: run an online shop on three brokers, with the web console."""

import argparse
from typing import Final

import streamlog
from streamlog.cli.arguments import DIRECTORY_DEFAULT, Commands, add_command, seconds
from streamlog.cli.commands.ui import add_port
from streamlog.cli.interrupts import SLICE_SECONDS, Interrupts
from streamlog.cli.opening import require_new
from streamlog.cli.terminal import Terminal
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.http_server import require
lazy from streamlog.cli.demo.shop import Shop

DESCRIPTION: Final = """\
Three brokers, a streams application, a SQL query, two consumer groups and three connectors process the
orders, clicks and logs of a generated shop. Open the printed address to browse and filter records, watch the
lag, resend dead letters or crash a broker. Press Ctrl-C to stop.

Some things go wrong on purpose: a few orders are invalid, one group is slow at times, and one sink's server
is unavailable now and then. Orders use Avro if the 'schemas' extra is installed, and JSON otherwise.

  streamlog demo ui
  streamlog demo ui --dir demo-shop     run on disk and keep the data directory"""

CLUSTER: Final = {
    "broker_session_timeout_ms": 3_000,
    "broker_heartbeat_interval_ms": 500,
    "replica_lag_time_max_ms": 4_000,
    "default_replication_factor": 3,
    "offsets_topic_num_partitions": 3,
    "transaction_state_log_num_partitions": 3,
}


def add_parser(commands: Commands) -> None:
    """Add `demo ui`."""
    parser = add_command(commands, "demo ui", run, "run a live shop with the web console", DESCRIPTION)
    add_port(parser)
    parser.add_argument(
        "--seconds", type=seconds, metavar="N", help="stop after this time (default: run until Ctrl-C)"
    )


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    require("flask", "the web console", "ui")
    location = ":memory:shop" if arguments.dir is DIRECTORY_DEFAULT else str(arguments.dir)
    if arguments.dir is not DIRECTORY_DEFAULT:
        require_new(location, "memory")
    runtime = ThreadedRuntime()
    with (
        Interrupts() as interrupts,
        streamlog.open(location, brokers=3, sync="off", config=CLUSTER) as cluster,
        Shop(cluster),
        cluster.ui(arguments.port, allow_changes=True, allow_faults=True) as console,
    ):
        if terminal.json:
            terminal.document({"url": console.url})
        else:
            terminal.line(f"The shop is running on three brokers. Open {console.url}")
            terminal.line("Try crashing a broker on the Brokers page. Press Ctrl-C to stop.")
        terminal.flush()
        started_ms, waiter = runtime.clock.monotonic_ms(), runtime.waiter()
        while interrupts.requested is None and (
            arguments.seconds is None or runtime.clock.monotonic_ms() - started_ms < arguments.seconds * 1000
        ):
            waiter.wait(int(SLICE_SECONDS * 1000))
    return 0
