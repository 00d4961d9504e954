"""Event stores with a query and a sink, which one release starts and later releases resume."""

from uuid import UUID

from streamlog import Cluster, connectors, serde
from tests.promises.archives import open_after

STORES = {
    "accounts": ("str", ["ann", "bob", "eve", "joe"]),
    "tickets": ("int64", [1, 2, 3, 42]),
    "carts": (serde.json(UUID), [UUID(int=number) for number in range(1, 5)]),
}
"""The key format and the keys of each store."""


def append_round(cluster: Cluster, round_number: int) -> None:
    """Append an event to each key. Its amount is ten times the key's number, plus the round's number."""
    for name, (key_format, keys) in STORES.items():
        store = cluster.event_store(name, key=key_format, value="json", partitions=2)
        for number, key in enumerate(keys, 1):
            store.append(key, [{"cents": 10 * number + round_number}], expected=store.read(key).version)


def run_sinks(cluster: Cluster, **options: bool) -> None:
    with connectors.Worker(cluster) as worker:
        for name in STORES:
            worker.sink(f"{name}-report", connectors.sql(f"sqlite:///{name}.db", **options), name)
        worker.run(stop_at_end=True)


def start_events() -> None:
    """Append rounds 0 and 1, and leave round 1 waiting for the sinks."""
    with open_after(0) as cluster:
        append_round(cluster, 0)
        run_sinks(cluster)
        for name in STORES:
            cluster.sql(
                f"CREATE TABLE {name}_totals AS SELECT key, SUM(cents) AS total FROM {name} GROUP BY key"
            )
            assert len(list(cluster.sql(f"SELECT * FROM {name}_totals"))) == 4
    with open_after(1) as cluster:
        append_round(cluster, 1)
