"""Views that 0.5.0 fills with the values that it reads as strings, or under rules that have changed since.

The archive matters only for 6483e767. To write it, name `typed-values`.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import attrs
import pydantic

from streamlog import Cluster, connectors
from tests.promises.archives import START_MS, open_after

IDS = [UUID(f"{n}f9619ff-8b86-4011-b42d-00c04fc964ff") for n in range(3)]


class Run(pydantic.BaseModel):
    """pydantic writes 100 seconds as PT1M40S, and SQL writes them as PT100S."""

    n: int
    team: str
    took: timedelta
    machine: UUID


@attrs.define
class Bill:
    n: int
    team: str
    cost: Decimal
    at: datetime


@dataclass
class Machine:
    name: str


def run(n: int) -> Run:
    took = timedelta(seconds=(9, 100, -5.5, 400 * 86_400, 0, 20, -5.5, 20, 0)[n])
    return Run(n=n, team="ab"[n % 2], took=took, machine=IDS[n % 3])


def bill(n: int) -> Bill:
    cost = Decimal(("9.50", "100.25", "-2.5", "20.00", "0", "11.10", "-2.5", "11.10", "0")[n])
    at = datetime(2026, 1, 5, 12, n % 6, tzinfo=timezone(timedelta(hours=(2, 1, -3)[n % 3])))
    return Bill(n, "ab"[n % 2], cost, at)


def ordered(column: str, source: str) -> dict[str, str]:
    """Return the views that depend on the order or the equality of a column's values."""
    return {
        f"{column}_extremes": f"""SELECT team, MIN({column}) AS low, MAX({column}) AS high,
            ARG_MAX(n, {column}) AS n, TOPK({column}, 2) AS top FROM {source} GROUP BY team""",
        f"{column}_kinds": f"""SELECT team, COUNT(DISTINCT {column}) AS n, ARRAY_SORT(COLLECT_SET({column})) AS kinds
            FROM {source} GROUP BY team""",
        f"{column}_groups": f"SELECT {column}, COUNT(*) AS n FROM {source} GROUP BY {column}",
        f"{column}_pairs": f"""SELECT team, {column}, MAX({column}) AS high, COUNT(*) AS n
            FROM {source} GROUP BY team, {column}""",
        f"{column}_current": f"SELECT team, MAX({column}) AS high FROM current_{source} GROUP BY team",
        f"{column}_first": f"""SELECT team, {column} FROM (SELECT team, {column}, ROW_NUMBER() OVER
            (PARTITION BY team ORDER BY {column} DESC) AS place FROM {source}) WHERE place = 1""",
        f"{column}_equal": f"""SELECT a.n, b.n AS other FROM {source} a JOIN current_{source} b
            ON a.{column} = b.{column}""",
        f"{column}_highest": f"SELECT MAX(low) AS low FROM {column}_extremes",
    }


VIEWS = {
    **ordered("took", "runs"),
    **ordered("cost", "bills"),
    **ordered("at", "bills"),
    "machine_groups": "SELECT machine, COUNT(*) AS n FROM runs GROUP BY machine",
    "machine_names": "SELECT r.n, r.machine, m.name FROM runs r JOIN machines m ON r.machine = m.key",
    "machine_codes": "SELECT r.n, r.machine, c.name FROM current_runs r JOIN codes c ON r.machine = c.key",
    "machine_totals": "SELECT c.key AS code, g.n FROM codes c JOIN machine_groups g ON c.key = g.machine",
    "imported_took": "SELECT team, MAX(took) AS high FROM trips GROUP BY team",
    "postcodes": "SELECT postcode, SUM(units) AS n FROM sales GROUP BY postcode",
    "sale_times": "SELECT at, COUNT(*) AS n FROM sales GROUP BY at",
    "prices": "SELECT postcode, SUM(revenue / units) AS price FROM sales GROUP BY postcode",
    "taxes": "SELECT team, SUM(ROUND(-n - 0.5)) AS tax FROM current_runs GROUP BY team",
}
STREAMS = {
    "slow": "SELECT n, took, machine FROM runs WHERE took > 'PT10S'",
    "looked_up": "SELECT r.n, r.took, m.name FROM runs r JOIN machines m ON r.machine = m.key",
    "code_lookups": "SELECT r.n, r.took, c.name FROM runs r JOIN codes c ON r.machine = c.key",
    "paired": "SELECT r.n, r.took, r.machine, b.cost, b.at FROM runs r JOIN bills b WITHIN 1 DAY ON r.n = b.n + 1",
    "same_machine": """SELECT r.n, s.n AS other FROM runs r JOIN slow s WITHIN 1 DAY ON r.machine = s.machine""",
}


def send(cluster: Cluster, numbers: range) -> None:
    for name, make in ("runs", run), ("bills", bill):
        kind = type(make(0))
        events = cluster.declare_topic(name, key=str, value=kind, partitions=2)
        rows = cluster.declare_topic(f"current_{name}", key=int, value=kind, partitions=2, table=True)
        for n in numbers:
            events.write(make(n), str(n), timestamp=START_MS + 1_000 + n)
            rows.write(make(n), n % 4, timestamp=START_MS + 1_000 + n)


def import_files(cluster: Cluster, day: int, sales: str, seconds: list[int]) -> None:
    import pyarrow as pa
    import pyarrow.parquet as pq

    Path(f"sales-{day}.csv").write_text(f"postcode,revenue,units,at\n{sales}")
    trips = {"team": ["a"] * len(seconds), "took": [timedelta(seconds=count) for count in seconds]}
    pq.write_table(pa.table(trips), f"trips-{day}.parquet")
    with connectors.Worker(cluster) as worker:
        worker.source("sales", connectors.files("sales-*.csv", format="csv"), to="sales")
        worker.source("trips", connectors.files("trips-*.parquet"), to="trips")
        worker.run(stop_at_end=True)


def start_typed_values() -> None:
    with open_after(0) as cluster:
        machines = cluster.declare_topic("machines", key=UUID, value=Machine, partitions=2, table=True)
        codes = cluster.declare_topic("codes", key=str, value=Machine, partitions=2, table=True)
        for number, machine in enumerate(IDS):
            machines.write(Machine(f"m{number}"), machine, timestamp=START_MS)
            codes.write(Machine(f"c{number}"), machine.hex.upper(), timestamp=START_MS)
        send(cluster, range(5))
        for name in "sales", "trips":
            cluster.create_topic(name, 2)
        import_files(cluster, 1, "10115,10,4,2026-01-05T12:00:00+02:00\n", [9, 100])
        for kind, queries in ("TABLE", VIEWS), ("STREAM", STREAMS):
            for name, query in queries.items():
                cluster.sql(f"CREATE {kind} {name} AS {query}; SELECT * FROM {name}")
