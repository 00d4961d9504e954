"""Guests of a shared directory in the test's own process."""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import streamlog
from streamlog.backends.local.opening import _checked_path, _open_shared
from streamlog.config import ClusterConfig
from streamlog.runtime import Runtime


def open_guest(
    path: str | os.PathLike[str],
    *,
    brokers: int | None = None,
    sync: str | None = None,
    config: Mapping[str, Any] | None = None,
    runtime: Runtime | None = None,
    **options: Any,
) -> streamlog.Cluster:
    """Open a shared directory as if from another process, with the owner's options."""
    parsed = ClusterConfig.from_options(options, config)
    given = ClusterConfig.overrides({**(config or {}), **options})
    return _open_shared(_checked_path(path), "guest", brokers, sync, parsed, runtime, given)


@contextmanager
def guest_of(path: Any, **options: Any) -> Iterator[streamlog.Cluster]:
    """Open a directory as its owner, and yield a guest that reaches it through the socket."""
    with (
        streamlog.open(path, shared=True, **options),
        open_guest(path, runtime=options.get("runtime")) as guest,
    ):
        yield guest
