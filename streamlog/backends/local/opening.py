"""`streamlog.open`, and the exit hook that closes clusters which the application left open."""

import atexit
import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, Literal, Unpack
lazy import warnings

import msgspec

from streamlog import pitfalls
from streamlog.backends.local.admin import LocalAdmin
from streamlog.backends.local.opening_hooks import announced, runtime_for
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.registry import MEMORY, OpenCluster, identity, registry
from streamlog.client.cluster.worker_exit import worker_exit
from streamlog.cluster.dynamic_config import check_second_opening
from streamlog.config import ClusterConfig
from streamlog.config.cluster_config import REMEMBERED_OPTIONS
from streamlog.core.cluster.cluster_image import OPEN_OPTIONS
from streamlog.errors import ConfigError, StorageError
from streamlog.errors.wording import invalid_argument, plural
from streamlog.runtime import WARNING, Logger, Runtime, prefork
from streamlog.runtime.hooks import forks
from streamlog.storage.directory import ClusterDirectory, absolute
from streamlog.storage.owner_lock import locked_error
lazy from streamlog.backends.local.clients import LocalClients
lazy from streamlog.backends.local.kinds import is_broker_cluster, shared_directory_of
lazy from streamlog.backends.local.reader_cluster import ReaderCluster, open_reader
lazy from streamlog.backends.local.roles import Role
lazy from streamlog.backends.local.shared_opening import open_shared
lazy from streamlog.client.services.internals import backend_of, stop_queries, unsent_records
lazy from streamlog.cluster.cluster import BrokerCluster, Opener
lazy from streamlog.cluster.marked_directory import keep_own_factor
lazy from streamlog.cluster.sharing.terms import adopting_terms, terms_of
lazy from streamlog.config.keywords import ClusterOptions
lazy from streamlog.files import local_path
lazy from streamlog.storage.memory_directories import memory_directory
lazy from streamlog.version import VERSION

SYNC_MODES: Final = ("full", "normal", "off")
_DEFAULTS: Final = ClusterConfig()
_sharing_by_default: Final[list[None]] = []


def open(
    path: str | os.PathLike[str],
    *,
    brokers: int | None = None,
    sync: str = "full",
    mode: str = "rw",
    shared: bool | Literal["guest"] = False,
    config: Mapping[str, Any] | None = None,
    runtime: Runtime | None = None,
    ignore_warnings: Collection[str] = (),
    **options: Unpack[ClusterOptions],
) -> Cluster | ReaderCluster:
    """Open the cluster in a directory, creating it if it does not exist.

    By default, only one process at a time can open a directory for writing. With `shared=True`, any number of
    processes can. Within a process, opening it again with the same options shares the running cluster.

    Args:
        path: The directory. `":memory:"` creates a private cluster that is deleted on close, and
            `":memory:name"` one that is shared by name within this process.
        brokers: The number of brokers. Defaults to the existing number, or 1 for a new cluster.
        sync: The durability level. With `"full"`, acknowledged records survive a power failure. With
            `"normal"`, a power failure leaves the store intact but may lose the last commits; with several
            brokers, it behaves like `"full"`. With `"off"`, records survive a process crash (`kill -9`) and
            are synced to disk every `flush_ms` and on close.
        mode: `"rw"`, or `"r"` for read-only access, which also works while another process is writing.
        shared: Let other processes on this machine write too. All of them must pass `shared=True` and the
            same options, and any of them may exit or be killed. A short job can pass `"guest"`, to run the
            brokers only while no other program has the directory open. `":memory:"` and `mode="r"` ignore it.
        config: Cluster options under Kafka's names, such as `{"num.partitions": 4}`.
        runtime: A `streamlog.testing.Simulation`, to run in virtual time. Defaults to real time and threads.
        ignore_warnings: The names of warnings that this process does not log while the cluster is open.
        **options: Cluster options as keywords, such as `auto_create_topics=True`. See `ClusterConfig`. The
            directory stores those that decide retention, compaction and expiry, such as `log_retention_ms`.
            They then apply to every program and command, until one passes another value.

    Returns:
        A `Cluster`, or a `ReaderCluster` if `mode` is `"r"`. Close it, or use it as a context manager.

    Raises:
        ClusterLockedError: Another process has the directory open for writing, unless both pass `shared=True`.
        ConfigError: An argument is invalid, or the cluster is already open with other options.
        StorageError: The directory cannot be used. The subclass and the message give the reason.
    """
    _check_sync(sync)
    if mode not in ("rw", "r"):
        raise invalid_argument("mode", mode, "'rw' or 'r'")
    if not isinstance(shared, bool) and shared != "guest":
        raise invalid_argument("shared", shared, "True, False or 'guest'", allowed="a bool, or 'guest'")
    _check_runtime(runtime)
    parsed = ClusterConfig.from_options(options, config)
    remembered = parsed.remembered([*(config or ()), *options])
    text = _checked_path(path)
    ignored = pitfalls.checked_names(ignore_warnings)
    prefork.check_fork_hooks()
    forks.notice()
    cluster: Cluster
    if mode == "r":
        cluster = open_reader(text, parsed, remembered, runtime_for(text, runtime))
    elif (shared or _sharing_by_default) and not text.startswith(MEMORY):
        if parsed.replica_lag_max_messages is not None:
            _warn_of_lag_in_messages(parsed.replica_lag_max_messages, stacklevel=3)
        role = "job" if shared == "guest" else "program"
        cluster = _open_shared(text, role, brokers, sync, parsed, runtime, remembered)
    else:
        cluster = _open_exclusive(text, brokers, sync, parsed, runtime, remembered)
    pitfalls.ignore(cluster, ignored)
    given = parsed.dotted_names([*(config or ()), *options])
    if "default.replication.factor" in given:
        keep_own_factor(text)
    if "auto.create.topics.enable" in given:
        cluster._listener_defaults = {"auto_create_topics": parsed.auto_create_topics}
    return announced(cluster)


