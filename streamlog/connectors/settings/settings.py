"""Read connector files: TOML or JSON with one table per connector, or Kafka Connect configurations.

[logs]                          {"name": "logs", "config": {"connector.class": "FileStreamSource",
from = "logs/*.log"                                         "file": "app.log", "topic": "lines"}}
to = "lines"                    name=logs    connector.class=FileStreamSource    ...    (NAME.properties)
"""

from __future__ import annotations

import os
from importlib import import_module
from typing import Any

import msgspec

from streamlog.connectors.settings.endpoints import Step
from streamlog.connectors.settings.kafka_connect import steps_of
from streamlog.connectors.settings.placeholders import filled
from streamlog.connectors.settings.properties import parse_properties
from streamlog.errors import ConfigError
from streamlog.files import FilePath

CLASS = "connector.class"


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
    for one in listed:
        if not isinstance(one, dict):
            raise ConfigError(f"{name}: allowed: a table for each connector", option="file")
        if CLASS in one:
            one = {"name": one.get("name") or os.path.basename(name).partition(".")[0], "config": one}
        if isinstance(one.get("config"), dict) and CLASS in one["config"]:
            called = str(one.get("name", one["config"].get("name", "")))
            config = {option: _text(value) for option, value in one["config"].items()}
            steps += steps_of(called, filled(config, f"{name}: {called}"))
            continue
        steps += [_step(name, called, options) for called, options in one.items()]
    if not steps:
        raise ConfigError(f"{name} names no connector", option="file")
    return steps


def _step(file: str, name: str, options: Any) -> Step:
    ends = [options.get(end) for end in ("from", "to")] if isinstance(options, dict) else [None]
    is_listed = isinstance(ends[0], list) and ends[0] and all(isinstance(one, str) for one in ends[0])
    if not (isinstance(ends[0], str) or is_listed) or not isinstance(ends[-1], str):
        raise ConfigError(f'{file}: {name} needs from = "..." and to = "..."', option=name)
    given = filled(options, f"{file}: {name}")
    return Step(name, given.pop("from"), given.pop("to"), given)


def _text(value: Any) -> str:
    """Convert a value to a string, because Kafka Connect treats all option values as strings."""
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _read(name: str) -> Any:
    with open(os.path.expanduser(name), "rb") as file:
        content = file.read()
    if name.endswith(".properties"):
        decode: Any = parse_properties
    elif name.endswith(".json"):
        decode = msgspec.json.decode
    else:
        try:
            toml: Any = import_module("tomllib")
        except ImportError as error:
            told = f"{name}: TOML needs Python 3.11; write it as JSON, NAME.json"
            raise ConfigError(told, option="file") from error
        decode = toml.loads
    try:
        return decode(content.decode())
    except ValueError as error:
        raise ConfigError(f"{name} cannot be read: {error}", option="file") from error
