"""Tests for `TopologyDriver` itself. The topologies that it runs are tested in `tests/streams`."""

from __future__ import annotations

import pytest

from streamlog.streams import Streams
from streamlog.testing import TopologyDriver


@pytest.mark.parametrize("begin_ms", [0, 5_000])
def test_records_use_the_driver_time_unless_given_a_timestamp(begin_ms):
    app = Streams(":memory:", "app")
    app.stream("in").to("out")
    with TopologyDriver(app, now_ms=begin_ms) as driver:
        driver.send("in", b"first")
        driver.advance("15s")
        driver.send("in", b"then")
        driver.send("in", b"back", timestamp=0)
        assert [record.timestamp for record in driver.records("out")] == [begin_ms, begin_ms + 15_000, 0]
