"""Suggest streamlog's equivalents for the commands and options of kcat and Kafka's tools.

For example, `streamlog consume logs --from-beginning` suggests `--from earliest`. `client/suggestions.py`
does the same for the Python API.

Sources: `kcat -h` (1.7), Kafka's bin/kafka-*.sh.
"""

from collections.abc import Mapping
from typing import Final

COMMANDS: Final[Mapping[str, str]] = {
    "version": "--version",
    "help": "--help",
    "list": "topics list",
    "create": "topics create",
    "read": "consume",
    "tail": "consume --follow",
    "console-consumer": "consume",
    "write": "produce",
    "send": "produce",
    "console-producer": "produce",
    "lag": "groups describe",
    "consumer-groups": "groups",
    "share-groups": "queues",
    "jobs": "queues",
    "start": "serve",
    "server": "serve",
}
"""Command names that users may try, mapped to streamlog's commands."""

_TOPIC_HINT: Final = "give the topic as a positional argument"
_DIRECTORY_HINT: Final = "streamlog needs no server address; use --dir to specify the data directory"
_COMMON_OPTIONS: Final = {
    "--bootstrap-server": _DIRECTORY_HINT,
    "--broker-list": _DIRECTORY_HINT,
    "-b": _DIRECTORY_HINT,
    "--topic": _TOPIC_HINT,
    "-t": _TOPIC_HINT,
    "-V": "--version",
}
OPTIONS: Final[Mapping[str, Mapping[str, str]]] = {
    "consume": {
        "--from-beginning": "--from earliest",
        "--offset": "--from",
        "--max-messages": "--max",
        "--timeout-ms": "--timeout",
        "--template": "--format",
        "--formatter": "--format",
        "--property": "--format key-value",
        "--until": "--to",
        "-C": "this command always consumes, so omit the option",
        "-G": "--group",
        "-J": "--json",
        "-K": "--format key-value --separator",
        "-Z": "--null",
        "-c": "--max",
        "-e": "consume stops at the end of the log unless --follow is given",
        "-o": "--from",
        "-p": "--partition",
    },
    "produce": {
        "--property": "--format key-value",
        "--compression-codec": "--compression",
        "-H": "--header",
        "-K": "--format key-value --separator",
        "-P": "this command always produces, so omit the option",
        "-Z": "--null ''",
        "-k": "--key",
        "-p": "--partition",
        "-z": "--compression",
    },
    "connect": {"--bootstrap-server": "--dir kafka://HOST:PORT", "-b": "--dir kafka://HOST:PORT"},
    "groups reset-offsets": {
        "--group": "give the group as a positional argument",
        "--to-earliest": "--to earliest",
        "--to-latest": "--to latest",
        "--to-datetime": "--to",
        "--to-offset": "--to",
        "--execute": "the reset is executed unless --dry-run is given",
    },
}
"""For each command, the options of other tools, mapped to streamlog's option or to an explanation."""


def option_hint(command: str, option: str) -> str | None:
    """Return a hint for an unknown option, or None if it is not a known option of another tool."""
    hint = {**_COMMON_OPTIONS, **OPTIONS.get(command, {})}.get(option)
    return f"did you mean {hint!r}?" if hint is not None and hint.startswith("-") else hint
