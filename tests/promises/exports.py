"""File imports that one release starts, with encodings that it has detected and with keys that it has seen repeated."""

from pathlib import Path
from typing import Any

from streamlog import Cluster, connectors
from tests.promises.archives import open_after

FILES = {
    "wide": ("wide.log", "utf-16", "é" * 300 + "\r\n", {}),
    "western": ("western.csv", "cp1252", "city,n\n" + "Köln,1\n" * 60, {"format": "csv"}),
    "marked": ("marked.log", "utf-8-sig", "é" * 300 + "\r\n", {}),
    "dates": ("dates.csv", "utf-8", "day,n\n" + "01/02/2026,1\n" * 30, {"format": "csv"}),
}
"""The name, encoding, first content and options of each topic's file."""


def copy(cluster: Cluster, topic: str, path: str, **options: Any) -> None:
    with connectors.Worker(cluster) as worker:
        worker.source(topic, connectors.files(path, **options), to=topic)
        worker.run(stop_at_end=True)


def add_stock(cluster: Cluster, day: int) -> None:
    Path("stock").mkdir(exist_ok=True)
    Path(f"stock/2026-01-0{day}.csv").write_bytes(b"sku,units\ntea,%d\n" % day)
    copy(cluster, "stock", "stock", format="csv", key="sku", append=True)


def start_exports() -> None:
    with open_after(0) as cluster:
        for topic, (name, encoding, text, options) in FILES.items():
            Path(name).write_bytes(text.encode(encoding))
            copy(cluster, topic, name, **options)
        cluster.create_topic("stock", partitions=2, retention_ms=-1)
        add_stock(cluster, 1)
        add_stock(cluster, 2)