def _open_exclusive(
    text: str,
    brokers: int | None,
    sync: str,
    parsed: ClusterConfig,
    runtime: Runtime | None,
    remembered: Mapping[str, str],
    opener: Opener = "program",
) -> Cluster:
    """Open a directory for this process alone, or return another handle if this process has it open."""
    others = msgspec.structs.replace(
        parsed, **{name: getattr(_DEFAULTS, name) for name in REMEMBERED_OPTIONS}
    )
    runtime = runtime_for(text, runtime)
    requested = {"brokers": brokers, "sync": sync, "config": others, "runtime": runtime}
    with registry.lock:
        key = identity(text)
        opened = None if key is None else registry.clusters.get(key)
        if opened is not None and opened.is_shared:
            raise locked_error(absolute(text))
        if opened is not None and not opened.backend.closed:
            _check_same_options(text, opened, requested, remembered)
            return Cluster(opened)
        if opened is not None:
            opened.close()  # finish a close that was interrupted
        reader = registry.readers.get(key)
        if reader is not None:
            # LMDB allows one environment per file in a process, so the reader must share the writer's.
            reader.backend.release()
        if parsed.replica_lag_max_messages is not None:
            _warn_of_lag_in_messages(parsed.replica_lag_max_messages, stacklevel=4)
        directory = _directory(text, parsed)
        try:
            if key is None or isinstance(key, tuple):
                key = identity(text) or object()
        except BaseException:
            directory.close()
            raise
        backend = BrokerCluster(directory, brokers, sync, parsed, runtime, None, remembered, opener)
        opened = registry.add(backend, LocalAdmin(backend), LocalClients(backend), key, requested)
        close_all_at_exit()
        return Cluster(opened)


open_cluster = open
"""An alias for internal modules, in which the name `open` would hide the built-in function."""


def open_for_command(
    path: str | os.PathLike[str],
    *,
    brokers: int | None = None,
    sync: str | None = None,
    config: Mapping[str, Any] | None = None,
) -> Cluster:
    """Open a directory as a command does: shared, with the owner's options, and leaving ownership to programs.

    Options that are given must match the owner's. If the files for sharing cannot be created, for example on
    a full disk, the directory is opened exclusively.
    """
    text = _checked_path(path)
    parsed = ClusterConfig.from_options({}, config)
    _check_sync(sync or "full")
    if not text.startswith(MEMORY):
        try:
            return _open_shared(
                text, "command", brokers, sync, parsed, None, ClusterConfig.overrides(config or {})
            )
        except StorageError as error:
            if not error.facts.get("prevents_sharing"):
                raise
    remembered = parsed.remembered(config or ())
    return _open_exclusive(text, brokers, sync or "full", parsed, None, remembered, "command")


