"""`streamlog serve`: serve a directory to Kafka clients over the Kafka protocol."""

import argparse
from contextlib import nullcontext
from typing import Any
from urllib.parse import urlsplit

from streamlog.backends.local.kinds import shared_directory_of
from streamlog.cli.arguments import DIRECTORY_DEFAULT, Commands, add_command, add_config, add_sync, whole
from streamlog.cli.commands.brokers import accepting_faults
from streamlog.cli.commands.ui import add_permissions
from streamlog.cli.failures import Terminated, UsageError
from streamlog.cli.interrupts import wait_for_signal
from streamlog.cli.opening import writing
from streamlog.cli.terminal import Terminal
from streamlog.client.services.internals import backend_of
from streamlog.config.cluster_config import ClusterConfig
from streamlog.errors.wording import plural
from streamlog.runtime import ThreadWaiter
from streamlog.storage.guests import live_guests
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.wire.security.users import read_users

PORT_DEFAULT = 9092
REGISTRY_PORT_DEFAULT = 8081
RESTART_MS_MAX = 2_000
"""The longest wait for the program that has caused a restart. It may have ended already."""
RESTART_POLL_MS = 10
DESCRIPTION = """\
Prints a bootstrap address that any Kafka client can use, such as confluent-kafka, aiokafka,
kafka-python, kafkajs, the Java client or kcat. The first broker listens on PORT, and any others on
the following ports. Press Ctrl-C to stop; all acknowledged records are stored.

This process owns the directory while it runs. Other commands, and programs that open the directory
with shared=True or mode="r", can use it at the same time."""


def add_parser(commands: Commands) -> None:
    """Add `serve`."""
    parser = add_command(commands, "serve", run, "run a Kafka-protocol server", DESCRIPTION)
    parser.add_argument(
        "directory", nargs="?", metavar="DIR", help="the data directory to serve (same as --dir)"
    )
    parser.add_argument(
        "--host",
        metavar="HOST",
        default="127.0.0.1",
        help="the address to listen on (default 127.0.0.1, reachable only from this machine)",
    )
    parser.add_argument(
        "--port",
        metavar="PORT",
        type=whole(0),
        default=PORT_DEFAULT,
        help=f"the port to listen on, or 0 for any free port (default {PORT_DEFAULT})",
    )
    parser.add_argument(
        "--no-auto-create",
        action="store_true",
        help="do not create topics automatically on first use; return an error instead",
    )
    parser.add_argument(
        "--brokers",
        type=whole(1),
        metavar="N",
        help="number of brokers in a new directory (default 1)",
    )
    add_config(parser, "a cluster option, such as num.partitions=4 (may be repeated)", "cluster_config")
    add_sync(parser)
    parser.add_argument(
        "--advertised-host",
        metavar="HOST",
        default="",
        help="the host name or address that clients connect to, if it differs from --host (for example in "
        "a container, or to match a certificate)",
    )
    parser.add_argument(
        "--schema-registry",
        nargs="?",
        type=whole(0),
        const=REGISTRY_PORT_DEFAULT,
        metavar="PORT",
        help=f"also serve the schema registry's REST API on this port (default {REGISTRY_PORT_DEFAULT}; 0 for any "
        "free port). With --users, clients must use HTTP Basic authentication",
    )
    _add_security(parser)


def _add_security(parser: argparse.ArgumentParser) -> None:
    _add_console(parser)
    security = parser.add_argument_group("authentication, authorization and TLS")
    security.add_argument(
        "--users",
        metavar="FILE",
        help="a file of name:password lines; clients must authenticate with SASL (PLAIN or SCRAM)",
    )
    security.add_argument(
        "--super-user",
        action="append",
        default=[],
        metavar="NAME",
        help="a user who is exempt from ACLs (may be repeated)",
    )
    security.add_argument(
        "--allow-everyone-if-no-acl-found",
        action="store_true",
        help="with --super-user, still open the resources that have no ACL to all users",
    )
    security.add_argument(
        "--certificate", metavar="FILE", help="the server certificate in PEM format; enables TLS"
    )
    security.add_argument(
        "--key", metavar="FILE", help="the private key, if it is not in the certificate file"
    )
    security.add_argument(
        "--client-ca",
        metavar="FILE",
        help="require client certificates signed by this certificate authority (mutual TLS)",
    )
    security.add_argument(
        "--insecure",
        action="store_true",
        help="allow other users and machines to connect without authentication or with clear-text passwords",
    )


