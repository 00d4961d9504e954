"""Compaction waits for the readers of a table."""

import json
import random

import pytest

import streamlog
from streamlog import Streams
from streamlog.backends.local.admin import brokers_of
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.client.services.internals import admin_of
from streamlog.cluster.holds.survey import OwnerSurvey
from streamlog.errors import CoordinatorNotAvailableError
from tests.cluster.holds.tables import (
    ALL_VERSIONS,
    application,
    database_sink,
    function_sink,
    group,
    lookup,
    query,
    queue,
)
from tests.support.waiting import until

BOTH = {"tombstones", "versions"}
HOLDING_VERSIONS = (group, queue, lookup)
DELETIONS = {
    group: lambda cluster: cluster.consumer_group("reader").delete(),
    queue: lambda cluster: cluster.share_group("reader").delete(),
    function_sink: lambda cluster: cluster.connectors.delete("reader"),
    database_sink: lambda cluster: cluster.connectors.delete("reader"),
    application: lambda cluster: Streams(cluster, "reader").reset(),
    lookup: lambda cluster: Streams(cluster, "reader").reset(),
    query: lambda cluster: cluster.sql("DROP TABLE reader"),
}


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("read", DELETIONS)
def test_reader_holds_from_its_first_run_until_it_catches_up_or_is_deleted(prices, read, is_deleted):
    read(prices)
    prices.wait()
    prices.reopen()
    prices.change()
    prices.wait()
    assert prices.kept == (BOTH if read in HOLDING_VERSIONS else {"tombstones"})
    assert prices.holders() == ["reader"]
    if is_deleted:
        DELETIONS[read](prices.cluster)
    else:
        read(prices)
    prices.wait("25h" if read in HOLDING_VERSIONS else 0)
    assert not prices.kept


def test_first_run_holds_even_if_it_fails(prices, caplog):
    prices.table.write(1, key="a", timestamp=1)
    prices.orders.write(1, key="a")
    with pytest.raises(streamlog.errors.StreamProcessingError):
        lookup(prices, joiner=lambda *_: 1 / 0)
    prices.change()
    prices.wait()
    assert prices.kept == BOTH
    prices.cluster.delete_topic("priced")
    lookup(prices)


@pytest.mark.parametrize("was_lookup", [False, True])
def test_global_table_and_readers_without_a_group_hold_nothing(prices, was_lookup):
    if was_lookup:
        lookup(prices)
    lookup(prices, Streams.global_table)
    assert prices.table.get("edited") is None
    prices.change()
    prices.wait()
    assert not prices.kept


def test_topic_that_is_not_described_as_a_table_is_not_held(prices):
    lookup(prices)
    descriptions = [key for key in latest_values(prices.cluster) if key.startswith(b"topic:prices:")]
    write_values(prices.cluster, dict.fromkeys(descriptions))
    prices.change()
    prices.wait()
    assert not prices.kept


def test_join_that_an_earlier_release_has_described_holds_versions(prices):
    lookup(prices)
    described = json.loads(latest_values(prices.cluster)[b"group:reader"])
    del described["lookups"], described["global_inputs"]
    write_values(prices.cluster, {b"group:reader": json.dumps(described).encode()})
    prices.change()
    prices.wait()
    assert prices.kept == BOTH


@pytest.mark.parametrize("timestamp", [None, 1])
def test_hold_ends_after_45_days_behind(prices, timestamp):
    lookup(prices)
    prices.wait("90d")  # it is not behind yet
    prices.change(timestamp=timestamp)
    prices.clock.advance("30d")
    prices.reopen()
    prices.path = prices.path.with_name("backup")
    prices.cluster.backup(prices.path)
    prices.reopen()
    prices.wait("14d")
    assert prices.kept == BOTH
    prices.wait("25h")
    assert prices.holders() == []
    prices.wait()
    assert not prices.kept


@pytest.mark.parametrize("step", [0, 1])
def test_only_progress_renews_a_hold(prices, step):
    group(prices)
    prices.seal()
    prices.change()
    prices.wait("30d")
    with prices.cluster.consumer(group_id="reader", enable_auto_commit=False) as consumer:
        consumer.commit({("prices", 0): 1 + step})
    prices.wait("30d")
    assert prices.holders() == ["reader"] * step
    assert ("versions" in prices.kept) == bool(step)


def test_markers_and_aborted_records_do_not_put_a_reader_behind(prices):
    lookup(prices)
    with (
        prices.cluster.producer(transactional_id="t") as producer,
        pytest.raises(KeyError),
        producer.transaction(),
    ):
        producer.send(prices.table, 1, key="a").result()
        raise KeyError
    prices.wait("50d")
    prices.change()
    prices.wait()
    assert prices.kept == BOTH


@pytest.mark.parametrize("read", [group, lookup])
@pytest.mark.parametrize("place", ["topic", "open", "cluster"])
@pytest.mark.parametrize("option", ["delete_retention_ms", "max_compaction_lag_ms"])
def test_option_that_the_user_has_set_wins(prices, option, place, read):
    read(prices)
    if place == "topic":
        prices.table.alter_config(**{option: "1d"})
    elif place == "open":
        prices.reopen(**{f"log_cleaner_{option}": "1d"})
    else:
        prices.cluster.alter_config({f"log_cleaner_{option}": "1d"})
    prices.reopen()
    prices.change()
    prices.wait("23h")
    assert prices.kept == BOTH
    prices.wait("2h")
    if option == "max_compaction_lag_ms":
        assert prices.stored("edited") == [3]
        prices.wait()
    assert prices.stored("deleted") == []
    assert prices.kept == ({"versions"} if option == "delete_retention_ms" else set())


