"""Tests for converting user-supplied topic options into the form stored in the metadata log."""

import pytest

import streamlog
from streamlog import Cluster
from streamlog.client.services.topic_options import topic_overrides
from streamlog.errors import ConfigError, TopicAlreadyExistsError


def test_no_options_give_no_overrides() -> None:
    assert topic_overrides(None) == {} == topic_overrides({})


def test_values_become_strings_under_dotted_names() -> None:
    given = {"retention.ms": 3_600_000, "cleanup_policy": "compact"}
    assert topic_overrides(given) == {"retention.ms": "3600000", "cleanup.policy": "compact"}


def test_none_resets_where_resets_are_allowed() -> None:
    assert topic_overrides({"retention.ms": None, "retention.bytes": 7}, resets=True) == {
        "retention.ms": None,
        "retention.bytes": "7",
    }
    with pytest.raises(ConfigError):
        topic_overrides({"retention.ms": None})


@pytest.mark.parametrize(
    "wrong", [{"retention.mss": 1}, {"retention.ms": "soon"}, {"cleanup.policy": "shred"}]
)
def test_the_wrong_option_is_named(wrong: dict[str, object]) -> None:
    with pytest.raises(ConfigError) as caught:
        topic_overrides(wrong)
    assert next(iter(wrong)).replace("mss", "ms").split(".")[0] in str(caught.value)


@pytest.mark.parametrize("wrong", ["retention.ms", ["retention.ms"], 5])
def test_non_mapping_is_rejected(wrong: object) -> None:
    with pytest.raises(ConfigError, match=r"topic options .* a mapping of option names to values"):
        topic_overrides(wrong)  # type: ignore[call-overload]


def test_config_mapping_can_be_the_first_positional_argument(cluster: Cluster) -> None:
    assert cluster.producer({"linger.ms": 7}).config.linger_ms == 7
    assert cluster.consumer({"group.id": "g"}).config.group_id == "g"
    with pytest.raises(ConfigError, match="no server to bootstrap from"):
        cluster.producer({"bootstrap.servers": "localhost:9092"})
    with pytest.raises(ConfigError, match=r"cluster\.consumer_group\(name, topics\)"):
        cluster.consumer("orders")  # type: ignore[arg-type]


def test_exist_ok_accepts_a_topic_with_matching_options(cluster: Cluster) -> None:
    cluster.create_topic("t", config={"retention.ms": 1000, "cleanup.policy": "compact"})
    for config in (
        None,
        {},
        {"retention.ms": 1000},
        {"retention_ms": "1000"},
        {"max.message.bytes": 1_048_588},
    ):
        assert cluster.create_topic("t", exist_ok=True, config=config).name == "t"


def test_exist_ok_reports_the_option_that_differs(cluster: Cluster) -> None:
    cluster.create_topic("t", config={"retention.ms": 1000})
    for config, wanted, effective in (
        ({"retention.ms": 5}, 5, 1000),
        ({"retention.ms": 1000, "max.message.bytes": 7}, 7, 1_048_588),
    ):
        with pytest.raises(TopicAlreadyExistsError, match="exists with") as raised:
            cluster.create_topic("t", exist_ok=True, config=config)
        assert (raised.value.value, raised.value.existing) == (wanted, effective)
    assert cluster.topic("t").config["retention.ms"] == "1000"


@pytest.mark.parametrize("brokers", [1, 2])
def test_conflicting_options_are_rejected_before_they_are_stored(brokers: int) -> None:
    with streamlog.open(":memory:", brokers=brokers) as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("t", config={"max.compaction.lag.ms": 50})
        both = {"min.compaction.lag.ms": 100, "max.compaction.lag.ms": 50}
        for invalid_call in (
            lambda: topic.alter_config({"min.compaction.lag.ms": 100}),
            lambda: cluster.create_topic("u", config=both),
            lambda: cluster.alter_config({"log.cleaner.min.compaction.lag.ms": 100}),
        ):
            with pytest.raises(ConfigError, match=r"max\.compaction\.lag\.ms = 50"):
                invalid_call()
        assert cluster.topics == ["t"] and topic.config["min.compaction.lag.ms"] == "0"
        assert producer.send("t", b"still served").result().offset == 0
