"""The type alias for the kinds of state store that a task can have."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from streamlog.streams.tasks.join_buffer import JoinBuffer
    from streamlog.streams.tasks.key_window_store import KeyWindowStore
    from streamlog.streams.tasks.store import Store

type AnyStore = Store | KeyWindowStore | JoinBuffer
"""A state store of any kind, for one partition."""
