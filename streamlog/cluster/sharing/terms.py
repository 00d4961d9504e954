"""The version and options on which all processes of a shared directory must agree.

The options that the directory remembers are an exception. A process may omit them, so they can differ only
between two processes that both pass a value.
"""

from collections.abc import Collection
from typing import Any

import msgspec

from streamlog.cluster.sharing import frames
from streamlog.cluster.sharing.frames import Terms
from streamlog.config import ClusterConfig
from streamlog.config.cluster_config import REMEMBERED_OPTIONS
from streamlog.errors import ConfigError, UnsupportedVersionError
from streamlog.errors.wording import plural
from streamlog.storage.permissions import is_for_group
from streamlog.version import VERSION
lazy from streamlog.cluster.dynamic_config import DYNAMIC_OPTIONS
lazy from streamlog.storage.guests import GuestFile


def terms_of(
    sync: str, config: ClusterConfig, brokers: int | None = None, remembered: Collection[str] = ()
) -> Terms:
    """Return the options that an application requires of a shared directory, which the owner compares with its own.

    An application requires the default for each option that it does not pass. `remembered` has Kafka's names of the
    options that it passes and that the directory stores.
    """
    defaults = ClusterConfig()
    given = {name.replace(".", "_") for name in remembered}
    names = [
        name
        for name in config.__struct_fields__
        if name in given or getattr(config, name) != getattr(defaults, name)
    ]
    return Terms(sync, _values(config, names), brokers)


def adopting_terms(
    sync: str | None, config: ClusterConfig, given: Collection[str], brokers: int | None
) -> Terms:
    """Return the required options of a process, such as a command, that accepts the owner's values for all others.

    `given` has Kafka's names of the options that it does require.
    """
    names = [option.name for option in config.options() if option.dotted in given] if given else []
    return Terms(sync, _values(config, names), brokers, adopts=True)


def config_of(terms: Terms) -> ClusterConfig:
    return ClusterConfig.from_options(terms.options)


def remembered_of(terms: Terms) -> dict[str, str]:
    """Return those of a process's options that the directory stores for later openings, as Kafka's names and strings."""
    return config_of(terms).remembered(terms.options)


def without_remembered(terms: Terms) -> Terms:
    options = {name: value for name, value in terms.options.items() if name not in REMEMBERED_OPTIONS}
    return msgspec.structs.replace(terms, options=options)


def check_version(location: str, pid: int | None, protocol: int, version: str) -> None:
    """Raise UnsupportedVersionError unless a process that connects to this one, `pid`, runs the same release."""
    if (protocol, version) != (frames.PROTOCOL, VERSION):
        other = version if protocol == frames.PROTOCOL else f"{version} (protocol {protocol})"
        raise _other_release(location, pid, VERSION, other)


def check_release_of(location: str, guest: GuestFile) -> None:
    """Raise UnsupportedVersionError if a running guest has another release than this process."""
    if guest.pid is not None and guest.version != VERSION:  # on a full disk, its file may be empty
        raise _other_release(location, guest.pid, guest.version, VERSION)


def _other_release(location: str, pid: int | None, *versions: str | None) -> UnsupportedVersionError:
    # These releases record no version in their files, and all announce that of the first one.
    present, new = ("0.4.0 or earlier" if version in (None, "0.1.0") else version for version in versions)
    return UnsupportedVersionError(
        f"{location} is shared by process {pid}, which runs streamlog {present}, so it cannot be used with "
        f"streamlog {new}; stop all processes, and start them with the same version",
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
    """Raise ConfigError if the options `wanted` by a new process conflict with those `present` in the process `pid`."""
    if wanted.sync not in (None, present.sync):
        raise _difference(location, pid, "sync", wanted.sync, present.sync)
    new, old = config_of(wanted), config_of(present)
    for option in wanted.options if wanted.adopts else new.__struct_fields__:
        value, effective = getattr(new, option, None), getattr(old, option, None)
        if value == effective or option in REMEMBERED_OPTIONS:
            continue
        # The directory remembers its group, so a process can have opened it without that option.
        if not (option == "unix_group" and is_for_group(location, value)):
            raise _difference(location, pid, option, value, effective)
    check_remembered(location, pid, wanted, present.options)


def check_remembered(location: str, pid: int | None, wanted: Terms, options: dict[str, Any]) -> None:
    """Raise ConfigError if two processes pass different values for an option that the directory stores.

    The options of a new process are compared with those of the process `pid`.
    """
    new, old = config_of(wanted), ClusterConfig.from_options(options)
    for option in sorted(REMEMBERED_OPTIONS.intersection(wanted.options, options)):
        if getattr(new, option) != getattr(old, option):
            raise _difference(location, pid, option, getattr(new, option), getattr(old, option))


def _difference(location: str, pid: int | None, option: str, value: object, effective: object) -> ConfigError:
    remedy = "To change it, stop them all first"
    if option in DYNAMIC_OPTIONS:
        how = "omit it" if option in REMEMBERED_OPTIONS else "keep the old value"
        remedy += f", or {how} and call cluster.alter_config({{{option!r}: {value!r:.100}}})"
    return ConfigError(
        f"{location} is already open in process {pid} with a different value for {option}: "
        f"{effective!r:.100}, not {value!r:.100}; all processes must open it with the same options. {remedy}",
        option=option,
        value=value,
        allowed=repr(effective),
        pid=pid,
    )


def _values(config: ClusterConfig, names: list[str]) -> dict[str, Any]:
    return {name: getattr(config, name) for name in names}
