"""A changed program does not resume from incompatible state, and the error states the remedy."""

import subprocess
import sys

import pytest

import streamlog
from streamlog.errors import TopologyChangedError
from streamlog.streams import Streams, col, sum_, tumbling


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in", partitions=2)
        yield cluster


def run(cluster, build):
    app = Streams(cluster, "app")
    build(app.stream("in", value="json"))
    app.run(stop_at_end=True)
    return app


def test_changed_store_is_rejected_before_processing(cluster):
    run(cluster, lambda clicks: clicks.filter(col.ms > 10).group_by(col.page).count("n"))
    run(cluster, lambda clicks: clicks.peek(print).filter(col.ms > 10).group_by(col.page).count("n"))
    with pytest.raises(
        TopologyChangedError, match=r"(?s)filter\(\(col.ms > 10\)\) where .*20.*app.reset\('n'\)"
    ):
        run(cluster, lambda clicks: clicks.filter(col.ms > 20).group_by(col.page).count("n").to("out"))
    assert "out" not in cluster.topics
    for build in (
        lambda clicks: clicks.filter(col.ms > 10).group_by(col.page).aggregate("n", sum_(col.ms)),
        lambda clicks: clicks.filter(col.ms > 10).group_by(col.page).window(tumbling("1m")).count("n"),
    ):
        with pytest.raises(TopologyChangedError, match="store 'n'"):
            run(cluster, build)


def test_unused_stores_are_listed_and_kept(cluster):
    run(cluster, lambda clicks: clicks.group_by(col.page).count("old"))
    app = run(cluster, lambda clicks: clicks.group_by(col.page).aggregate("new", ms=sum_(col.ms)))
    assert "kept by an earlier program, and not used: 'old'" in app.describe()
    assert "app-old-changelog" in cluster.topics


PROGRAM = """
import functools, streamlog
from streamlog.streams import Streams, col
from streamlog.streams.tasks.store_signatures import meanings_of
with streamlog.open(":memory:") as cluster:
    app = Streams(cluster, "app")
    clicks = app.stream("in", value="json").filter(col.page.is_in({"a", "b", "c", "d"}))
    clicks = clicks.map(functools.partial(max, 1)).map(lambda value: value)
    clicks.process(functools.partial(max, 2), store="mine").group_by(str).count()
    print(meanings_of(app.program))
"""


def test_signatures_are_equal_in_every_process():
    outputs = {
        subprocess.run(
            [sys.executable, "-c", PROGRAM], env={"PYTHONHASHSEED": seed}, capture_output=True, check=True
        ).stdout
        for seed in "123"
    }
    assert len(outputs) == 1
