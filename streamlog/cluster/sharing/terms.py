"""The version and options on which all processes of a shared directory must agree."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from streamlog.cluster.sharing import frames
from streamlog.cluster.sharing.frames import Terms
from streamlog.config import ClusterConfig
from streamlog.errors import ConfigError, UnsupportedVersionError
from streamlog.errors.wording import plural
from streamlog.storage.permissions import is_for_group
from streamlog.version import VERSION


def terms_of(sync: str, config: ClusterConfig, brokers: int | None = None) -> Terms:
    """Return the terms of a program, which requires the defaults for the options that it does not give."""
    defaults = ClusterConfig()
    names = [name for name in config.__struct_fields__ if getattr(config, name) != getattr(defaults, name)]
    return Terms(sync, _values(config, names), brokers)


def adopting_terms(
    sync: str | None, config: ClusterConfig, given: Collection[str], brokers: int | None
) -> Terms:
    """Return the terms of a process that requires only the options in `given`, which are Kafka's names."""
    names = [option.name for option in config.options() if option.dotted in given] if given else []
    return Terms(sync, _values(config, names), brokers, adopts=True)


def config_of(terms: Terms) -> ClusterConfig:
    return ClusterConfig.from_options(terms.options)


def check_version(location: str, pid: int | None, protocol: int, version: str) -> None:
    """Raise UnsupportedVersionError unless another process runs the same version as this one."""
    if (protocol, version) != (frames.PROTOCOL, VERSION):
        raise UnsupportedVersionError(
            f"{location} is shared by process {pid}, which runs streamlog {VERSION} (protocol "
            f"{frames.PROTOCOL}), so it cannot be used with streamlog {version} (protocol {protocol}); "
            "stop all processes, and start them with the same version",
            pid=pid,
        )


def check_brokers(location: str, wanted: Terms, count: int) -> None:
    """Raise ConfigError if a process asks for another number of brokers than the cluster has."""
    if wanted.brokers is not None and wanted.brokers != count:
        raise ConfigError(
            f"invalid brokers={wanted.brokers}: the cluster in {location} has {plural(count, 'broker')}; "
            "omit the option, or use add_broker() to add one",
            option="brokers",
            value=wanted.brokers,
            allowed=str(count),
        )


def check_terms(location: str, pid: int | None, wanted: Terms, present: Terms) -> None:
    """Raise ConfigError for the first option in which a new process differs from the process `pid`."""
    new, old = config_of(wanted), config_of(present)
    names = wanted.options if wanted.adopts else new.__struct_fields__
    pairs = [(name, getattr(new, name, None), getattr(old, name, None)) for name in names]
    for option, value, effective in [("sync", wanted.sync or present.sync, present.sync), *pairs]:
        # The directory remembers its group, so a process can have opened it without that option.
        if value != effective and not (option == "unix_group" and is_for_group(location, value)):
            raise ConfigError(
                f"{location} is already open in process {pid} with a different value for {option}: "
                f"{effective!r:.100}, not {value!r:.100}; all processes must open it with the same options",
                option=option,
                value=value,
                allowed=repr(effective),
                pid=pid,
            )


def _values(config: ClusterConfig, names: list[str]) -> dict[str, Any]:
    return {name: getattr(config, name) for name in names}
