"""Tables of commit 43d923f1, whose states begin with the grouping value and whose windows are not selected.

Run this file in an empty directory with that package, which has no test clock yet, and pack the directory.
"""

import streamlog

QUERIES = {
    "pages": "SELECT page, COUNT(*) AS n, AVG(ms) AS ms FROM clicks GROUP BY page",
    "hours": "SELECT page, COUNT(*) AS n FROM clicks WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY page",
    "visits": "SELECT page, MAX(ms) AS ms FROM clicks WINDOW SESSION (1 HOUR) GROUP BY page",
}
TIME_MS = 1_767_607_200_000


def click(cluster, ms):
    with cluster.producer() as producer:
        producer.send("clicks", b'{"page": "/", "ms": %d}' % ms, timestamp=TIME_MS)


if __name__ == "__main__":
    with streamlog.open("data", log_retention_ms=-1) as cluster:
        cluster.create_topic("clicks", partitions=2)
        cluster.sql("CREATE STREAM clicks (page STRING, ms INT)")
        for name, query in QUERIES.items():
            cluster.sql(f"CREATE TABLE {name} AS {query}")
        click(cluster, 5)
        cluster.sql.run(stop_at_end=True)
