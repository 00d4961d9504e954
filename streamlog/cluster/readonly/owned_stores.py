"""Access all stores of a cluster that is open in this process, including those of stopped brokers."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from streamlog.broker.controller.store_audit import Audit, Fault, open_existing
from streamlog.cluster.readonly.stores import audit_environments
from streamlog.errors import ClosedError, IllegalStateError
from streamlog.storage.env import Environment
lazy from streamlog.cluster.cluster import BrokerCluster

ATTEMPTS_MAX: Final = 20
"""The limit on attempts. An action is retried if a starting or stopping broker closes its store."""

type Action[ResultT] = Callable[[dict[int, Environment], dict[int, Fault]], ResultT]


def with_owned_stores[ResultT](cluster: BrokerCluster, action: Action[ResultT]) -> ResultT:
    """Call `action` with the brokers' stores and the faults of those that cannot be opened."""
    for _ in range(ATTEMPTS_MAX - 1):
        try:
            return _attempt(cluster, action)
        except ClosedError, IllegalStateError:
            cluster.check_usable()
        cluster.runtime.waiter().wait(1)
    return _attempt(cluster, action)


def audit_owned(cluster: BrokerCluster) -> Audit:
    metadata = cluster.metadata.environment
    return with_owned_stores(
        cluster, lambda stores, unopened: audit_environments(cluster.directory, metadata, stores, unopened)
    )


def _attempt[ResultT](cluster: BrokerCluster, action: Action[ResultT]) -> ResultT:
    def open_store(path: str) -> Environment:
        for store in list(cluster.environments):
            if store.location == path and not store.closing:
                return store
        store = Environment.open(path, read_only=True, allow_network_fs=True)
        cluster.environments.append(store)  # starting the broker, or closing the cluster, closes it
        return store

    cluster.check_usable()
    stores, unopened = open_existing(cluster.directory, cluster.directory.brokers(), open_store)
    try:
        return action(stores, unopened)
    finally:
        _release(cluster, [store for store in stores.values() if store.read_only])


def _release(cluster: BrokerCluster, stores: list[Environment]) -> None:
    """Close stopped brokers' stores so that their files can be replaced, unless a backup is using them."""
    for store in stores:
        with suppress(ClosedError):
            if not store.stats().snapshots:
                cluster.close_environment(store)
