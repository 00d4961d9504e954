"""An aggregate warns if it adds up the updates that an application writes to a topic of events."""

from dataclasses import dataclass

import pytest

from streamlog import Streams, count, pitfalls, tumbling
from tests.sql.typed_records import memory_cluster, rows

TOTAL = "SELECT SUM(n) FROM counts"
VIEW = "CREATE TABLE sums AS SELECT key, SUM(n) AS n FROM counts GROUP BY key"


@dataclass
class Count:
    n: int


@pytest.fixture
def cluster():
    pitfalls.take()
    with memory_cluster() as cluster:
        yield cluster


def totals(clicks):
    return clicks.group_by_key().aggregate("totals", n=count())


def windows(clicks):
    return clicks.group_by_key().window(tumbling("1m")).aggregate("windows", n=count())


def flattened(table):
    return table.to_stream(windows=True).map(lambda window: window.value)


def declared(cluster, **options):
    return cluster.declare_topic("counts", key=str, value=Count, partitions=2, **options)


def click(cluster, build, output, *seconds):
    clicks = cluster.declare_topic("clicks", key=str, value=Count, partitions=2)
    app = Streams(cluster, "counting")
    build(app.stream(clicks)).to(output)
    for second in seconds:
        clicks.write(Count(1), key="ann", timestamp=second * 1000)
        app.run(stop_at_end=True)


def history_warnings():
    return "".join(message for message in pitfalls.take() if "[query-reads-history]" in message)


@pytest.mark.parametrize("has_view", [False, True])
def test_table_in_a_topic_of_events(cluster, has_view):
    query = "SELECT n FROM sums" if has_view else TOTAL
    click(cluster, totals, declared(cluster), 1)
    if has_view:
        cluster.sql(VIEW)
    assert rows(cluster, query) == [(1,)] and not history_warnings()
    click(cluster, totals, declared(cluster), 2)
    assert rows(cluster, query) == [(3,)]
    assert "table=True, replace=True" in history_warnings()
    table = declared(cluster, table=True, replace=True)
    if has_view:
        cluster.sql(f"DROP TABLE sums DELETE TOPIC; {VIEW}")
    click(cluster, totals, table, 3)
    assert rows(cluster, query) == [(3,)] and not history_warnings()


def test_reading_the_updates_on_purpose(cluster):
    click(cluster, totals, declared(cluster), 1, 2)
    assert rows(cluster, "SELECT n FROM counts") == [(1,), (2,)]
    assert rows(cluster, "SELECT MAX(n) FROM counts") == [(2,)]
    assert rows(cluster, "SELECT SUM(n) FROM TOPIC 'counts'") == [(3,)]
    cluster.sql("CREATE STREAM changes WITH (kafka_topic='counts')")
    cluster.sql(VIEW.replace("counts", "changes"))
    assert rows(cluster, "SELECT n FROM sums") == [(3,)]
    assert not history_warnings()


@pytest.mark.parametrize("is_declared", [False, True])
def test_updates_of_windows(cluster, is_declared):
    output = declared(cluster) if is_declared else "counts"
    click(cluster, lambda clicks: flattened(windows(clicks)), output, 1, 2)
    assert rows(cluster, TOTAL) == [(3,)]
    assert 'emit("final")' in history_warnings()


@pytest.mark.parametrize(
    ("build", "total"),
    [(windows, 4), (lambda clicks: flattened(windows(clicks).emit("final")), 3), (lambda clicks: clicks, 4)],
)
def test_outputs_that_can_be_added_up(cluster, build, total):
    click(cluster, build, "counts", 1, 2, 61, 121)
    assert rows(cluster, TOTAL) == [(total,)] and not history_warnings()