@pytest.mark.parametrize("seed", range(4))
def test_tombstones_expire_among_held_versions_without_changing_a_row(prices, seed):
    generator = random.Random(seed)
    prices.table.alter_config(delete_retention_ms=0)
    lookup(prices)
    since_deletion = {key: [] for key in "abcdef"}
    with prices.cluster.producer(linger_ms=10_000) as producer:
        for number in range(120):
            key = generator.choice("abcdef")
            value = None if generator.random() < 0.2 else number
            producer.send(prices.table, value, key=key)
            since_deletion[key] = [] if value is None else [*since_deletion[key], value]
            if generator.random() < 0.1:
                producer.flush()
                prices.cluster.clean()
    prices.seal()
    prices.wait(0)
    assert {key: prices.stored(key) for key in since_deletion} == since_deletion


def test_retention_and_delete_records_win(prices):
    lookup(prices)
    prices.table.alter_config(cleanup_policy="compact,delete", retention_ms="1h")
    prices.change()
    first = prices.table[0]
    first.delete_records(first.high_watermark)
    assert first.read(first.log_start_offset, 10) == []
    prices.wait()
    assert {record.value for record in prices.table.read()} == {None}


@pytest.mark.parametrize("read", [function_sink, lookup])
def test_vacuum_wins_and_compacting_to_the_end_does_not(prices, read):
    read(prices)
    prices.clock.set_wall_ms(prices.clock.wall_ms() - 25 * 3_600_000)  # a vacuum uses the real clock
    prices.change()
    prices.wait()
    admin_of(prices.cluster).compact("prices")
    assert prices.kept == (BOTH if read is lookup else {"tombstones"})
    prices.cluster.close()
    streamlog.vacuum(prices.path)
    prices.reopen()
    assert prices.stored("edited") == [3]
    assert prices.stored("deleted") == ([None] if read is lookup else [])  # its day starts now


def test_closing_cleans_only_what_has_been_read(prices):
    def clean_by_closing():
        brokers_of(prices.cluster).housekeeping.stop()
        prices.clock.advance("1h")
        prices.reopen()

    lookup(prices)
    prices.change()
    clean_by_closing()
    assert prices.stored("edited") == ALL_VERSIONS
    lookup(prices)
    clean_by_closing()
    assert prices.stored("edited") == [3]


def test_background_cleaner_removes_a_tombstone_once_it_is_read(prices):
    function_sink(prices)
    prices.change()
    prices.wait()
    prices.table.alter_config(min_cleanable_dirty_ratio=1.0)
    function_sink(prices)

    def is_removed():
        prices.clock.advance("10m")
        return not prices.kept

    until(is_removed)


def test_table_is_not_compacted_while_its_readers_are_unknown(prices, monkeypatch):
    def fail(survey):
        raise CoordinatorNotAvailableError("no leader")

    group(prices)
    prices.change()
    monkeypatch.setattr(OwnerSurvey, "_commits", fail)
    prices.wait()
    assert prices.kept == BOTH


def test_join_that_starts_during_a_run_of_the_cleaner_misses_nothing(prices, monkeypatch):
    holds = OwnerSurvey.holds

    def start_after_the_survey(*arguments):
        monkeypatch.setattr(OwnerSurvey, "holds", holds)
        found = holds(*arguments)
        lookup(prices)
        prices.change()
        return found

    monkeypatch.setattr(OwnerSurvey, "holds", start_after_the_survey)
    prices.cluster.clean()
    assert prices.kept == BOTH


@pytest.mark.parametrize("updates", [10_000, pytest.param(1_000_000, marks=pytest.mark.long)])
@pytest.mark.parametrize("read", [function_sink, lookup])
def test_table_whose_reader_keeps_up_is_as_small_as_a_compacted_topic(prices, read, updates):
    plain = prices.cluster.declare_topic("plain", key=str, value=int, partitions=2, cleanup_policy="compact")
    changes = [(str(number % 100), number % 7 or None) for number in range(updates // 10)]
    for _ in range(10):
        with prices.cluster.producer() as producer:
            for topic in (prices.table, plain):
                producer.send_many(topic, changes)
        for topic in (prices.table, plain):
            for number in range(2):
                topic.write(0, key=f"last-{number}", partition=number)
        read(prices)
        prices.wait()
        assert len(list(prices.table.read())) == len(list(plain.read())) < 100


def test_running_join_does_not_miss_the_aborted_records_that_it_has_released(prices, caplog):
    def catch_up():
        prices.cluster.sql.run(stop_at_end=True)
        ends = {partition.topic_partition: partition.high_watermark for partition in prices.table.partitions}
        until(lambda: ends.items() <= prices.cluster.consumer_group("priced").offsets().items())

    prices.cluster.sql(
        "CREATE STREAM priced AS SELECT o.key, p.value AS price FROM orders o LEFT JOIN prices p ON o.key = p.key"
    )
    with prices.cluster.producer(transactional_id="t") as producer:
        with pytest.raises(KeyError), producer.transaction():
            producer.send(prices.table, 1, key="a").result()
            raise KeyError
        prices.orders.write(1, key="a", timestamp=1)
        catch_up()
        prices.cluster.clean()
    prices.table.write(2, key="a", timestamp=30)
    catch_up()
    prices.orders.write(1, key="a", timestamp=20)
    catch_up()
    assert "compaction" not in caplog.text
