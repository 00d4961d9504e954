"""Grouping the final results of windows whose input is already partitioned by key."""

import pytest

from streamlog import Streams, sum_, tumbling
from streamlog.testing import TopologyDriver


@pytest.mark.parametrize("partitions", [1, 3])
def test_total_includes_partitions_without_a_later_record(partitions):
    app = Streams(":memory:", "totals")
    counts = app.stream("clicks", key="str").group_by_key().window(tumbling("1s")).count().emit("final")
    counts.group_by(lambda count: "all").aggregate("total", sum_()).emit("final").to("totals")
    with TopologyDriver(app, partitions={"clicks": partitions}) as driver:
        for key in "abcdef":
            driver.send("clicks", b"click", key=key, timestamp=10, run=False)
        driver.run()
        driver.restart()
        driver.send("clicks", b"click", key="a", timestamp=6_000)
        assert driver.read("totals") == [("all@0", 6)]
