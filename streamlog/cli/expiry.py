"""Tell the user that a topic which a command has created deletes its records."""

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
    from streamlog.errors.redacting import without_passwords

    config = config_of(topic)
    days = int(config["retention.ms"]) / 86_400_000
    is_chosen = "retention.ms" in dict(getattr(arguments, "config", ()))
    if days < 0 or "delete" not in config["cleanup.policy"] or is_chosen:
        return
    directory = quote(without_passwords(str(arguments.dir)))
    terminal.note(
        f"streamlog: records of the new topic {topic.name} expire after {days:g} day{'s' * (days != 1)} unless you "
        f"run `streamlog topics alter {topic.name} --config retention.ms=-1 --dir {directory}`"
    )
