"""A hold that lasts long is reported, and so is its end."""

import shlex

import pytest

from streamlog import Streams, col
from streamlog.cli import main
from streamlog.cluster import closing_cleanup
from streamlog.errors import TopologyChangedError
from streamlog.streams.running.main_loop import opened
from tests.cluster.holds.tables import function_sink, group, lookup, query, queue
from tests.streams.remedies.shop import quoted
from tests.streams.scenes import warned


def read_by_run(prices):
    records = []
    prices.cluster.consumer_group("reader", [prices.table]).run(records.append, stop_at_end=True)
    return records


def read_by_loop(prices):
    with prices.cluster.consumer_group("reader", [prices.table]).consumer(stop_at_end=True) as consumer:
        return list(consumer)


@pytest.mark.parametrize("read", [read_by_run, read_by_loop])
@pytest.mark.parametrize(
    ("pause", "options", "misses"),
    [
        ("44d", {}, False),
        ("46d", {}, True),
        ("3d", {"delete_retention_ms": "2d"}, True),
        ("1d", {"delete_retention_ms": "2d"}, False),
        ("3d", {"max_compaction_lag_ms": "2d"}, True),
    ],
)
def test_group_is_warned_if_it_has_missed_deletions(prices, read, pause, options, misses):
    if options:
        prices.table.alter_config(**options)
    group(prices)
    prices.change()
    prices.wait(pause)
    prices.wait("25h" if misses else 0)  # a tombstone's day starts when the hold on versions has ended
    prices.reopen()
    assert set(warned()) <= {"hold-stalled"}
    records = read(prices)
    assert {record.key: record.value for record in records}["edited"] == 3
    assert any(record.value is None for record in records) != misses
    assert list(warned()) == ["records-missed"] * misses
    prices.seal()
    assert read(prices) and not warned()


def test_group_that_returns_to_all_its_records_is_not_warned(prices):
    group(prices)
    for key in "abcd":
        prices.table.write(1, key=key)
    prices.wait("46d")
    assert (len(read_by_run(prices)), warned()) == (4, {})


@pytest.mark.parametrize("has_member", [False, True])
def test_new_group_on_a_compacted_table_is_not_warned(prices, has_member):
    """The second member finds offsets that the first has committed, which are at the start or after an old record."""
    prices.table.alter_config(delete_retention_ms="2d")
    prices.seal()
    prices.table.write(1, key="first", partition=0)
    prices.change()
    prices.wait("3d")
    reader = prices.cluster.consumer_group("reader", [prices.table], enable_auto_commit=False)
    with reader.consumer() as first:
        record = first.poll(60, 1)[0]
        first.commit({(record.topic, record.partition): record.offset + 1 if has_member else 0})
        if not has_member:
            first.close()
        with reader.consumer() as second:
            second.poll(0)
    assert not warned()


def test_error_of_a_query_names_the_hold(prices):
    prices.change()
    prices.cluster.sql("CREATE TABLE reader AS SELECT value, COUNT(*) AS n FROM prices GROUP BY value")
    query(prices)
    prices.table.write(None, key="edited")
    prices.seal()
    prices.wait("46d")
    with pytest.raises(TopologyChangedError, match="query's hold on the table ends after 45 days"):
        prices.cluster.sql("SELECT * FROM reader")


def sql_lookup(prices):
    prices.cluster.sql("""CREATE STREAM reader AS SELECT o.key, p.value AS price FROM orders o
        JOIN prices FOR SYSTEM_TIME AS OF o.rowtime AS p ON o.key = p.key; SELECT * FROM reader""")
    prices.reopen()


@pytest.mark.parametrize("reader", [lookup, sql_lookup, group, queue])
def test_hold_on_versions_is_reported_after_a_week(prices, reader):
    reader(prices)
    prices.change()
    prices.wait("6d")
    assert not warned()
    prices.wait("2d")
    command = shlex.split(quoted(warned()["hold-stalled"], "`streamlog (.*?)`"))
    prices.wait("2d")
    assert not warned()
    prices.cluster.close()
    assert main([*command, "--dir", str(prices.path)]) == 0
    prices.reopen()
    prices.wait()
    assert (prices.holders(), prices.kept) == ([], set())


@pytest.mark.parametrize("reader", [lookup, group, function_sink])
def test_hold_that_keeps_no_versions_is_not_reported(prices, reader):
    reader(prices)
    for key in "aaaa" if reader is function_sink else "abcd":
        prices.table.write(1, key=key)
    prices.wait("8d")
    assert (prices.holders(), warned()) == (["reader"], {})


def test_program_that_cleans_only_when_it_closes_reports_the_hold(prices, monkeypatch):
    monkeypatch.setattr(closing_cleanup, "JOB_MS", 60_000)  # a busy machine must not end the cleaning early
    lookup(prices)
    prices.change()
    prices.wait("1d")
    prices.cluster.close()
    prices.clock.advance("7d")
    prices.reopen()
    prices.change()
    prices.reopen()
    assert list(warned()) == ["hold-stalled"]


def test_deletion_that_waits_in_a_repartition_topic_is_not_missed(prices):
    def counting():
        app = Streams(prices.cluster, "reader")
        app.table(prices.table).group_by(col).count("counts")
        return app

    counting().run(stop_at_end=True)
    prices.table.add_partitions(3)
    prices.table.write(7, key="deleted")
    counting().run(stop_at_end=True)
    prices.table.write(None, key="deleted")
    group = prices.cluster.consumer_group("reader")
    with opened(counting().program) as engine:
        while any(lag for tp, lag in group.lag().items() if tp.topic == "prices"):
            engine.step()
    assert any(group.lag().values())
    prices.seal()
    prices.wait()
    assert not prices.stored("deleted")
    app = counting()
    app.run(stop_at_end=True)
    assert not app.store("counts").get(7)
