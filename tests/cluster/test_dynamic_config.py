"""Dynamic configuration (KIP-226): which options can change, where they apply, and their persistence."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Cluster
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests.api import AlterBrokerConfig
from streamlog.client.handles import OMITTED
from streamlog.cluster.dynamic_config import CONTROLLER_OPTIONS, DYNAMIC_OPTIONS, effective
from streamlog.config import ClusterConfig
from streamlog.errors import BrokerIdNotRegisteredError, ConfigError, NotEnoughReplicasError
from streamlog.testing import Simulation


@pytest.fixture
def simulation() -> Simulation:
    return Simulation(seed=3)


@pytest.fixture
def cluster(simulation: Simulation) -> Iterator[Cluster]:
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        assert isinstance(cluster, Cluster)
        yield cluster


def test_every_dynamic_option_is_a_cluster_option() -> None:
    assert {option.name for option in ClusterConfig.options()} >= DYNAMIC_OPTIONS >= CONTROLLER_OPTIONS


def test_precedence_is_per_broker_then_cluster_wide_then_static_then_default() -> None:
    given = ClusterConfig.from_options({"replica_fetch_max_bytes": 1})
    stored = {"": {"replica.fetch.min.bytes": "2"}, "1": {"replica.fetch.min.bytes": "3"}}
    assert [effective(given, stored, b).replica_fetch_min_bytes for b in (None, 0, 1)] == [2, 2, 3]
    assert effective(given, stored, 1).replica_fetch_max_bytes == 1
    assert effective(given, {}) is given


@pytest.mark.parametrize(
    ("changes", "broker", "message"),
    [
        ({"flush.ms": 7}, OMITTED, "reopen it with"),
        ({"max_readers": None}, OMITTED, "reopen it with"),
        ({"log.retention.msec": 7}, OMITTED, "did you mean"),
        ({"log.retention.ms": -7}, OMITTED, "invalid value -7 .*: expected"),
        ({"replica.fetch.wait.max.ms": 40_000}, OMITTED, "replica.lag.time.max.ms"),
        ({"min.insync.replicas": 2}, 1, "cannot be set per broker"),
        (["log.retention.ms"], OMITTED, "a mapping"),
    ],
)
def test_invalid_change_raises_and_leaves_the_config_unchanged(
    cluster: Cluster, changes: Any, broker: int, message: str
) -> None:
    before = cluster.config
    with pytest.raises(ConfigError, match=message):
        cluster.alter_config(changes, broker=broker)
    assert cluster.config == before and not brokers_of(cluster).metadata.image.broker_configs


def test_cluster_wide_change_that_conflicts_with_a_broker_override_is_rejected(cluster: Cluster) -> None:
    cluster.alter_config({"replica.fetch.wait.max.ms": 20_000}, broker=1)
    with pytest.raises(
        ConfigError, match=r"options of broker 1: .* 20000 for .*: expected <= replica\.lag\.time"
    ):
        cluster.alter_config({"replica.lag.time.max.ms": 10_000})
    cluster.alter_config({"replica.lag.time.max.ms": 10_000, "replica.fetch.min.bytes": 2}, broker=2)


def test_conflicting_concurrent_changes_are_reconciled_and_can_be_corrected(cluster: Cluster) -> None:
    crossed = {"replica.fetch.wait.max.ms": "20000", "replica.lag.time.max.ms": "10000"}
    settled = effective(ClusterConfig(), {"": crossed})
    assert (settled.replica_fetch_wait_max_ms, settled.replica_lag_time_max_ms) == (10_000, 10_000)
    brokers_of(cluster).ask_controller(AlterBrokerConfig("", dict(crossed)))
    cluster.alter_config({"replica.fetch.min.bytes": 2})  # an unrelated option
    assert cluster.config["replica.fetch.wait.max.ms"] == "10000"
    cluster.alter_config({"replica.lag.time.max.ms": None})
    assert cluster.config["replica.fetch.wait.max.ms"] == "20000"


def test_topic_override_wins_over_a_conflicting_cluster_default(tmp_path: Path) -> None:
    def lags(cluster: Cluster, topic: str) -> tuple[str, str]:
        config = cluster.topic(topic).config
        return config["min.compaction.lag.ms"], config["max.compaction.lag.ms"]

    with streamlog.open(tmp_path / "d") as cluster:
        cluster.create_topic("late", config={"min.compaction.lag.ms": 1000})
        cluster.create_topic("soon", config={"max.compaction.lag.ms": 10})
    options = {"log_cleaner_min_compaction_lag_ms": 100, "log_cleaner_max_compaction_lag_ms": 500}
    with streamlog.open(tmp_path / "d", **options) as cluster, cluster.producer() as producer:
        assert (lags(cluster, "late"), lags(cluster, "soon")) == (("1000", "1000"), ("10", "10"))
        assert [producer.send(topic, b"x").result().offset for topic in ("late", "soon")] == [0, 0]
        cluster.topic("late").alter_config({"retention.ms": 5})
        with pytest.raises(ConfigError, match=r"<= max\.compaction\.lag\.ms = 500"):
            cluster.create_topic("later", config={"min.compaction.lag.ms": 1000})
    with pytest.raises(ConfigError, match=r"<= log\.cleaner\.max\.compaction\.lag\.ms = 1"):
        streamlog.open(":memory:", log_cleaner_min_compaction_lag_ms=2, log_cleaner_max_compaction_lag_ms=1)


def test_broker_serves_a_topic_that_conflicts_with_its_overrides(cluster: Cluster) -> None:
    cluster.alter_config({"log.cleaner.min.compaction.lag.ms": 1000}, broker=1)
    cluster.create_topic("t", replication_factor=3, config={"max.compaction.lag.ms": 500})
    with cluster.producer() as producer:
        assert producer.send("t", b"x").result().offset == 0
    assert cluster.topic("t")[0].isr == (0, 1, 2)


def test_unavailable_codec_is_rejected_for_new_topics_but_not_for_existing_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with streamlog.open(tmp_path / "d") as cluster:
        with monkeypatch.context() as patch:
            patch.setattr("importlib.util.find_spec", lambda name: object())
            cluster.create_topic("t", config={"compression.type": "lz4"})
        monkeypatch.setattr("importlib.util.find_spec", lambda name: None)
        with pytest.raises(ConfigError, match="requires cramjam"):
            cluster.create_topic("u", config={"compression.type": "lz4"})
    with streamlog.open(tmp_path / "d") as cluster:
        assert cluster.topic("t").config["compression.type"] == "lz4" and cluster.topic("t")[0].read() == []


def test_error_names_the_unknown_broker(cluster: Cluster) -> None:
    with pytest.raises(BrokerIdNotRegisteredError, match="9"):
        cluster.alter_config({"replica.fetch.min.bytes": 7}, broker=9)


def test_topics_inherit_changes_immediately_unless_they_override_them(cluster: Cluster) -> None:
    plain = cluster.create_topic("plain")
    own = cluster.create_topic("own", config={"retention.ms": 5})
    plain[0].read(), own[0].read()  # load both partitions
    cluster.alter_config({"log.retention.ms": 77, "message.max.bytes": 1000})
    assert (plain.config["retention.ms"], own.config["retention.ms"]) == ("77", "5")
    with cluster.producer() as producer, pytest.raises(streamlog.StreamlogError, match="1000"):
        producer.send("plain", b"x" * 2000).result()
    cluster.alter_config({"message_max_bytes": None})
    with cluster.producer() as producer:
        producer.send("plain", b"x" * 2000).result()
    assert cluster.config["log.retention.ms"] == "77"


def test_min_insync_replicas_change_applies_immediately_to_writes_and_the_high_watermark(
    cluster: Cluster, simulation: Simulation
) -> None:
    topic = cluster.create_topic("t", replication_factor=3)
    cluster.brokers[2].crash()
    with (
        cluster.producer(acks=1) as any_number,
        cluster.producer(retries=0, enable_idempotence=False) as strict,
    ):
        strict.send("t", b"a").result()
        cluster.alter_config({"min.insync.replicas": 3})
        with pytest.raises(NotEnoughReplicasError):
            strict.send("t", b"refused").result()
        any_number.send("t", b"b").result()
        simulation.sleep(1)
        assert (topic[0].high_watermark, topic[0].log_end_offset) == (1, 2)
        topic.alter_config({"min.insync.replicas": 2})
        assert topic[0].high_watermark == 2
        strict.send("t", b"c").result()


def test_enabling_unclean_elections_elects_leaders_immediately(
    cluster: Cluster, simulation: Simulation
) -> None:
    for name in ("by-topic", "by-cluster", "never"):
        config = {"unclean.leader.election.enable": "false"} if name == "never" else None
        cluster.create_topic(name, replication_factor=1, config=config)
        leader = cluster.topic(name)[0].leader
        assert leader is not None
        if leader != 1:
            cluster.reassign(name, {0: [1]})
            simulation.sleep(1)
        cluster.reassign(name, {0: [1, 2]})
    cluster.brokers[2].crash()
    cluster.brokers[1].crash()
    cluster.brokers[2].start()
    leaders = lambda: [cluster.topic(name)[0].leader for name in ("by-topic", "by-cluster", "never")]  # noqa: E731
    assert leaders() == [None, None, None]
    cluster.topic("by-topic").alter_config({"unclean.leader.election.enable": True})
    assert leaders() == [2, None, None]
    cluster.alter_config({"unclean.leader.election.enable": True})
    assert leaders() == [2, 2, None]


@pytest.mark.parametrize("by_topic", [True, False])
def test_resetting_the_option_to_an_enabled_default_triggers_unclean_elections(
    simulation: Simulation, by_topic: bool
) -> None:
    with streamlog.open(
        ":memory:", brokers=2, sync="off", runtime=simulation, unclean_leader_election_enable=True
    ) as cluster:
        topic = cluster.create_topic("t", replication_factor=2)
        alter = topic.alter_config if by_topic else cluster.alter_config
        alter({"unclean.leader.election.enable": False})
        cluster.brokers[1].crash()
        simulation.sleep(1)
        cluster.brokers[0].crash()
        cluster.brokers[1].start()
        assert topic[0].leader is None
        alter({"unclean.leader.election.enable": None})
        simulation.sleep(5)
        assert topic[0].leader == 1


def test_replica_lag_time_change_applies_to_leaders_immediately(
    cluster: Cluster, simulation: Simulation
) -> None:
    topic = cluster.create_topic("t", replication_factor=3)
    with cluster.producer() as producer:
        producer.send("t", b"x").result()
        leader = topic[0].leader
        assert leader is not None
        slow = (leader + 1) % 3
        cluster.alter_config({"replica.lag.time.max.ms": 1_000, "replica.fetch.wait.max.ms": 500})
        cluster.brokers[slow].slow_disk(5_000)
        with cluster.producer(acks=1) as quick:
            quick.send("t", b"y").result()
        simulation.sleep(3)
        assert slow not in topic[0].isr


def test_broker_override_applies_to_that_broker_only_and_survives_a_restart(cluster: Cluster) -> None:
    cluster.alter_config({"replica.fetch.max.bytes": 5_000}, broker=1)
    cluster.alter_config({"replica.fetch.max.bytes": 6_000})
    seen = [broker.config.replica_fetch_max_bytes for broker in brokers_of(cluster).brokers]
    assert seen == [6_000, 5_000, 6_000] and cluster.config["replica.fetch.max.bytes"] == "6000"
    cluster.brokers[1].crash()
    cluster.brokers[1].start()
    assert brokers_of(cluster).brokers[1].config.replica_fetch_max_bytes == 5_000


def test_paused_broker_applies_changes_when_it_resumes(cluster: Cluster) -> None:
    cluster.brokers[1].pause()
    cluster.alter_config({"replica.fetch.max.bytes": 5_000})
    assert brokers_of(cluster).brokers[1].config.replica_fetch_max_bytes != 5_000
    cluster.brokers[1].resume()
    assert brokers_of(cluster).brokers[1].config.replica_fetch_max_bytes == 5_000


@pytest.mark.parametrize("brokers", [1, 2])
def test_changes_persist_after_reopening_and_apply_to_read_only_openings(
    tmp_path: Path, brokers: int
) -> None:
    with streamlog.open(tmp_path / "data", brokers=brokers) as cluster:
        topic = cluster.create_topic("t")
        cluster.alter_config({"log.retention.ms": 77, "leader.imbalance.per.broker.percentage": 3})
        assert brokers != 1 or not brokers_of(cluster).is_replicated, "one broker stays as light as it was"
    with streamlog.open(tmp_path / "data") as cluster:
        topic = cluster.topic("t")
        assert topic.config["retention.ms"] == "77"
        assert brokers_of(cluster).config.leader_imbalance_per_broker_percentage == 3
    with streamlog.open(tmp_path / "data", mode="r") as reader:
        assert reader.topic("t").config["retention.ms"] == "77"
    with streamlog.open(tmp_path / "data") as cluster:
        cluster.alter_config({"log.retention.ms": None})
        assert cluster.topic("t").config["retention.ms"] == "-1"


@pytest.mark.parametrize("overtaken_at", range(1, 9))
def test_later_of_two_concurrent_changes_wins_on_every_broker(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, overtaken_at: int
) -> None:
    backend = brokers_of(cluster)
    config_of, looks = backend.config_of, [0]

    def overtaken(broker_id: int | None) -> ClusterConfig:
        """Simulate another thread changing the config after it is read and before it is applied."""
        seen = config_of(broker_id)
        looks[0] += 1
        if looks[0] == overtaken_at:
            cluster.alter_config({"replica.lag.time.max.ms": 2_000})
        return seen

    monkeypatch.setattr(backend, "config_of", overtaken)
    cluster.alter_config({"replica.lag.time.max.ms": 1_000})
    assert looks[0] > overtaken_at
    assert {owner.config.replica_lag_time_max_ms for owner in (backend, *backend.brokers)} == {2_000}
