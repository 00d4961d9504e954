"""Open a shared directory and register it, so that later openings in the process use the same one."""

import os
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast
lazy from importlib import import_module

from streamlog.backends.local import forking
from streamlog.backends.local.roles import Role
from streamlog.backends.local.shared import SharedDirectory
from streamlog.backends.local.shared_clients import SharedAdmin, SharedClients
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.registry import OpenCluster, identity, registry
from streamlog.client.services.internals import backend_of
from streamlog.cluster.dynamic_config import check_second_opening
from streamlog.cluster.sharing.terms import check_brokers, check_terms, remembered_of
from streamlog.errors import ConfigError, InvalidRequestError
from streamlog.runtime import Runtime, new_process_lock
from streamlog.runtime.hooks import forks
from streamlog.storage.directory import absolute
from streamlog.storage.owner_lock import locked_error
lazy from streamlog.client.admin import Admin
lazy from streamlog.cluster.sharing.frames import Terms
lazy from streamlog.cluster.sharing.handlers import Handler

PLUGINS: Final = frozenset({"streamlog.client.cluster.owner_view", "streamlog.ui.owner"})
"""The modules whose `answer(cluster, request)` a relayed request may call in the owner."""

_opening: Final = new_process_lock()


def open_shared(path: str, terms: Terms, role: Role, runtime: Runtime | None) -> Cluster:
    """Open a shared directory. Only a program's opening is reused by others in the process."""
    forks.notice()
    location = absolute(path)
    if not role.is_program:
        return _open(location, terms, role, runtime)
    with _opening:
        with registry.lock:
            opened = registry.clusters.get(identity(location))
            if opened is not None and not opened.backend.closed:
                _check_same_opening(location, opened, terms, runtime)
                if role is Role.PROGRAM:
                    cast("SharedDirectory", opened.backend).role = role  # the process is more than a job
                cluster = Cluster(opened)
            else:
                cluster = None
        if cluster is None:
            return _open(location, terms, role, runtime)
    try:
        check_brokers(location, terms, len(cluster.brokers))
        guest = cast("SharedDirectory", backend_of(cluster)).connect()
        check_second_opening(location, remembered_of(terms), guest.given_config, guest.image().broker_configs)
    except BaseException:
        cluster.close()
        raise
    return cluster


def _check_same_opening(location: str, opened: OpenCluster, terms: Terms, runtime: Runtime | None) -> None:
    shared = opened.backend
    if not isinstance(shared, SharedDirectory):
        raise locked_error(location, wants_to_share=True)
    check_terms(location, os.getpid(), terms, shared.terms)
    if runtime is not None and runtime is not shared.runtime:
        raise ConfigError(
            f"{location} is already open in this process with a different value for runtime",
            option="runtime",
            value=runtime,
            allowed=repr(shared.runtime),
        )


def _open(location: str, terms: Terms, role: Role, runtime: Runtime | None) -> Cluster:
    handles: dict[Cluster, None] = {}
    shared = SharedDirectory(location, terms, role, runtime, partial(_plugin, handles))
    opened = OpenCluster(shared, cast("Admin", SharedAdmin(shared)), SharedClients(shared), object(), {})
    opened.handles = handles
    try:
        forking.watch(opened)
        cluster = Cluster(opened)
        shared.connect()
        with registry.lock:
            if role.is_program:
                opened.key = identity(location) or opened.key
            registry.clusters[opened.key] = opened
        return cluster
    except BaseException:
        opened.close()
        raise


def _plugin(handles: dict[Cluster, None], name: str) -> Handler:
    if name not in PLUGINS:
        raise InvalidRequestError(f"unknown plug-in {name[:100]!r}")
    answer: Callable[[Cluster, dict[str, Any]], Any] = import_module(name).answer
    clusters = list(handles)
    return partial(answer, clusters[0]) if clusters else lambda _: None
