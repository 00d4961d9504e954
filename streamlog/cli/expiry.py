"""Tell the user that a topic which a command has created deletes its records, or never does."""

from __future__ import annotations

import argparse
from shlex import quote
from typing import TYPE_CHECKING

from streamlog.cli.opening import config_of
from streamlog.cli.terminal import Terminal

if TYPE_CHECKING:
    from streamlog.client.topics.topic import Topic


def note_expiry(topic: Topic, arguments: argparse.Namespace, terminal: Terminal) -> None:
    """Print a new topic's retention time on standard error, unless it has none or the user has chosen it."""
    config = config_of(topic)
    days = int(config["retention.ms"]) / 86_400_000
    is_chosen = "retention.ms" in dict(getattr(arguments, "config", ()))
    if days < 0 or "delete" not in config["cleanup.policy"] or is_chosen:
        return
    terminal.note(
        f"streamlog: records of the new topic {topic.name} expire after {days:g} day{'s' * (days != 1)} unless you "
        f"run {_alter_command(topic, -1, arguments)}"
    )


def note_no_expiry(topic: Topic, arguments: argparse.Namespace, terminal: Terminal) -> None:
    """Print on standard error that a new topic of dated log lines keeps them forever, if it does."""
    if int(config_of(topic)["retention.ms"]) < 0:
        terminal.note(
            f"streamlog: the new topic {topic.name} has no retention, so that old lines do not expire on arrival; "
            f"to keep 30 days, run {_alter_command(topic, 30 * 86_400_000, arguments)}"
        )


def _alter_command(topic: Topic, retention_ms: int, arguments: argparse.Namespace) -> str:
    from streamlog.errors.redacting import without_passwords

    directory = quote(without_passwords(str(arguments.dir)))
    return f"`streamlog topics alter {topic.name} --config retention.ms={retention_ms} --dir {directory}`"
