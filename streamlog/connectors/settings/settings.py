"""Read connector files: TOML or JSON with one table per connector, or Kafka Connect configurations.

[logs]                          {"name": "logs", "config": {"connector.class": "FileStreamSource",
from = "logs/*.log"                                         "file": "app.log", "topic": "lines"}}
to = "lines"                    name=logs    connector.class=FileStreamSource    ...    (NAME.properties)
"""

import json
import os
import re
import tomllib
from typing import Any

import msgspec

from streamlog.connectors.settings.endpoints import Step, with_topic
from streamlog.connectors.settings.kafka_connect import steps_of
from streamlog.connectors.settings.placeholders import filled
from streamlog.connectors.settings.properties import read_properties
from streamlog.errors import ConfigError
from streamlog.files import FilePath, open_binary

CLASS = "connector.class"
_HINTS = (
    ("[\u201c\u201d\u2018\u2019]", "replace typographic quotes with straight ones"),
    ("\xa0", "replace non-breaking spaces with ordinary ones"),
    (r'"[^"\n]*\w:?\\[A-Za-z*]', "in double quotes, write each backslash twice"),
)
"""Common causes of a syntax error, each with a pattern that detects it."""


def read_settings(path: FilePath) -> list[Step]:
    """Return the connectors defined in a file.

    Raises:
        ConfigError: The file is invalid or defines no connectors.
        OSError: The file cannot be read.
    """
    name = os.fspath(path)
    found = _read(name)
    listed = found if isinstance(found, list) else [found]
    steps: list[Step] = []
    for entry in listed:
        if not isinstance(entry, dict):
            raise ConfigError(f"{name}: expected one table per connector", option="file")
        if CLASS in entry:
            entry = {"name": entry.get("name") or os.path.basename(name).partition(".")[0], "config": entry}
        if isinstance(entry.get("config"), dict) and CLASS in entry["config"]:
            called = str(entry.get("name", entry["config"].get("name", "")))
            config = {option: _text(value) for option, value in entry["config"].items()}
            steps += steps_of(called, filled(config, f"{name}: {called}"))
            continue
        steps += [_step(name, called, options) for called, options in entry.items()]
    if not steps:
        raise ConfigError(f"{name} defines no connectors", option="file")
    return steps


def _step(file: str, name: str, options: Any) -> Step:
    ends = [options.get(end) for end in ("from", "to")] if isinstance(options, dict) else [None]
    is_listed = isinstance(ends[0], list) and ends[0] and all(isinstance(item, str) for item in ends[0])
    if not (isinstance(ends[0], str) or is_listed) or not isinstance(ends[-1], str):
        raise ConfigError(f'{file}: {name} needs from = "..." and to = "..."', option=name)
    given = filled(options, f"{file}: {name}")
    return Step(name, *with_topic(given.pop("from"), given.pop("to")), given)


def _text(value: Any) -> str:
    """Convert a value to a string, because Kafka Connect treats all option values as strings."""
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _read(name: str) -> Any:
    suffix = os.path.splitext(name)[1].lower()
    try:
        if suffix == ".properties":
            return read_properties(name)
        with open_binary(os.path.expanduser(name)) as file:
            text = file.read().decode()
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ConfigError(f"{name}, line {line}: not UTF-8; save the file as UTF-8", option="file") from error
    text = re.sub(r"\r\n?", "\n", text)
    try:
        if suffix == ".json":
            return json.loads(text, object_pairs_hook=_without_duplicates)
        return tomllib.loads(text)
    except ValueError as error:
        hints = [hint for pattern, hint in _HINTS if re.search(pattern, text)]
        raise ConfigError("; ".join([f"{name} cannot be read: {error}", *hints]), option="file") from error


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object. A repeated name would silently replace a connector or an option."""
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found and found[name] != value:
            raise ValueError(f"{name!r} appears twice")
        found[name] = value
    return found
