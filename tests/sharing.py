"""Guests of a shared directory in the test's own process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import streamlog
from streamlog.backends.local.opening import open_guest


@contextmanager
def guest_of(path: Any, **options: Any) -> Iterator[streamlog.Cluster]:
    """Open a directory as its owner, and yield a guest that reaches it through the socket."""
    with (
        streamlog.open(path, shared=True, **options),
        open_guest(path, runtime=options.get("runtime")) as guest,
    ):
        yield guest
