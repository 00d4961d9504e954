"""The type alias for the kinds of state store that a task can have."""

lazy from streamlog.streams.tasks.join_buffer import JoinBuffer
lazy from streamlog.streams.tasks.key_window_store import KeyWindowStore
lazy from streamlog.streams.tasks.store import Store

type AnyStore = Store | KeyWindowStore | JoinBuffer
"""A state store of any kind, for one partition."""
