"""`streamlog connect status|offsets|pause|resume|restart|stop|resend`: inspect and control connectors.

Stored state is read from the directory. Running connectors are reached through the control socket that the
owning process keeps in the directory.
"""

from __future__ import annotations

import argparse
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.backends.remote import KAFKA
from streamlog.cli.arguments import Commands, add_command
from streamlog.cli.failures import CommandError
from streamlog.cli.opening import connected, require_directory, topic_of
from streamlog.cli.terminal import Terminal
from streamlog.errors import ClusterLockedError
from streamlog.errors.wording import closest, plural
from streamlog.storage.ownership import live_owner

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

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
RESEND: Final = """\
Each record is sent once to its original topic, as it was before it failed.
This also works while another process is running connectors on the directory."""
RESEND_MS_MAX: Final = 3_600_000
KAFKA_CONFIG: Final = "a file of Kafka connection options, one per line, such as security.protocol=SASL_SSL"
NAME: Final = "the connector's name, or a unique substring of it"
GROUP_PREFIX: Final = "connect-"


def add_parsers(commands: Commands) -> None:
    """Add `connect status` and the other control commands."""
    status = add_command(
        commands,
        "connect status",
        run_status,
        "list connectors with their state and lag",
        STATUS,
        listed=False,
    )
    offsets = add_command(
        commands,
        "connect offsets",
        run_offsets,
        "show a connector's offsets",
        "For a source, shows its position. For a sink, shows the next offset of each partition it reads.",
        listed=False,
    )
    offsets.add_argument("name", metavar="NAME", help=NAME)
    resend = add_command(
        commands,
        "connect resend",
        run_resend,
        "resend the records in a dead-letter topic",
        RESEND,
        listed=False,
    )
    resend.add_argument("topic", metavar="TOPIC", help="the dead-letter topic")
    resend.add_argument(
        "--to",
        metavar="TOPIC",
        help="the destination for records whose original topic is unknown or was deleted",
    )
    resend.add_argument(
        "--skip",
        action="store_true",
        help="skip records that have no destination, or whose value was too large to keep, instead of failing",
    )
    for parser in (status, offsets, resend):
        parser.add_argument("--kafka-config", metavar="FILE", help=KAFKA_CONFIG)
    for verb, (help, description) in VERBS.items():
        parser = add_command(
            commands, f"connect {verb}", partial(run_verb, verb=verb), help, description, listed=False
        )
        parser.add_argument("name", metavar="NAME", help=NAME)


