"""Options for simulations with other kinds of clients."""

from __future__ import annotations

OTHER_CLIENTS = frozenset(
    f"{role}-{number}"
    for role in ("producer", "member", "reader", "worker", "copy-reader")
    for number in range(4)
)
