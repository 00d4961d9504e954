"""`streamlog connect status|offsets|pause|resume|restart|stop|reset|delete|resend`: manage connectors.

Most commands use `cluster.connectors` on a read-only cluster, so they also work next to a program that has the
directory open exclusively.
"""

import argparse
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from streamlog.cli.arguments import Commands, add_command, add_kafka_config
from streamlog.cli.failures import CommandError
from streamlog.cli.opening import is_url, reading, topic_of, writing
from streamlog.cli.terminal import Terminal
from streamlog.errors import ClusterLockedError, ReadOnlyError
from streamlog.errors.wording import closest, plural
from streamlog.storage.ownership import live_owner
lazy from streamlog.connectors import ConnectorInfo, resend
lazy from streamlog.connectors.control import stored_connectors
lazy from streamlog.connectors.running.requests import ask_workers

STATUS: Final = """\
Running connectors report their current state. The others are listed from their stored offsets.
`lag` is the number of records that a sink has not read yet."""
VERBS: Final = {
    "pause": ("pause a connector until it is resumed", "The connector stays paused across restarts."),
    "resume": ("resume a paused connector", ""),
    "restart": (
        "restart a connector from where it left off",
        "This works for running, stopped and failed connectors.",
    ),
    "stop": (
        "stop a connector after its current batch",
        "Use `streamlog connect restart` to start it again.",
    ),
}
REMOVALS: Final = {
    "reset": ("make a connector copy everything again", "reset; its next run copies everything again"),
    "delete": ("delete a connector's offsets and replication slot", "deleted"),
}
"""The help and the result of each command that discards offsets."""
REMOVAL: Final = """\
The connector must not be running. The records that it has copied remain in the topic or target.
For change data capture, this drops the replication slot and the connector's publications."""
RESEND: Final = """\
Each record is sent once to its original topic, as it was before it failed.
This also works while another process is running connectors on the directory."""
RESEND_MS_MAX: Final = 3_600_000
NAME: Final = "the connector's name, or a unique substring of it"


def add_parsers(commands: Commands) -> None:
    """Add `connect status` and the other control commands."""
    status = add_command(
        commands,
        "connect status",
        run_status,
        "list connectors with their state and lag",
        STATUS,
    )
    offsets = add_command(
        commands,
        "connect offsets",
        run_offsets,
        "show a connector's offsets",
        "For a source, shows its position. For a sink, shows the next offset of each partition it reads.",
    )
    offsets.add_argument("name", metavar="NAME", help=NAME)
    resend = add_command(
        commands,
        "connect resend",
        run_resend,
        "resend the records in a dead-letter topic",
        RESEND,
    )
    resend.add_argument("topic", metavar="TOPIC", help="the dead-letter topic")
    resend.add_argument(
        "--to",
        metavar="TOPIC",
        help="the destination (default: each record's original topic); naming that topic confirms that other "
        "groups may process the records again",
    )
    resend.add_argument(
        "--skip",
        action="store_true",
        help="skip records that have no destination, or whose value was too large to keep, instead of failing",
    )
    for parser in (status, offsets, resend):
        add_kafka_config(parser)
    for verb, (help, description) in VERBS.items():
        parser = add_command(commands, f"connect {verb}", partial(run_verb, verb=verb), help, description)
        parser.add_argument("name", metavar="NAME", help=NAME)
    for verb, (help, _) in REMOVALS.items():
        parser = add_command(commands, f"connect {verb}", partial(run_removal, verb=verb), help, REMOVAL)
        parser.add_argument("name", metavar="NAME", help=NAME)
        parser.add_argument(
            "--url",
            help="the database that has the replication slot, or '' to leave the slot alone (default: the URL of "
            "the last run, with the password from PGPASSWORD or ~/.pgpass)",
        )
        add_kafka_config(parser)


