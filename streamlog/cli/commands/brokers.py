"""`streamlog brokers`: list the brokers of `streamlog exec` or `streamlog serve`, and inject faults into them.

Requests use the socket in the cluster's directory, which Kafka clients and other users cannot reach.
"""

import argparse
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from streamlog.backends.local import relay
from streamlog.cli.arguments import Commands, add_command, add_family
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.opening import reject_url
from streamlog.cli.terminal import Terminal
from streamlog.runtime import new_process_lock
lazy from streamlog.client.cluster.cluster import Cluster

DIRECTORY_VARIABLE: Final = "STREAMLOG_EXEC_DIR"
"""The environment variable in which `exec` passes its cluster's directory."""
ACTIONS: Final = {
    "crash": "end a broker abruptly, like kill -9",
    "stop": "shut a broker down, after moving its leaderships",
    "start": "restart a broker that has crashed or stopped",
    "pause": "freeze a broker, like SIGSTOP",
    "resume": "resume a paused broker",
}
SCOPE: Final = """\
Inside the command of `streamlog exec`, this acts on its cluster. Otherwise, or with --dir, it acts on
the `streamlog serve` that is running in the directory."""


def add_parser(commands: Commands) -> None:
    """Add `brokers` and its subcommands."""
    brokers = add_family(commands, "brokers", "list, crash and restart the brokers of exec or serve")
    add_command(brokers, "list", run_list, "list the brokers and their states", SCOPE)
    for action, summary in ACTIONS.items():
        parser = add_command(brokers, action, run_action, summary, f"Prints the broker's ID.\n{SCOPE}")
        add = parser.add_mutually_exclusive_group(required=True).add_argument
        add("broker", metavar="ID", nargs="?", help="the broker's ID")
        add("--leader-of", metavar="TOPIC", help="choose the leader of this topic's first partition")


def run_list(arguments: argparse.Namespace, terminal: Terminal) -> int:
    brokers = _ask(arguments, {"action": "list"})
    if terminal.json:
        terminal.document(brokers)
    else:
        rows = [(row["id"], row["state"], "yes" if row["is_controller"] else "no") for row in brokers]
        terminal.table(("id", "state", "controller"), rows)
    return 0


def run_action(arguments: argparse.Namespace, terminal: Terminal) -> int:
    given = arguments.broker  # checked here, or argparse would take the value of a misspelled option for it
    if given is not None and not given.isdecimal():
        raise UsageError(f"invalid broker ID {given!r}: expected a number, or --leader-of TOPIC")
    request = {"action": arguments.subcommand, "id": given and int(given), "topic": arguments.leader_of}
    (broker,) = _ask(arguments, request)
    if terminal.json:
        terminal.document(broker)
    else:
        terminal.line(str(broker["id"]))
    return 0


def _ask(arguments: argparse.Namespace, request: dict[str, Any]) -> list[dict[str, Any]]:
    directory = arguments.dir
    if not hasattr(arguments, "given_dir"):
        directory = os.environ.get(DIRECTORY_VARIABLE) or directory
    reject_url(directory, "--dir")
    try:
        for answer in relay.ask(directory, {"brokers": request}):
            return list(answer)
    except relay.NoListenerError:
        pass
    except RuntimeError as error:
        raise CommandError(str(error)) from error
    raise CommandError(
        f"no server is running in {directory}; run this inside `streamlog exec`, or pass the directory of "
        "`streamlog serve` with --dir"
    )


@contextmanager
def accepting_faults(cluster: Cluster) -> Iterator[None]:
    """Answer `streamlog brokers` for a cluster that this process runs."""
    lock = new_process_lock()

    def handle(request: dict[str, Any]) -> Any:
        if "brokers" not in request:
            return None
        with lock:  # each request has its own thread
            return _execute(cluster, request["brokers"])

    stop_answering = relay.answering(cluster, handle, in_memory=True)
    try:
        yield
    finally:
        stop_answering()


def _execute(cluster: Cluster, request: dict[str, Any]) -> list[dict[str, Any]]:
    """Execute a request, and describe the brokers that it concerns."""
    action, brokers = request["action"], list(cluster.brokers)
    if action in ACTIONS:
        number, topic = request["id"], request["topic"]
        if topic is not None and (number := cluster.topic(topic)[0].leader) is None:
            raise CommandError(f"{topic}-0 has no leader; give a broker's ID from `streamlog brokers list`")
        brokers = [broker := cluster.brokers[number]]
        if broker.state == "down" and action != "start":
            raise CommandError(f"broker {number} is down; start it with `streamlog brokers start {number}`")
        getattr(broker, action)()
    return [{"id": each.id, "state": each.state, "is_controller": each.is_controller} for each in brokers]
