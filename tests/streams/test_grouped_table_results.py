"""The emptied groups of a table, and its numbers that are stored as strings."""

from streamlog import Streams, col
from tests.sql.typed_records import memory_cluster, rows


def test_filter_drops_emptied_groups():
    with memory_cluster() as cluster:
        tickets = cluster.declare_topic("tickets", key=str, value="json", table=True, partitions=2)
        app = Streams(cluster, "counting")
        counts = app.table(tickets).group_by(col.status).count("counts")
        counts.to("counts")
        counts.filter(lambda n: n > 0).to("filled")
        for status in ("new", "done"):
            tickets.write({"status": status}, key="a")
            app.run(stop_at_end=True)
        assert rows(cluster, "SELECT * FROM counts ORDER BY key") == [("done", 1), ("new", 0)]
        assert rows(cluster, "SELECT * FROM filled") == [("done", 1)]
