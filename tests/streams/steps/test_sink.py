"""A sink that computes its topics creates the missing ones."""

from streamlog import Streams, col
from streamlog.testing import TopologyDriver


def test_computed_topics_are_created(cluster):
    app = Streams(cluster, "app")
    app.stream("orders", value="json").to(col.country)
    with TopologyDriver(app) as driver:
        for country in ("fi", None, "se", "fi"):
            driver.send("orders", {"country": country}, key="ann")
        assert driver.read("fi") == [("ann", {"country": "fi"})] * 2
        assert driver.read("se") == [("ann", {"country": "se"})]
