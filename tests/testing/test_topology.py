"""Tests for `TopologyDriver` itself. The topologies that it runs are tested in `tests/streams`."""

from __future__ import annotations

import pytest

from streamlog import serde, tumbling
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


INT32 = serde.Serde(lambda number: number.to_bytes(4, "big"), lambda data: int.from_bytes(data, "big"))


@pytest.mark.parametrize(
    ("format", "sent", "key"),
    [
        ("msgpack", 7, 7),
        ("msgpack", "ann", "ann"),
        ("int64", 12345678, 12345678),
        (INT32, 1234, 1234),
        ("json", '"ann"', "ann"),
        ("json", {"id": 1}, {"id": 1}),
    ],
)
def test_application_receives_the_key_that_was_sent(format, sent, key):
    app = Streams(":memory:", "app")
    app.stream("in", key=format).map(lambda key, _: [key], with_key=True).to("out")
    with TopologyDriver(app, {"in": 2}) as driver:
        driver.send("in", b"x", key=sent)
        assert driver.read("out") == [(key, [key])]


@pytest.mark.parametrize("format", ["int64", "msgpack", "json", "str", INT32])
@pytest.mark.parametrize("key", [55, "ann"])
def test_keys_that_no_step_decodes_give_the_same_results_in_every_format(format, key):
    app = Streams(":memory:", "app")
    stream = app.stream("in", key=format, value="json")
    stream.group_by_key().count("n").to("counts")
    stream.group_by_key().window(tumbling("1s")).count("w").to("windows")
    stream.rekey(str).to("rekeyed")
    stream.join(app.table("undeclared", value="json")).to("joined")
    with TopologyDriver(app, {"in": 2, "undeclared": 2}) as driver:
        driver.send("undeclared", 1, key=key)
        driver.send("in", 7, key=key)
        assert driver.read("counts") == [(key, 1)] and driver.store("n")[key] == 1
        assert driver.read("windows") == [(f"{key}@0", 1)]
        assert driver.read("rekeyed") == [(7, 7)]
        assert driver.read("joined") == [(key, [7, 1])]
