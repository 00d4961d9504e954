"""Options for simulations with other kinds of clients."""

OTHER_CLIENTS = frozenset(
    f"{role}-{number}"
    for role in ("producer", "member", "reader", "worker", "copy-reader")
    for number in range(4)
)
