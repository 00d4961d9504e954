"""Final results wait for records that are slightly out of order, except in applications that never have."""

import pytest

import streamlog
from streamlog import Streams, hopping, session, sliding, tumbling
from streamlog.streams.deployment import manifest

START = 1_700_000_040_000
MINUTE = 60_000


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.declare_topic("clicks", key=str, value=str, partitions=2)
        yield cluster


def application(cluster, windows, late=None):
    app = Streams(cluster, "clicks")
    clicks = app.stream("clicks", key="str", value="str")
    clicks.group_by_key().window(windows, late=late).count("n").emit("final").to("results")
    return app


def results(cluster, windows, *runs, late=None):
    for times in runs:
        with cluster.producer() as producer:
            for time in times:
                producer.send("clicks", b"click", key=b"/", timestamp=START + time)
        application(cluster, windows, late).run(stop_at_end=True)
    return [int(record.value) for record in cluster.topic("results").read()]


@pytest.mark.parametrize(
    ("windows", "closes_ms"),
    [
        (tumbling("1m"), MINUTE),
        (tumbling("1m", keep="1ms"), MINUTE),
        (hopping("1m", advance="1m"), MINUTE),
        (session("1m"), MINUTE + 1),
        (sliding("1m"), 1),
    ],
)
def test_final_result_waits_five_seconds(cluster, windows, closes_ms):
    assert results(cluster, windows, [0], [closes_ms + 4_999, 0]) == []
    assert results(cluster, windows, [closes_ms + 5_000]) == [2]
    assert application(cluster, windows).store("n").windows("/")


@pytest.mark.parametrize(("windows", "late"), [(tumbling("1m", grace="0s"), None), (tumbling("1m"), "late")])
def test_grace_or_late_closes_the_window_at_its_end(cluster, windows, late):
    assert results(cluster, windows, [0], [MINUTE, 0], late=late) == [1]


def test_stored_application_keeps_its_default(cluster, monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(manifest, "FINAL_GRACE_MS", 0)
        results(cluster, tumbling("1m"), [0])
    assert not application(cluster, tumbling("1m")).plan().findings
    assert results(cluster, tumbling("1m"), [MINUTE]) == [1]
    application(cluster, tumbling("1m")).reset("n")
    assert results(cluster, tumbling("1m"), [2 * MINUTE]) == [1, 1]
