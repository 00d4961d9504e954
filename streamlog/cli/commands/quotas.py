"""`streamlog quotas list|alter`: manage the quotas of Kafka clients."""

import argparse
from typing import Final

from streamlog.cli.arguments import Commands, add_command, add_config, add_family, add_sync
from streamlog.cli.failures import UsageError
from streamlog.cli.opening import reading, writing
from streamlog.cli.terminal import Terminal

ALTER: Final = """\
producer_byte_rate and consumer_byte_rate are in bytes per second. request_percentage is a
percentage of one thread's time. Clients that exceed a quota are throttled. If both a user and a
client ID are given, the quota applies to that user's clients with that ID.

Examples:
  streamlog quotas alter --user alice --config producer_byte_rate=1048576
  streamlog quotas alter --client-defaults --config consumer_byte_rate=1048576

While the directory is being served, use kafka-configs.sh --bootstrap-server ... --alter instead."""


def add_parser(commands: Commands) -> None:
    """Add `quotas` and its subcommands."""
    quotas = add_family(commands, "quotas", "list and alter quotas for Kafka clients")
    add_command(quotas, "list", run_list, "list the quotas")
    alter = add_command(quotas, "alter", run_alter, "set or remove quotas", ALTER)
    user = alter.add_mutually_exclusive_group()
    user.add_argument(
        "--user", metavar="NAME", help="the user to alter quotas for; unauthenticated clients are ANONYMOUS"
    )
    user.add_argument(
        "--user-defaults", action="store_true", help="alter the default quotas for users without their own"
    )
    client = alter.add_mutually_exclusive_group()
    client.add_argument("--client", metavar="ID", help="the client.id to alter quotas for")
    client.add_argument(
        "--client-defaults",
        action="store_true",
        help="alter the default quotas for client IDs without their own",
    )
    add_config(alter, "set a quota, such as producer_byte_rate=1048576 (may be repeated)")
    alter.add_argument(
        "--delete-config",
        action="append",
        default=[],
        metavar="NAME",
        help="remove a quota (may be repeated)",
    )
    add_sync(alter)


def run_list(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        quotas = cluster.client_quotas
    if terminal.json:
        terminal.document(
            [
                {"user": user, "client_id": client, "quotas": limits}
                for (user, client), limits in quotas.items()
            ]
        )
    elif not quotas:
        terminal.note(f"{arguments.dir} has no quotas; clients are not throttled")
    else:
        terminal.table(
            ("user", "client id", "quota", "value"),
            [
                (_shown(user), _shown(client), name, f"{value:.15g}")
                for (user, client), limits in quotas.items()
                for name, value in limits.items()
            ],
        )
    return 0


def _shown(name: str | None) -> str | None:
    return "<default>" if name == "" else name


def run_alter(arguments: argparse.Namespace, terminal: Terminal) -> int:
    changes: dict[str, float | None] = dict.fromkeys(arguments.delete_config)
    for name, value in arguments.config:
        try:
            changes[name] = float(value)
        except ValueError:
            raise UsageError(f"invalid quota {name}={value}: expected a number") from None
    if not changes:
        raise UsageError("nothing to alter; specify --config or --delete-config")
    user = "" if arguments.user_defaults else arguments.user
    client = "" if arguments.client_defaults else arguments.client
    if user is None and client is None:
        raise UsageError(
            "no user or client given; specify --user, --user-defaults, --client or --client-defaults"
        )
    with writing(arguments) as cluster:
        cluster.alter_client_quotas(changes, user, client)
        limits = cluster.client_quotas.get((user, client), {})
    if terminal.json:
        terminal.document({"user": user, "client_id": client, "quotas": limits})
    elif not terminal.quiet:
        terminal.line(", ".join(f"{name}={value:.15g}" for name, value in limits.items()) or "no quotas")
    return 0