def run_status(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with connected(arguments, arguments.kafka_config, write=False) as cluster:
        found = _stored_connectors(cluster)
    is_local = not arguments.dir.startswith(KAFKA)
    running = _send_request(arguments, {"verb": "status"}) if is_local else None
    names = {one["name"] for one in running or []}
    rows = [{"lag": None, **found.get(one["name"], {}), **one} for one in running or []]
    rows += [one for name, one in found.items() if name not in names]
    rows.sort(key=lambda one: (one["kind"] != "source", one["name"]))
    if terminal.json:
        terminal.document(rows)
        return 0
    if running is None and is_local:
        terminal.note(f"streamlog: {_explain_no_worker(arguments)}")
    if rows:
        columns = ("name", "kind", "topics", "state", "records", "refused", "lag", "error")
        terminal.table(columns, [[one.get(column) for column in columns] for one in rows])
    for one in rows:
        for name, value in one.get("details", {}).items():
            for item in value if isinstance(value, list) and value else [value]:
                terminal.line(f"{one['name']}: {name} {item}")
    return 0


def run_offsets(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with connected(arguments, arguments.kafka_config, write=False) as cluster:
        found = _stored_connectors(cluster)
    one = found[_resolve_name(arguments, list(found))]
    if terminal.json:
        terminal.document(one["offsets"])
    else:
        for key, position in one["offsets"].items():
            terminal.line(f"{key}  {msgspec.json.encode(position).decode()}")
    return 0


def run_verb(arguments: argparse.Namespace, terminal: Terminal, verb: str) -> int:
    require_directory(arguments.dir)
    running = _send_request(arguments, {"verb": "status"})
    if running is None and verb in ("pause", "resume") and live_owner(Path(arguments.dir)) is None:
        return _store_paused(arguments, terminal, verb == "pause")
    if running is None:
        raise CommandError(
            f"{_explain_no_worker(arguments)}, so there is nothing to {verb}; connectors run in `streamlog connect "
            "FROM TO --follow` or in a program that uses connectors.Worker"
        )
    name = _resolve_name(arguments, [one["name"] for one in running])
    responses = _send_request(arguments, {"verb": verb, "name": name}) or []
    if terminal.json:
        terminal.document(responses)
    else:
        for one in responses:
            error = f", {one['error']}" if one["error"] else ""
            terminal.line(f"{one['name']}: {one['state']}{error}")
    return 0


def _store_paused(arguments: argparse.Namespace, terminal: Terminal, is_paused: bool) -> int:
    """Store the paused state, which takes effect when the connector next runs."""
    from streamlog.connectors.running.positions import keep_paused

    with connected(arguments, None) as cluster:
        name = _resolve_name(arguments, list(_stored_connectors(cluster)))
        keep_paused(cluster, name, is_paused)
    if terminal.json:
        terminal.document([{"name": name, "state": "PAUSED" if is_paused else None}])
    else:
        terminal.line(f"{name}: {'PAUSED' if is_paused else 'will resume on its next run'}")
    return 0


def run_resend(arguments: argparse.Namespace, terminal: Terminal) -> int:
    from streamlog.client.cluster.control_socket import NoListenerError, ask
    from streamlog.connectors import resend

    topic, to, skip = arguments.topic, arguments.to, arguments.skip
    try:
        with connected(arguments, arguments.kafka_config) as cluster:
            topic_of(cluster, topic, arguments.dir, suggest_create=False)
            found = [msgspec.to_builtins(resend(cluster, topic, to, skip=skip))]
    except ClusterLockedError as error:
        request = {"verb": "resend", "topic": topic, "to": to, "skip": skip}
        try:
            found = ask(arguments.dir, request, RESEND_MS_MAX)
        except NoListenerError:
            raise error from None
        except RuntimeError as failure:
            raise CommandError(str(failure)) from failure
    topics: dict[str, int] = {}
    for one in found:
        for name, count in one["topics"].items():
            topics[name] = topics.get(name, 0) + count
    skipped = sum(one["skipped"] for one in found)
    if terminal.json:
        terminal.document({"topics": topics, "skipped": skipped})
    else:
        skipped_note = f"; skipped {plural(skipped, 'record')}" if skipped else ""
        sent = ", ".join(f"{plural(count, 'record')} to {name}" for name, count in topics.items())
        terminal.line(f"sent {sent or 'nothing: no records left to resend'}{skipped_note}")
    return 0


def _send_request(arguments: argparse.Namespace, request: dict[str, Any]) -> list[Any] | None:
    """Send a request to the directory's workers and return their responses, or None if there are none."""
    from streamlog.client.cluster.control_socket import NoListenerError, ask

    try:
        responses = ask(arguments.dir, request)
    except NoListenerError:
        return None
    return [one for response in responses for one in response] if request["verb"] == "status" else responses


def _explain_no_worker(arguments: argparse.Namespace) -> str:
    """Explain why no worker responds."""
    owner = live_owner(Path(arguments.dir))
    if owner is None:
        return f"no process is running connectors on {arguments.dir}"
    return (
        f"process {owner.pid} owns {arguments.dir} but is not running connectors or cannot be reached (its "
        "log shows whether the file system lacks socket support)"
    )


def _stored_connectors(cluster: Cluster) -> dict[str, dict[str, Any]]:
    """Return the stored state of the cluster's connectors, by name."""
    from streamlog.connectors.files.file_reports import SKIPPED_FIELD
    from streamlog.connectors.running.positions import paused_connectors, stored_positions

    found: dict[str, dict[str, Any]] = {}
    for (key, topic), position in stored_positions(cluster).items():
        name, _, part = key.partition("/")
        one = found.setdefault(
            name, {"name": name, "kind": "source", "topics": [], "state": None, "offsets": {}}
        )
        one["topics"] = sorted({*one["topics"], topic})
        if SKIPPED_FIELD in position:
            one["details"] = {"skipped": position.pop(SKIPPED_FIELD)}
        one["offsets"].update({part: position} if part else position)
    for group_id in cluster.groups:
        if (
            group_id.startswith(GROUP_PREFIX) and f"{group_id}-tasks" not in cluster.topics
        ):  # a group with a tasks topic distributes the tasks of a source connector, so it is not a sink
            name, group = group_id.removeprefix(GROUP_PREFIX), cluster.consumer_group(group_id)
            offsets = group.offsets()
            found[name] = {
                "name": name,
                "kind": "sink",
                "topics": sorted({tp.topic for tp in offsets}),
                "state": None,
                "lag": sum(group.lag().values()),
                "offsets": {str(tp): offset for tp, offset in sorted(offsets.items())},
            }
    for name in paused_connectors(cluster) & found.keys():
        found[name]["state"] = "PAUSED"
    return found


def _resolve_name(arguments: argparse.Namespace, known: list[str]) -> str:
    """Find a connector by its name or a unique substring, since `connect FROM TO` generates long names."""
    name = arguments.name
    found = [one for one in dict.fromkeys(known) if name in one]
    if name in known or len(found) == 1:
        return name if name in known else found[0]
    suggestion = closest(name, known)
    hint = (
        f"did you mean {suggestion!r}?"
        if suggestion and not found
        else f"{'matching' if found else 'available'} connectors: {', '.join(found or known) or 'none'}"
    )
    raise CommandError(f"no connector {name!r} in {arguments.dir}; {hint}")