def open_for_vacuum(location: str, config: Mapping[str, Any] | None, options: Mapping[str, Any]) -> Cluster:
    """Open a directory exclusively, with the arguments of `open`, none of which it remembers."""
    options = {
        name: value for name, value in options.items() if name not in ("shared", "mode", "ignore_warnings")
    }
    brokers = options.pop("brokers", None)
    sync = options.pop("sync", "full")
    runtime = options.pop("runtime", None)
    _check_sync(sync)
    parsed = ClusterConfig.from_options(options, config)
    remembered = parsed.remembered([*(config or ()), *options])
    return _open_exclusive(location, brokers, sync, parsed, runtime, remembered, "vacuum")


def open_as_owner(
    path: str | os.PathLike[str],
    *,
    brokers: int | None = None,
    sync: str | None = None,
    config: Mapping[str, Any] | None = None,
    takes_over: bool = True,
    restarts: bool = False,
    **options: Any,
) -> Cluster:
    """Open a shared directory as its owner, until it is closed, with the options of the programs that use it.

    With `restarts`, the caller closes the cluster when its backend's `restart_request` is set.
    Raises ClusterLockedError if a server owns it or, unless `takes_over`, a program.
    """
    text = _checked_path(path)
    if text.startswith(MEMORY):
        return open(text, brokers=brokers, sync=sync or "full", config=config, **options)
    _check_sync(sync or "full")
    parsed = ClusterConfig.from_options(options, config)
    given = ClusterConfig.dotted_names([*(config or ()), *options])
    role = "restarting server" if restarts else "server" if takes_over else "benchmark"
    return _open_shared(text, role, brokers, sync, parsed, None, given)


def _open_shared(
    text: str,
    role: str,
    brokers: int | None,
    sync: str | None,
    config: ClusterConfig,
    runtime: Runtime | None,
    given: Collection[str],
) -> Cluster:
    """Open a shared directory. `given` has Kafka's names of the options to insist on, even at their defaults."""
    if text.startswith("~") and not os.path.exists(text):
        _warn_of_tilde(text, stacklevel=4)
    if Role(role).is_program:
        terms = terms_of(sync or "full", config, brokers, given)
    else:
        terms = adopting_terms(sync, config, given, brokers)
    cluster = open_shared(text, terms, Role(role), runtime_for(text, runtime))
    close_all_at_exit()
    return cluster


@contextmanager
def share_by_default() -> Iterator[None]:
    """Make `open` behave as with `shared=True` in this process, for a program that a command runs."""
    _sharing_by_default.append(None)
    try:
        yield
    finally:
        _sharing_by_default.pop()


def can_open_later(path: str) -> bool:
    """Return whether opening a directory later, by its absolute path, is the same as opening it now.

    Raise ConfigError if the path is invalid.
    """
    text = _checked_path(path)
    return not (text.startswith((MEMORY, "~")) or _sharing_by_default or identity(text) in registry.clusters)


def discard_if_unused(cluster: Cluster) -> None:
    """Make closing delete the cluster if this opening created it, and nothing is stored in it or uses it."""
    shared = shared_directory_of(cluster)
    local = backend_of(cluster) if shared is None else shared.local
    if is_broker_cluster(local):
        image = local.metadata.image
        kept = ("topics", "acls", "client_quotas", "scram_credentials")
        local.directory.discard(
            lambda: (
                image.broker_configs.keys() <= {OPEN_OPTIONS}
                and not any(getattr(image, name) for name in kept)
            )
        )


def _check_sync(sync: object) -> None:
    if sync not in SYNC_MODES:
        raise invalid_argument("sync", sync, f"one of {', '.join(map(repr, SYNC_MODES))}", allowed=SYNC_MODES)