def _add_console(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--ui", action="store_true", help="also serve the web console, on 127.0.0.1")
    parser.add_argument(
        "--ui-port", metavar="PORT", type=whole(0), help="the console's port (default: any free port)"
    )
    add_permissions(parser)


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    if arguments.directory:
        if arguments.dir != DIRECTORY_DEFAULT:
            raise UsageError(
                f"the directory was given twice, as {arguments.directory} and as --dir {arguments.dir}; "
                "specify only one"
            )
        arguments.dir = arguments.directory
    if not arguments.ui and (
        arguments.ui_port is not None or arguments.allow_changes or arguments.allow_faults
    ):
        raise UsageError("--ui-port, --allow-changes and --allow-faults apply to the web console; add --ui")
    given = ClusterConfig.overrides(dict(arguments.cluster_config))
    options = {
        "advertised_host": arguments.advertised_host,
        "auto_create_topics": not arguments.no_auto_create
        and given.get("auto.create.topics.enable", "true") == "true",
        "users": read_users(arguments.users) if arguments.users else {},
        "super_users": arguments.super_user,
        "allow_everyone_if_no_acl_found": arguments.allow_everyone_if_no_acl_found or None,
        "certificate": arguments.certificate,
        "key": arguments.key,
        "client_ca": arguments.client_ca,
        "insecure": arguments.insecure,
    }
    is_restart = False
    while is_restart := _serve(arguments, terminal, options, is_restart):
        terminal.note("streamlog: restarting with the options of a program that opens the directory")
        try:
            _await_program(arguments.dir)
        except KeyboardInterrupt, Terminated:
            break
    return 0


def _await_program(directory: str) -> None:
    """Wait until a program has the directory open, so that the next opening adopts its options."""
    for _ in range(RESTART_MS_MAX // RESTART_POLL_MS):
        if any(guest.terms for guest in live_guests(directory)):
            return
        ThreadWaiter().wait(RESTART_POLL_MS)


def _serve(
    arguments: argparse.Namespace, terminal: Terminal, options: dict[str, Any], is_restart: bool
) -> bool:
    """Serve until a signal, or return True if a program needs a restart with other options."""
    with (
        writing(arguments, create=True, owner="restarting") as cluster,
        cluster.listen(arguments.host, arguments.port, **options) as listener,
        _registry(cluster, arguments, options["users"] if arguments.users else None) as registry,
        _console(cluster, arguments) as console,
        accepting_faults(cluster),
    ):
        if terminal.json:
            document = {"directory": arguments.dir, "bootstrap_servers": listener.bootstrap_servers}
            if console is not None:
                document["ui_url"] = console.url
            terminal.document(
                document if registry is None else {**document, "schema_registry_url": registry.url}
            )
        else:
            brokers = plural(len(cluster.brokers), "broker")
            terminal.line(
                f"serving {arguments.dir} ({brokers}) at {listener.bootstrap_servers}; press Ctrl-C to stop"
            )
            if registry is not None:
                terminal.line(f"schema registry at {registry.url}")
            if console is not None:
                terminal.line(f"web console at {console.url}")
            if not (is_restart or backend_of(cluster).config.has_retention):
                terminal.note(
                    "streamlog: topics that Kafka clients create delete their records after seven days, as in "
                    "Kafka; to keep them, add --config log.retention.ms=-1"
                )
        try:
            terminal.flush()
            shared = shared_directory_of(cluster)
            wait_for_signal(None if shared is None else shared.restart_request)
        except KeyboardInterrupt, Terminated:
            return False  # the normal way to stop the server
        # Keep the free ports that were chosen. Those of several brokers are not consecutive, so they cannot be given.
        if len(cluster.brokers) == 1:
            arguments.port = listener.port
        arguments.schema_registry = None if registry is None else urlsplit(registry.url).port
        arguments.ui_port = None if console is None else console.port
        arguments.brokers = None  # a broker may have been added
    return True


def _console(cluster: Cluster, arguments: argparse.Namespace) -> Any:
    """Return a context manager for the web console, which yields None without --ui."""
    if not arguments.ui:
        return nullcontext()
    return cluster.ui(arguments.ui_port or 0, arguments.allow_changes, arguments.allow_faults)


def _registry(cluster: Cluster, arguments: argparse.Namespace, users: dict[str, str] | None) -> Any:
    """Return a context manager for the schema registry's server, which yields None without --schema-registry."""
    if arguments.schema_registry is None:
        return nullcontext()
    return cluster.schemas.listen(
        arguments.host, arguments.schema_registry, users=users, insecure=arguments.insecure
    )
