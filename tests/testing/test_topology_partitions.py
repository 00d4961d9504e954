"""`TopologyDriver` with topics that were declared with several partitions."""

from __future__ import annotations

import pytest

import streamlog
from streamlog import Streams, col, hopping, session, sliding, tumbling
from streamlog.errors import ConfigError
from streamlog.testing import TopologyDriver
from tests.support.named_warnings import warnings_as_errors

HIDES = "driver-hides-partitions"
VISITS = {
    "closed by another key": [("a", 59_000), ("b", 125_000)],
    "closed at the boundary": [("a", 59_000), ("b", 60_000)],
    "one key": [("a", 1_000), ("a", 125_000)],
    "closed by both": [("a", 1_000), ("b", 2_000), ("a", 125_000), ("b", 126_000)],
}
SHAPES = {
    "tumbling": lambda app, visits: app.stream(visits).group_by_key().window(tumbling("1m")),
    "hopping": lambda app, visits: app.stream(visits).group_by_key().window(hopping("1m", "30s")),
    "session": lambda app, visits: app.stream(visits).group_by_key().window(session("1m")),
    "sliding": lambda app, visits: app.stream(visits).group_by_key().window(sliding("1m")),
    "event time": lambda app, visits: (
        app.stream(visits, timestamp=col.at).group_by_key().window(tumbling("1m"))
    ),
    "repartitioned": lambda app, visits: app.stream(visits).group_by(col.door).window(tumbling("1m")),
    "skipping": lambda app, visits: app.stream(visits).group_by_key().window(tumbling("1m")),
}


@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("sent", VISITS)
def test_warns_exactly_if_the_declared_partitions_give_other_windows(cluster, caplog, shape, sent):
    visits = cluster.declare_topic("visits", key=str, value="json", partitions=4)
    app = Streams(cluster, "doors", skip_idle_partitions=shape == "skipping")
    SHAPES[shape](app, visits).count("n").emit("final").to("counts")

    def results(partitions):
        with TopologyDriver(app, partitions) as driver:
            for door, time in VISITS[sent]:
                timestamp = 0 if shape == "event time" else time
                driver.send(visits, {"door": door, "at": time}, key=door, timestamp=timestamp)
            return sorted(driver.read("counts"))

    declared, single = results("declared"), results({visits: 1})
    assert HIDES not in caplog.text
    assert results(None) == single
    assert (HIDES in caplog.text) == (declared != single)
    if (shape, sent) == ("tumbling", "closed by another key"):
        assert (declared, single) == ([], [("a@0", 1)])


@pytest.mark.parametrize("partitions", [2, 4])
def test_join_that_cannot_start(cluster, partitions):
    visits = cluster.declare_topic("visits", key=str, value=str, partitions=4)
    doors = cluster.declare_topic("doors", key=str, value=str, table=True, partitions=partitions)
    app = Streams(cluster, "doors")
    app.stream(visits).join(app.table(doors), lambda visit, door: door).to("named")
    with warnings_as_errors(*[HIDES] * (partitions == 2)), TopologyDriver(app) as driver:
        driver.send(doors, "north", key="a")
        driver.send(visits, "in", key="a")
        assert driver.read("named") == [("a", "north")]
    if partitions == 2:
        with pytest.raises(ConfigError, match="equally many partitions"):
            TopologyDriver(app, "declared")


def test_declared_partitions_of_an_unopened_directory(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        cluster.declare_topic("visits", value=str, partitions=4)
    app = Streams(str(tmp_path), "doors")
    app.stream("visits", value="str").to("copy")
    with TopologyDriver(app, "declared") as driver:
        driver.send("visits", "in", partition=3)
        assert driver.read("copy") == [(None, "in")]
    app.stream("missing").to("copy")
    with pytest.raises(ConfigError, match="needs the topic 'missing'"):
        TopologyDriver(app, "declared")


@pytest.mark.parametrize("is_matched", [False, True])
def test_left_join_warns_only_of_an_unmatched_record(cluster, is_matched):
    entries, exits = (cluster.declare_topic(name, key=str, value=str, partitions=4) for name in ("in", "out"))
    app = Streams(cluster, "doors")
    app.stream(entries).left_join(app.stream(exits), lambda *pair: pair, within="1m").to("stays")
    with warnings_as_errors(*[] if is_matched else [HIDES]), TopologyDriver(app) as driver:
        for topic in [entries, exits] if is_matched else [entries]:
            driver.send(topic, "ann", key="a", timestamp=0)
        for topic in entries, exits:
            driver.send(topic, "bob", key="b", timestamp=900_000)
