"""Tables that a release has compacted, each with a cursor and a database sink that are at different positions."""

import json
from pathlib import Path

from streamlog import Cluster, connectors
from tests.promises.archives import open_after

CHANGES = {"deleted": None, "current": None, "replaced": {"id": "a", "n": 2}}
"""The change of row `a` in each table. Only the readers of `current` get it."""
HOURS = 75
"""The time at which the archive was closed."""


def declare(cluster: Cluster, name: str):
    return cluster.declare_topic(name, key=str, value="json", table=True, partitions=2)


def export(cluster: Cluster, name: str) -> None:
    with connectors.Worker(cluster) as worker:
        worker.sink(name, connectors.sql("sqlite:///copy.db"), [declare(cluster, name)])
        worker.run(stop_at_end=True)


def write(table, *rows) -> None:
    for key, row in rows:
        table.write(row, key=key, partition=0)


def cursor_of(table) -> str:
    return table.read(last=0, follow=True).cursor


def start_deletions() -> None:
    cursors = {}
    with open_after(0, sync="off") as cluster:
        for name, change in CHANGES.items():
            table = declare(cluster, name)
            if change is None:
                table.alter_config(delete_retention_ms="1d")  # so that the sink holds no tombstones
            table.alter_config(cleanup_policy="compact,delete")
            write(table, *[(key, {"id": key, "n": 1}) for key in "xab"])
            export(cluster, name)
            cursors[name] = cursor_of(table)
            table[0].delete_records(1)  # the sink's rows can no longer be compared with the topic
            write(table, ("a", {"id": "a", "n": 0}), ("a", change), ("c", {"id": "c", "n": 1}))
        export(cluster, "current")
        cursors["current"] = cursor_of(declare(cluster, "current"))
        cluster.clean()
    with open_after(HOURS, sync="off") as cluster:
        table = declare(cluster, "replaced")
        cursors["recent"] = cursor_of(table)
        write(table, *[("d", {"id": "d", "n": n}) for n in range(3)])
        cluster.clean()
    Path("cursors.json").write_text(json.dumps(cursors), encoding="utf-8")
