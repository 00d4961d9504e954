"""A declaration applies an edited option that loses nothing, and the previous program still starts for a day."""

import pytest

import streamlog
from streamlog.client.declarations import option_edits
from streamlog.errors import TopicAlreadyExistsError
from streamlog.testing import MovingClock
from tests.support.backend_kinds import cluster_of_kind

HOUR = "3600000"
EDITS = {
    "retention.ms": (HOUR, "7200000"),
    "retention.bytes": ("1000000", "-1"),
    "max.message.bytes": ("2000000", "3000000"),
    "delete.retention.ms": (HOUR, "7200000"),
    "min.compaction.lag.ms": ("0", HOUR),
    "flush.messages": ("100", "1"),
    "cleanup.policy": ("compact,delete", "compact"),
    "unclean.leader.election.enable": ("true", "false"),
}
"""The first value of each option, and one that loses nothing."""


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(clock):
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        yield cluster


def declare(cluster, config=None, **options):
    return cluster.declare_topic("t", key=str, value=int, table=True, partitions=2, config=config, **options)


def retention(cluster, declared):
    return declare(cluster, retention_ms=declared).config["retention.ms"]


@pytest.mark.parametrize("option", EDITS)
def test_edit_is_applied_and_the_old_value_starts_for_a_day(cluster, clock, caplog, option):
    old, new = EDITS[option]
    declare(cluster, {option: old})
    assert declare(cluster, {option: new}).config[option] == new and not caplog.messages
    clock.advance("23h")
    assert declare(cluster, {option: old}).config[option] == new
    assert option in caplog.text and "alter_config" in caplog.text
    clock.advance("2h")
    with pytest.raises(TopicAlreadyExistsError, match="alter_config") as caught:
        declare(cluster, {option: old})
    cluster.topic("t").alter_config(caught.value.facts["changes"])
    assert [declare(cluster, {option: value}).config[option] for value in (old, new)] == [old, old]


@pytest.mark.parametrize("option", EDITS)
def test_edit_that_could_lose_data_raises(cluster, option):
    new, old = EDITS[option]
    declare(cluster, {option: old})
    with pytest.raises(TopicAlreadyExistsError, match="alter_config"):
        declare(cluster, {option: new})


def test_option_that_ends_the_holds_of_readers_is_not_added(cluster):
    declare(cluster)
    with pytest.raises(TopicAlreadyExistsError):
        declare(cluster, delete_retention_ms="2d")


@pytest.mark.parametrize("history", [["1m"], ["1m", "2m"]])
def test_value_of_an_operator_is_kept(cluster, history):
    for declared in history:
        retention(cluster, declared)
    cluster.topic("t").alter_config(retention_ms="1h")
    assert {retention(cluster, declared) for declared in [*history, "1h"]} == {HOUR}
    with pytest.raises(TopicAlreadyExistsError, match="alter_config"):
        retention(cluster, "2h")


def test_successive_edits_of_an_event_store_and_an_inherited_option(cluster):
    cluster.event_store("events")
    for size in 2_000_000, 3_000_000, 2_000_000:
        cluster.event_store("events", max_message_bytes=size)
    assert cluster.topic("events").config["max.message.bytes"] == "3000000"


@pytest.mark.parametrize("rejected", [{"max_message_bytes": 1000}, {"value": str}])
def test_rejected_declaration_changes_no_option(cluster, rejected):
    retention(cluster, "1h")
    with pytest.raises(TopicAlreadyExistsError):
        cluster.declare_topic(
            "t", **{"key": str, "value": int, "table": True, "retention_ms": "2h", **rejected}
        )
    assert cluster.topic("t").config["retention.ms"] == HOUR


@pytest.mark.parametrize("new", ["1h", -1])
def test_expired_row_stays_expired(cluster, clock, new):
    table = declare(cluster, retention_ms="30m")
    now_ms = clock.wall_ms()
    with cluster.producer(linger_ms=1000) as producer:  # retention cannot delete such a mixed batch
        for key, minutes in ("live", 25), ("live", 1), ("expired", 25):
            producer.send(table, 1, key, partition=0, timestamp=now_ms - minutes * 60_000)
    clock.set_wall_ms(now_ms + 6 * 60_000)
    assert dict(table.items()) == {"live": 1}
    assert dict(declare(cluster, retention_ms=new).items()) == {"live": 1}
    assert [row.key for row in cluster.sql("SELECT key FROM t")] == ["live"]


@pytest.mark.parametrize("stores", [1, 2])
@pytest.mark.parametrize("is_written", [False, True])
def test_interrupted_edit_is_completed(cluster, monkeypatch, stores, is_written):
    calls = []
    store = option_edits.store_option_edits

    def interrupted(*arguments):
        calls.append(arguments)
        if len(calls) < stores or is_written:
            store(*arguments)
        if len(calls) == stores:
            raise KeyboardInterrupt

    retention(cluster, "30m")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(option_edits, "store_option_edits", interrupted)
        retention(cluster, "1h")
    retention(cluster, "30m")
    assert [retention(cluster, declared) for declared in ("1h", "30m", "2h")] == [HOUR, HOUR, "7200000"]


def test_guest_applies_an_edit(tmp_path):
    with cluster_of_kind("guest", tmp_path) as cluster:
        assert [retention(cluster, declared) for declared in ("30m", "1h", "30m")] == ["1800000", HOUR, HOUR]


def test_reader_starts_and_changes_nothing(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        retention(cluster, "1h")
    with streamlog.open(tmp_path, mode="r") as cluster:
        assert retention(cluster, "2h") == HOUR


def test_topic_on_kafka_is_not_altered(tmp_path):
    with cluster_of_kind("kafka", tmp_path) as cluster:
        retention(cluster, "1h")
        with pytest.raises(TopicAlreadyExistsError, match="alter_config"):
            retention(cluster, "2h")


@pytest.mark.parametrize("option", ["retention_ms", "retention_bytes"])
def test_declaration_must_repeat_or_remove_a_stated_retention(cluster, option):
    declare(cluster, **{option: 5_000_000})
    with pytest.raises(
        TopicAlreadyExistsError, match=rf"repeat {option}=5000000.*{option}=-1.*every program"
    ):
        declare(cluster)
    declare(cluster, **{option: -1})
    assert declare(cluster).config[option.replace("_", ".")] == "-1"


def test_retention_from_elsewhere_may_be_omitted_until_a_declaration_states_it(cluster):
    cluster.create_topic("t", 2, retention_ms=HOUR, cleanup_policy="compact,delete")
    assert declare(cluster).config["retention.ms"] == retention(cluster, HOUR) == HOUR
    with pytest.raises(TopicAlreadyExistsError, match="repeat retention_ms"):
        declare(cluster)
    cluster.topic("t").alter_config(retention_ms="2h")
    assert declare(cluster).config["retention.ms"] == "7200000"


def test_program_from_before_a_retention_starts_for_a_day(cluster, clock):
    declare(cluster).alter_config(retention_ms=HOUR, cleanup_policy="compact,delete")
    retention(cluster, HOUR)
    clock.advance("23h")
    retention(cluster, HOUR)
    declare(cluster)
    clock.advance("2h")
    with pytest.raises(TopicAlreadyExistsError, match="repeat retention_ms"):
        declare(cluster)


def test_reader_may_omit_a_retention(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        retention(cluster, HOUR)
    with streamlog.open(tmp_path, mode="r") as reader:
        assert declare(reader).items() == []
