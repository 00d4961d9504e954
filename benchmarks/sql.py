"""Compare the CPU time per record of persistent SQL queries with the same programs in the Python API.

    windows    count clicks by user and minute, with clicks up to two seconds out of order
    sums       the same, also summing a JSON field
    join       join clicks with a table of 10,000 users, with JSON output

Both sides read a topic of a million records to its end, and write their results, changelog and progress in
transactions. A query is timed from its CREATE statement. The Python programs are in `benchmarks.streams`.
"""

import time
from functools import partial

from benchmarks import common, streams
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics

_MINUTES = "WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 10 SECONDS) GROUP BY id"
QUERIES = {
    "windows": f"CREATE TABLE {{name}} AS SELECT id, COUNT(*) AS n FROM {{clicks}} {_MINUTES}",
    "sums": f"CREATE TABLE {{name}} AS SELECT id, COUNT(*) AS n, SUM(ms) AS ms FROM {{clicks}} {_MINUTES}",
    "join": (
        "CREATE STREAM {name} AS SELECT c.user, c.page, u.country FROM {clicks} c JOIN of_users u ON c.id = u.id"
    ),
}
TABLE = "CREATE TABLE of_users (id STRING PRIMARY KEY, country STRING) WITH (kafka_topic='users')"
COLUMNS = "(id STRING KEY, user STRING, page STRING, ms INT)"


def query(cell: Cell, program: str) -> Metrics:
    """Run the SQL version of a program."""
    count = cell.scaled(streams.RECORDS[program])
    with common.open_cluster(cell) as cluster:
        keys, values = streams._users()
        streams._fill(cluster, "users", values, keys, 1)
        cluster.sql(TABLE)
        for topic, size in ((streams.WARM_UP_TOPIC, 5_000), ("in", count)):
            keys, values, times = streams._clicks(size)
            streams._fill(cluster, topic, values, keys, times)
            cluster.sql(f"CREATE STREAM clicks_{topic} {COLUMNS} WITH (kafka_topic='{topic}')")
            started = time.process_time()
            cluster.sql(QUERIES[program].format(name=f"out_{topic}", clicks=f"clicks_{topic}"))
            cluster.sql.run(stop_at_end=True)
            cluster.sql("PAUSE ALL")
            seconds = time.process_time() - started
    return {"records_per_processor_s": count / seconds, "processor_us": seconds / count * 1e6}


BENCHES = [
    Bench(
        f"SQL, {program}",
        "sql",
        [
            Contestant("SQL", partial(query, program=program)),
            Contestant("Python", partial(streams.streamlog, program=program)),
        ],
        [Goal("processor_us", "SQL", at_most=1.2, of="Python")],
    )
    for program in QUERIES
]
