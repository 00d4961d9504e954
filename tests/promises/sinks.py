"""Sinks of a table and of keyed events that one release starts and later releases resume."""

from typing import Any

from streamlog import Cluster, connectors
from tests.promises.archives import execute, open_after

OUTPUTS = ("table.csv", "table.jsonl", "table.parquet")


def export(cluster: Cluster, name: str, **options: Any) -> None:
    """Run the sink of an output, whose name begins with that of its topic."""
    topic, _, ending = name.partition(".")
    if ending == "db":
        sink = connectors.sql(f"sqlite:///{name}", "rows", **options)
    else:
        sink = (connectors.parquet if ending == "parquet" else connectors.file)(name, **options)
    with connectors.Worker(cluster) as worker:
        worker.sink(name, sink, topic)
        worker.run(stop_at_end=True)


def start_sinks() -> None:
    with open_after(0, num_partitions=2) as cluster:
        table = cluster.create_topic("table", cleanup_policy="compact")
        table.write(b'{"n":1,"city":"Ulm"}', key=b"a")
        table.write(b'{"n":2,"city":"Oulu"}', key=b"a")
        cluster.create_topic("events", retention_ms=-1).write(b'{"n":1}', key=b"\x80")
        for name in (*OUTPUTS, "table.db", "events.csv", "events.jsonl", "events.parquet", "events.db"):
            export(cluster, name)
    execute("table.db", "ALTER TABLE rows ADD COLUMN note TEXT")
    execute("table.db", "UPDATE rows SET note = 'mine'")