def _checked_path(path: object) -> str:
    text = os.fspath(path) if isinstance(path, (str, os.PathLike)) else None
    if not isinstance(text, str) or not text:
        raise ConfigError(
            f"invalid path {path!r}: expected a directory or ':memory:'",
            option="path",
            value=path,
            allowed="a directory",
        )
    if text.startswith(("kafka://", "streamlog://")):
        raise ConfigError(
            f"path {path!r} is a URL, but open() expects a directory; did you mean streamlog.connect({text!r})?",
            option="path",
            value=path,
            allowed="a directory, or ':memory:'",
            suggestion=f"streamlog.connect({text!r})",
        )
    if ":/" in text and not text.startswith(MEMORY):
        local_path(text, "path", "a directory, or ':memory:'")
    return text


def _check_runtime(runtime: object) -> None:
    if runtime is not None and not hasattr(runtime, "clock"):  # also rejects the Simulation class itself
        allowed = "streamlog.testing.Simulation(seed=7), or None for real time"
        raise invalid_argument("runtime", runtime, allowed)


def _warn_of_lag_in_messages(messages: int, stacklevel: int) -> None:
    """Warn about `replica_lag_max_messages`, which KIP-16 removed because bursts shrank a healthy ISR."""
    warnings.warn(
        f"replica_lag_max_messages={messages} is a Kafka 0.8 option that was removed in 0.9, because a larger burst of "
        "records removes healthy followers from the in-sync replicas; omit it and rely on replica_lag_time_max_ms",
        stacklevel=stacklevel,
    )


def _warn_of_tilde(text: str, stacklevel: int) -> None:
    """Warn that "~" is not expanded. Unlike the built-in `open`, streamlog would create that directory."""
    warnings.warn(
        f"{text!r} creates a directory named {text.split('/')[0]!r} in the current directory, because Python does not "
        f"expand '~' to your home directory; did you mean os.path.expanduser({text!r})?",
        stacklevel=stacklevel,
    )


def _directory(text: str, config: ClusterConfig) -> ClusterDirectory:
    if text.startswith(MEMORY):
        return memory_directory(text[len(MEMORY) :])
    if text.startswith("~") and not os.path.exists(text):
        _warn_of_tilde(text, stacklevel=5)
    return ClusterDirectory.open(
        text,
        allow_network_fs=config.allow_network_fs,
        unix_group=config.unix_group,
        written_by=VERSION,
    )


def _check_same_options(
    text: str, opened: OpenCluster, requested: Mapping[str, Any], remembered: Mapping[str, str]
) -> None:
    assert is_broker_cluster(opened.backend)
    check_second_opening(
        text, remembered, opened.backend.given_config, opened.backend.metadata.image.broker_configs
    )
    effective = {**opened.options, "brokers": len(opened.backend.brokers)}
    for option, value in requested.items():
        if value is not None and value != effective[option]:
            raise ConfigError(
                f"{text!r} is already open in this process with a different value for {option}: "
                f"{effective[option]!r:.100}, not {value!r:.100}; open it with the same options, or close it first",
                option=option,
                value=value,
                allowed=repr(effective[option]),
            )


def close_all_at_exit() -> None:
    """Register the exit hook again after each open, once the cluster is in the registry.

    Exit hooks run in reverse order, and this one must flush records before the directory's own hook closes
    it.
    """
    atexit.unregister(close_all)
    atexit.register(close_all)
    worker_exit.register()


def close_all() -> None:
    """At interpreter exit, flush and close the clusters left open, and warn if records were still pending.

    Offsets are not committed: the program may be exiting because of an exception, so the current record may
    not have been processed.
    """
    forks.notice()
    for opened in list(registry.clusters.values()):
        pending = 0
        for cluster in list(opened.handles):
            try:
                stop_queries(cluster)  # so that their current batches do not count as pending
                unsent = unsent_records(cluster)
                cluster._close(commit=False)
                pending += unsent
            except Exception as error:
                _warn(
                    f"a streamlog cluster was left open, and closing it at exit failed: {type(error).__name__}: {error}"
                )
        if pending:
            _warn(
                f"the streamlog cluster at {opened.backend.directory.location} was not closed and had "
                f"{plural(pending, 'record')} pending, now sent at exit; use a with block or call close()"
            )
    registry.clusters.clear()


def _warn(text: str) -> None:
    warnings.warn(text, ResourceWarning, stacklevel=2)
    Logger().log(WARNING, text)
