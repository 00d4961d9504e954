"""Durations can be a `timedelta` or a string with a unit, wherever they are accepted."""

from datetime import timedelta

import pytest

import streamlog
from streamlog import Streams, tumbling
from streamlog.client.timeouts import milliseconds
from streamlog.config import ClusterConfig, ConsumerConfig, ProducerConfig, TopicConfig
from streamlog.config.share_config import ShareConsumerConfig, ShareGroupConfig
from streamlog.connectors.running.options import parsed
from streamlog.errors import ConfigError
from tests.support.backend_kinds import KINDS, cluster_of_kind

ROLES = (ClusterConfig, TopicConfig, ProducerConfig, ConsumerConfig, ShareGroupConfig, ShareConsumerConfig)
DAY_MS = 86_400_000


@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("given", ["2m", " 120.0 s", timedelta(minutes=2)])
def test_every_duration_option_takes_a_duration(role, given):
    for suffix, number in {"_ms": 120_000, "_seconds": 120, "_minutes": 2}.items():
        for option in role.options():
            if option.name.endswith(suffix):
                assert role.overrides({option.name: given}) == {option.dotted: str(number)}


def test_duration_under_an_alias_keeps_its_own_unit():
    for given in (48, "48", "2d", timedelta(days=2)):
        assert ClusterConfig.from_options({"log_retention_hours": given}).log_retention_ms == 2 * DAY_MS


@pytest.mark.parametrize(
    ("role", "name", "given", "message"),
    [
        (TopicConfig, "retention_ms", timedelta(milliseconds=-1), "such as '30s'"),
        (TopicConfig, "retention_ms", "30 days", "such as '30s'"),
        (TopicConfig, "retention_bytes", "30m", "expected an integer"),
        (ProducerConfig, "linger_ms", "30d", "from 0 to 2147483647"),
        (ClusterConfig, "offsets_retention_minutes", "90s", "a multiple of 1m"),
    ],
)
def test_invalid_duration_is_rejected(role, name, given, message):
    with pytest.raises(ConfigError, match=message):
        role.from_options({name: given})


@pytest.mark.parametrize("kind", KINDS)
def test_durations_are_stored_as_numbers(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        topic = cluster.create_topic("t", 2, retention_ms=timedelta(days=30), segment_ms="1d")
        cluster.create_topic("t", 2, config={"retention.ms": "30d"}, exist_ok=True)
        assert topic.config["retention.ms"] == str(30 * DAY_MS)
        topic.alter_config(retention_ms="1d")
        assert topic.config["retention.ms"] == str(DAY_MS)
        with cluster.producer(linger_ms=timedelta(milliseconds=1)) as producer:
            assert producer.send("t", b"v").result(timeout="1m").offset == 0
            assert len(producer.send_many("t", [(b"k", b"v")]).result(timedelta(minutes=1))) == 1
            producer.flush("1m")


@pytest.mark.filterwarnings("error")
def test_long_timeout_with_a_unit_is_not_suspicious():
    assert milliseconds("poll", "10m", 0) == milliseconds("poll", timedelta(minutes=10), 0) == 600_000


def test_other_components_take_durations():
    assert tumbling(size_ms="1m").size_ms == 60_000
    assert parsed("sink", {"errors_retry_timeout": timedelta(minutes=1)}).errors_retry_timeout == 60_000
    with streamlog.open(":memory:", log_retention_ms="2d") as cluster:
        assert cluster.config["log.retention.ms"] == str(2 * DAY_MS)
        assert Streams(cluster, "app", commit_interval_ms="1s").program.options.commit_interval_ms == 1_000
        with cluster.listen(connections_max_idle_ms="1m") as listener:
            assert listener.options.connections_max_idle_ms == 60_000