def run_status(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        found: list[ConnectorInfo] = cluster.connectors.status()
    if terminal.json:
        terminal.document(found)
        return 0
    if not is_url(arguments.dir) and all(connector.pid is None for connector in found):
        terminal.note(f"streamlog: {_explain_no_worker(arguments)}")
    if found:
        columns = ("name", "kind", "topics", "state", "records", "refused", "lag", "error")
        terminal.table(columns, [[getattr(connector, column) for column in columns] for connector in found])
    for connector in found:
        for name, value in connector.details.items():
            for item in value if isinstance(value, list) and value else [value]:
                terminal.line(f"{connector.name}: {name} {item}")
    return 0


def run_offsets(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        found = stored_connectors(cluster)
    offsets = found[_resolve_name(arguments, list(found))].offsets
    if terminal.json:
        terminal.document(offsets)
    else:
        for key, position in offsets.items():
            if not key.startswith("seen "):  # digests of rows, which only --json shows
                terminal.line(f"{key}  {msgspec.json.encode(position).decode()}")
    return 0


def run_verb(arguments: argparse.Namespace, terminal: Terminal, verb: str) -> int:
    with reading(arguments) as cluster:
        known: list[ConnectorInfo] = cluster.connectors.status()
        if verb not in ("pause", "resume") and all(connector.pid is None for connector in known):
            raise _nothing_to(verb, arguments)
        name = _resolve_name(arguments, [connector.name for connector in known])
        try:
            found: list[ConnectorInfo] = getattr(cluster.connectors, verb)(name)
        except ReadOnlyError:
            found = []
    if not found:  # no worker has the connector, so store the state for its next run
        try:
            with writing(arguments) as cluster:
                found = getattr(cluster.connectors, verb)(name)
        except ClusterLockedError:
            raise _nothing_to(verb, arguments) from None
    if terminal.json:
        terminal.document(found)
    else:
        for connector in found:
            error = f", {connector.error}" if connector.error else ""
            terminal.line(f"{connector.name}: {connector.state or 'will resume on its next run'}{error}")
    return 0


def run_removal(arguments: argparse.Namespace, terminal: Terminal, verb: str) -> int:
    with writing(arguments) as cluster:
        known = {connector.name: connector for connector in cluster.connectors.status()}
        name = _resolve_name(arguments, list(known))
        getattr(cluster.connectors, verb)(name, url=arguments.url)
    slot = None if arguments.url == "" else known[name].details.get("slot")
    if terminal.json:
        terminal.document({"name": name, "dropped_slot": slot})
    else:
        terminal.line(
            f"{name}: {REMOVALS[verb][1]}" + (f"; dropped the replication slot {slot}" if slot else "")
        )
    return 0


def run_resend(arguments: argparse.Namespace, terminal: Terminal) -> int:
    topic, to, skip = arguments.topic, arguments.to, arguments.skip
    try:
        with writing(arguments) as cluster:
            topic_of(cluster, topic, arguments.dir, suggest_create=False)
            found = [msgspec.to_builtins(resend(cluster, topic, to, skip=skip))]
    except ClusterLockedError:  # a worker in the exclusive owner can do it
        with reading(arguments) as cluster:
            found = ask_workers(
                cluster, {"verb": "resend", "topic": topic, "to": to, "skip": skip}, RESEND_MS_MAX
            )
        if not found:
            raise
    topics: dict[str, int] = {}
    for result in found:
        for name, count in result["topics"].items():
            topics[name] = topics.get(name, 0) + count
    skipped = sum(result["skipped"] for result in found)
    if terminal.json:
        terminal.document({"topics": topics, "skipped": skipped})
    else:
        skipped_note = f"; skipped {plural(skipped, 'record')}" if skipped else ""
        sent = ", ".join(f"{plural(count, 'record')} to {name}" for name, count in topics.items())
        terminal.line(f"sent {sent or 'nothing: no records left to resend'}{skipped_note}")
    return 0


def _nothing_to(verb: str, arguments: argparse.Namespace) -> CommandError:
    return CommandError(
        f"{_explain_no_worker(arguments)}, so there is nothing to {verb}; connectors run in `streamlog connect "
        "FROM TO --follow` or in a program that uses connectors.Worker"
    )


def _explain_no_worker(arguments: argparse.Namespace) -> str:
    """Explain why no worker responds."""
    owner = live_owner(Path(arguments.dir))
    if owner is None or owner.shared:
        return f"no process is running connectors on {arguments.dir}"
    return (
        f"process {owner.pid} owns {arguments.dir} but is not running connectors or cannot be reached (its "
        "log shows whether the file system lacks socket support)"
    )


def _resolve_name(arguments: argparse.Namespace, known: list[str]) -> str:
    """Find a connector by its name or a unique substring, since `connect FROM TO` generates long names."""
    name = arguments.name
    found = [candidate for candidate in dict.fromkeys(known) if name in candidate]
    if name in known or len(found) == 1:
        return name if name in known else found[0]
    suggestion = closest(name, known)
    hint = (
        f"did you mean {suggestion!r}?"
        if suggestion and not found
        else f"{'matching' if found else 'available'} connectors: {', '.join(found or known) or 'none'}"
    )
    raise CommandError(f"no connector {name!r} in {arguments.dir}; {hint}")
