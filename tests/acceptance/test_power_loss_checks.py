"""The power-loss checks report a directory that contradicts the workload's events."""

import pytest

import streamlog
from tests.acceptance.power_loss.checks import find_anomalies
from tests.acceptance.power_loss.workload import OPTIONS, TOPICS


@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ([["sent", "replicated", 0, 0, "first"]], set()),
        ([["sent", "replicated", 1, 0, "missing"]], {"lost record"}),
        ([["sent", "replicated", 0, 1, "twice"]], {"duplicate"}),
        ([["begun", "twice", True]], {"partial transaction"}),
        ([["begun", "first", False]], {"aborted read"}),
        ([["begun", "missing", True], ["committed", "missing"]], {"lost transaction"}),
        ([["offset", "replicated", 0, 1]], {"lost offset"}),
        ([["created", "missing"], ["deleted", "replicated"]], {"lost topic", "deleted topic reappeared"}),
    ],
)
def test_contradiction_is_reported(tmp_path, events, expected):
    with streamlog.open(tmp_path, sync="off", **OPTIONS) as cluster, cluster.producer() as producer:
        for topic in TOPICS:
            cluster.create_topic(topic, partitions=3)
        for value in (b"first", b"twice", b"twice"):
            producer.send("replicated", value, partition=0)
    assert {kind for kind, _ in find_anomalies(tmp_path, events, "full")} == expected
