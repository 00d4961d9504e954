"""The CPU time of SQL pull queries.

by key       a lookup in a materialized view, with a different key each time
group by     a count and a mean for 500 pages over a million JSON clicks, compared with DuckDB, which first
             needs the clicks as an Arrow table
"""

import importlib
import time
from functools import partial
from typing import Any

from benchmarks import common, streams
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, UnavailableError

PAGES = 5_000
QUERY = "SELECT page, COUNT(*) AS n, AVG(ms) AS ms FROM clicks GROUP BY page ORDER BY n DESC, page LIMIT 10"


def by_key(cell: Cell) -> Metrics:
    """Look up keys in a materialized view of 5,000 rows."""
    count = cell.scaled(20_000)
    with common.open_cluster(cell) as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING, ms INT)")
        values = [
            b'{"page":"/p/%d","ms":%d}' % (number % PAGES, number % 100) for number in range(10 * PAGES)
        ]
        with cluster.producer() as producer:
            producer.send_columns("clicks", values)
        cluster.sql(
            "CREATE TABLE per_page AS SELECT page, COUNT(*) AS n, AVG(ms) AS ms FROM clicks GROUP BY page"
        )
        lookup = "SELECT * FROM per_page WHERE page = ?"
        assert cluster.sql(lookup, "/p/7")[0].n == 10
        started = time.process_time()
        for number in range(count):
            cluster.sql(lookup, f"/p/{number % PAGES}")
        seconds = time.process_time() - started
    return {"processor_us": seconds / count * 1e6}


def group_by(cell: Cell, in_duckdb: bool) -> Metrics:
    count = cell.scaled(1_000_000)
    duckdb: Any = None
    if in_duckdb:
        try:
            duckdb = importlib.import_module("duckdb")
            importlib.import_module("pyarrow")
        except ImportError as error:
            raise UnavailableError(str(error)) from error
    with common.open_cluster(cell) as cluster:
        keys, values, times = streams._clicks(count)
        streams._fill(cluster, "clicks", values, keys, times)
        cluster.sql("SELECT page FROM clicks LIMIT 1")  # Warm up, so that lazy imports are not timed.
        started = time.process_time()
        if in_duckdb:
            clicks = cluster.topic("clicks").to_arrow(value="json")
            rows = duckdb.connect().register("clicks", clicks).execute(QUERY).fetchall()
        else:
            rows = list(cluster.sql(QUERY))
        seconds = time.process_time() - started
    assert len(rows) == 10
    return {"records_per_processor_s": count / seconds, "processor_ms": seconds * 1e3}


BENCHES = [
    Bench(
        "SQL, a row by its key",
        "sql",
        [Contestant("streamlog", by_key)],
        [Goal("processor_us", "streamlog", at_most=200)],
    ),
    Bench(
        "SQL, a million records by group",
        "sql",
        [
            Contestant("streamlog", partial(group_by, in_duckdb=False)),
            Contestant("DuckDB, from to_arrow()", partial(group_by, in_duckdb=True)),
        ],
        [],
    ),
]
