"""The plugin behind `pytest --through-guest`, which makes the clusters that tests open guests of an owner.

    streamlog.open(path) --> an owner, which the test does not see, and a guest, which it gets

Both are in the test's process, and they communicate through the directory's socket or, in a simulation, through
its queues. A ":memory:" cluster becomes a temporary directory. Openings with `shared=True` are left alone.

A test can still do what only an owner can. Broker faults, `network`, `listen`, the brokers' metrics, `brokers_of`
and the test's own uses of `cluster._backend` reach the owner, while its clients and admin calls remain a guest's.

A test of something that is meant to differ in a guest is marked `@pytest.mark.exclusive(reason)`, and is skipped.
"""

import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from functools import wraps
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.opening import open_cluster
from streamlog.backends.local.shared import SharedDirectory
from streamlog.client.cluster.registry import MEMORY, identity, registry
from streamlog.client.services.internals import backend_of
from streamlog.storage.memory_directories import SHARED_MEMORY, _memory_base

OPENERS = (
    "streamlog.open",
    "streamlog.aio.cluster.open_cluster",
    "streamlog.backends.connecting.open_cluster",
)
TEST_CODE = (str(Path(__file__).parents[1]), str(Path(streamlog.__file__).parent / "testing"))

_patch = pytest.MonkeyPatch()
_guests_attribute = SharedDirectory.__getattr__
_opening = threading.RLock()
_named_memory: dict[str, str] = {}
"""The directory of each open ":memory:name"."""
os.register_at_fork(after_in_child=_opening._at_fork_reinit)


@wraps(open_cluster)
def open_through_guest(path: Any, **options: Any) -> Any:
    is_memory = isinstance(path, str) and path.startswith(MEMORY)
    if options.get("mode", "rw") != "rw":
        return open_cluster(_named_memory.get(path, path) if is_memory else path, **options)
    if not isinstance(path, (str, os.PathLike)) or options.get("shared", False) is not False:
        return open_cluster(path, **options)
    options["shared"] = True
    with _opening:
        if is_memory and path not in _named_memory:
            return _open_temporary(path, options)
        path = _named_memory[path] if is_memory else path
        if identity(os.fspath(path)) in registry.clusters:
            return open_cluster(path, **options)
        return _open_with_owner(path, options, lambda: None)


def _open_temporary(name: str, options: dict[str, Any]) -> streamlog.Cluster:
    path = tempfile.mkdtemp(prefix="streamlog-guests-", dir=_memory_base(SHARED_MEMORY))

    def remove() -> None:
        if _named_memory.get(name) == path:
            del _named_memory[name]
        shutil.rmtree(path, ignore_errors=True)

    if name != MEMORY:
        _named_memory[name] = path
    try:
        return _open_with_owner(path, options, remove)
    except BaseException:
        remove()
        raise


def _open_with_owner(path: Any, options: dict[str, Any], on_close: Callable[[], None]) -> streamlog.Cluster:
    """Open an owner and return a guest. The owner closes after the guest."""
    owner = open_cluster(path, **options)
    if not owner.is_owner:
        return owner
    try:
        owner._opened.unregister()  # otherwise the next opening would reuse this one
        owner._opened.key = object()
        guest = open_cluster(path, **options)
    except BaseException:
        owner.close()
        raise
    assert not guest.is_owner
    shared, pid = backend_of(guest), os.getpid()

    def close_both() -> None:
        SharedDirectory.close(shared)
        if shared.closed and os.getpid() == pid:
            owner.close()
            on_close()

    shared.close = close_both
    _forward_to_owner(shared, owner)
    return guest


def _forward_to_owner(shared: SharedDirectory, owner: streamlog.Cluster) -> None:
    """Let the test reach the owner through the calls that a guest rejects or answers only for itself."""
    admin, add_broker = shared.admin(), shared.admin().add_broker
    admin.brokers, admin.network, admin.listen = (
        owner._admin.brokers,
        owner._admin.network,
        owner._admin.listen,
    )
    admin.add_broker = lambda: _handle_in(owner, add_broker().id)
    shared.owners_brokers = brokers_of(owner)
    shared.guest.metrics.collect(shared.owners_brokers.metrics.readings)


def _handle_in(owner: streamlog.Cluster, broker_id: int) -> Any:
    return owner.brokers[broker_id]


def _owners_brokers(cluster: Any) -> Any:
    return getattr(backend_of(cluster), "__dict__", {}).get("owners_brokers") or brokers_of(cluster)


def _backend_attribute(shared: SharedDirectory, name: str) -> Any:
    brokers = vars(shared).get("owners_brokers")
    is_test = sys._getframe(1).f_code.co_filename.startswith(TEST_CODE)
    if (
        is_test and brokers is not None and hasattr(brokers, name)
    ):  # The test tools also use a guest's `call`.
        return getattr(brokers, name)
    return _guests_attribute(shared, name)


def pytest_configure(config: pytest.Config) -> None:
    config.add_cleanup(_patch.undo)
    _patch.setattr(SharedDirectory, "__getattr__", _backend_attribute)
    # An owner's `poll(0)` runs the turn for its join itself. A guest's must wait for it on a busy machine too.
    _patch.setattr("streamlog.cluster.sharing.guest_groups.ACCEPTANCE_MS_MAX", 10_000)
    for opener in OPENERS:
        _patch.setattr(opener, open_through_guest)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        marker = item.get_closest_marker("exclusive")
        if marker is not None:
            item.add_marker(pytest.mark.skip(reason=marker.args[0]))
    for module in _test_modules():
        if vars(module).get("brokers_of") is brokers_of and module.__name__ != __name__:
            _patch.setattr(module, "brokers_of", _owners_brokers)


def _test_modules() -> Iterator[Any]:
    for module in list(sys.modules.values()):
        if (getattr(module, "__file__", None) or "").startswith(TEST_CODE):
            yield module
