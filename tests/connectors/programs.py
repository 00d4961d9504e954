"""Programs with connectors, to be killed: `python programs.py NAME ARGUMENT...`."""

import sys
from pathlib import Path

import streamlog
from streamlog import Record, connectors


def numbers(directory: str, log: str, count: str, end: str = "") -> None:
    """A source of numbers, and a sink that appends them to a file and keeps its position there."""

    def source(position):
        number = position["number"] if position else 0
        while number < int(count):
            yield [Record(value=b"%d" % (number + one)) for one in range(50)], {"number": number + 50}
            number += 50

    class Lines:
        """Each line has a batch, and the positions behind it: written by one call, or not at all."""

        def positions(self) -> dict[str, int]:
            lines = Path(log).read_text().splitlines() if Path(log).exists() else []
            pairs = [line.partition("|")[0].rsplit("=", 1) for line in lines]
            return {place: int(offset) for place, offset in pairs}

        def write(self, records: list[Record], positions: dict[str, int]) -> None:
            [(place, offset)] = positions.items()
            with open(log, "a") as file:
                file.write(f"{place}={offset}|{' '.join(record.value.decode() for record in records)}\n")

    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        worker.source("numbers", source, to="numbers")
        worker.sink("log", Lines(), ["numbers"], max_poll_records=70)
        worker.run(stop_at_end=True)


def lines(directory: str, logs: str, end: str = "") -> None:
    """The lines of a folder of logs."""
    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        worker.source("logs", connectors.files(logs), to="lines")
        worker.run(stop_at_end=bool(end))


def export(directory: str, path: str, end: str = "") -> None:
    """A topic into a file."""
    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        worker.sink("export", connectors.file(path), "t", max_poll_records=100)
        worker.run(stop_at_end=bool(end))


def lake(directory: str, place: str, end: str = "") -> None:
    """A topic into Parquet files."""
    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        sink = connectors.parquet(place, partition_by="f", file_records_max=300)
        worker.sink("lake", sink, "t", max_poll_records=100)
        worker.run(stop_at_end=bool(end))


def database(directory: str, url: str, end: str = "") -> None:
    """A topic into a table."""
    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        worker.sink("database", connectors.sql(url), "t", max_poll_records=500)
        worker.run(stop_at_end=bool(end))


def chain(directory: str, logs: str, url: str, sign: str, end: str = "") -> None:
    """Logs through a topic into a table. The sign appears when records are on their way there."""

    def tell(record: Record) -> bool:
        Path(sign).touch()
        return True

    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        worker.source("logs", connectors.files(logs), to="lines")
        worker.sink("table", connectors.sql(url, "lines"), "lines", predicate=tell, max_poll_records=100)
        worker.run(stop_at_end=bool(end))


def resend(directory: str, log: str, end: str = "") -> None:
    """Dead letters, sent again."""
    with streamlog.open(directory, sync="off") as cluster:
        connectors.resend(cluster, "letters")


def relay(directory: str, kind: str, url: str, target: str, end: str = "") -> None:
    """A table through a topic into another database."""
    source = connectors.postgres(url, "t") if kind == "changes" else connectors.query(url, "t", settle_ms=1)
    with streamlog.open(directory, sync="off") as cluster, connectors.Worker(cluster) as worker:
        worker.source("from", source, to="t")
        worker.sink("to", connectors.sql(target), "t", max_poll_records=500)
        worker.run(stop_at_end=bool(end))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
