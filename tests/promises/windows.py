"""An application and a query whose windows 6771d1de has evicted after a day, and one that has evicted none."""

from streamlog import Cluster, Streams, tumbling
from tests.promises.archives import HOUR_MS, START_MS, open_after

DAY_MS = 24 * HOUR_MS
FIRST_MS = START_MS - START_MS % DAY_MS - 5 * DAY_MS
SHOPS = "abde"
DAILY = "SELECT shop, COUNT(*) AS n FROM sales WINDOW TUMBLING (SIZE 1 DAY) GROUP BY shop"


def sell(cluster: Cluster, *days: int, topic: str = "sales") -> None:
    sales = cluster.declare_topic(topic, key=str, value="json", partitions=2, retention_ms=-1)
    for day in days:
        for shop in SHOPS:
            sales.write({"shop": shop}, key=shop, timestamp=FIRST_MS + day * DAY_MS + HOUR_MS)


def program(cluster: Cluster) -> Streams:
    app = Streams(cluster, "till")
    app.stream("sales", key="str").group_by_key().window(tumbling("1d")).count("daily").to("counts")
    app.stream("returns", key="str").group_by_key().window(tumbling("1d")).count("young")
    return app


def start_windows() -> None:
    with open_after(3) as cluster:
        sell(cluster, 5, topic="returns")
        for day in range(6):
            sell(cluster, day, day)
            program(cluster).run(stop_at_end=True)
        cluster.sql(f"CREATE TABLE days AS {DAILY}")
        list(cluster.sql("SELECT * FROM days"))
