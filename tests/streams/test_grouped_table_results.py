"""The emptied groups of a table, and its numbers that are stored as strings."""

from decimal import Decimal

import pytest

from streamlog import Streams, col, max_, min_
from tests.sql.typed_records import memory_cluster, rows
from tests.streams.scenes import warned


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


@pytest.mark.parametrize("extreme", [min_, max_])
@pytest.mark.parametrize(
    ("convert", "higher", "warns"), [(str, "100", True), (str, "95", False), (Decimal, "100", False)]
)
def test_extreme_of_numbers_as_text(extreme, convert, higher, warns):
    warned()
    with memory_cluster() as cluster:
        prices = cluster.declare_topic("prices", key=str, value=str, table=True, partitions=2)
        app = Streams(cluster, "pricing")
        app.table(prices).group_by(lambda price: "all").aggregate("extreme", extreme(convert))
        for price in ("90", higher):
            prices.write(price, key=price)
            app.run(stop_at_end=True)
    assert ("numbers-ordered-as-text" in warned()) == warns
