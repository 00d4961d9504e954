"""`TopologyDriver` with topics that were declared with several partitions."""

import pytest

import streamlog
from streamlog import Streams, col, hopping, session, sliding, tumbling
from streamlog.errors import ConfigError
from streamlog.testing import TopologyDriver
from tests.support.backend_kinds import KINDS, cluster_of_kind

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
def test_inputs_have_their_declared_partitions_by_default(cluster, shape, sent):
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
    assert results(None) == declared
    if (shape, sent) == ("tumbling", "closed by another key"):
        assert (declared, single) == ([], [("a@0", 1)])


def test_join_that_cannot_start_on_the_real_topics_fails(cluster):
    visits = cluster.declare_topic("visits", key=str, value=str, partitions=4)
    doors = cluster.declare_topic("doors", key=str, value=str, table=True, partitions=2)
    app = Streams(cluster, "doors")
    app.stream(visits).join(app.table(doors), lambda visit, door: door).to("named")
    for partitions in (None, "declared", {visits: 4}):
        with pytest.raises(ConfigError, match="equally many partitions"):
            TopologyDriver(app, partitions)
    with TopologyDriver(app, {doors: 4}) as driver:
        driver.send(doors, "north", key="a")
        driver.send(visits, "in", key="a")
        assert driver.read("named") == [("a", "north")]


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


@pytest.mark.parametrize("kind", KINDS)
def test_declared_partitions_of_each_kind_of_cluster(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        visits = cluster.declare_topic("visits", value=str, partitions=4)
        app = Streams(cluster, "doors")
        app.stream(visits).to("copy")
        with TopologyDriver(app) as driver:
            driver.send(visits, "in", partition=3)
            assert driver.read("copy") == [(None, "in")]
