"""Sources of rotated logs and a Parquet sink that one release starts and later releases resume."""

import gzip
import json
from pathlib import Path
from typing import Any

from streamlog import connectors
from tests.promises.archives import open_after
from tests.promises.connectors import line

LOGS = {"renamed": Path("renamed/app.log"), "copied": Path("copied/app.log"), "named": Path("named/app.log")}
"""The log of each topic. The source of `named` is given only this file, and the others their whole folder."""
LINES_PER_ROUND = 4


def append_lines(round_number: int) -> None:
    first = round_number * LINES_PER_ROUND
    for path in LOGS.values():
        path.parent.mkdir(exist_ok=True)
        with path.open("a", encoding="utf-8", newline="") as log:
            log.writelines(line(number) + "\n" for number in range(first, first + LINES_PER_ROUND))


def rotate() -> None:
    """Rotate each log as logrotate does with `delaycompress`, and `copied` also with `copytruncate`."""
    for topic, path in LOGS.items():
        first, second = path.with_name("app.log.1"), path.with_name("app.log.2.gz")
        if first.exists():
            second.write_bytes(gzip.compress(first.read_bytes()))
            first.unlink()
        if topic == "copied":
            first.write_bytes(path.read_bytes())
        else:
            path.rename(first)
        path.write_bytes(b"")


def sale(number: int) -> dict[str, Any]:
    return {
        "id": number,
        "country": ("de", "fi")[number % 2],
        "price": number + 0.5,
        "paid": number % 3 == 0,
        "note": f"sale {number}",
    }


def run_round(round_number: int, **options: Any) -> dict[str, list[str]]:
    """Add lines and sales, run the connectors, and return the lines in each topic."""
    append_lines(round_number)
    with open_after(round_number, **options) as cluster:
        if round_number == 0:
            cluster.create_topic("sales", partitions=2)
        with cluster.producer() as producer:
            for number in range(round_number * 6, round_number * 6 + 6):
                producer.send("sales", json.dumps(sale(number)).encode(), partition=number // 2 % 2)
        with connectors.Worker(cluster) as worker:
            for topic, path in LOGS.items():
                worker.source(topic, connectors.files(path if topic == "named" else path.parent), to=topic)
            worker.sink("lake", connectors.parquet("lake/", partition_by="country"), "sales")
            worker.run(stop_at_end=True)
        return {topic: [record.value.decode() for record in cluster.topic(topic)[0].read()] for topic in LOGS}


def start_files() -> None:
    """Run rounds 0 and 1 with a rotation between them."""
    run_round(0)
    rotate()
    run_round(1)
