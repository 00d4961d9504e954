"""Topics of streams, SQL and connectors follow their inputs instead of unsuitable broker defaults."""

from contextlib import ExitStack

import pytest

import streamlog
from streamlog.client.services.derived_topics import COMPACTED, EVENT_TIME, DerivedTopics
from streamlog.client.services.letters import make_topic
from streamlog.connectors.running import positions
from streamlog.errors import AuthorizationError, ConfigError
from streamlog.sql.persistent.catalogue import entries as catalogue


def three_brokers(**defaults):
    return streamlog.open(":memory:", brokers=3, sync="off", **defaults)


def replication(cluster, name):
    topic = cluster.topic(name)
    return topic.replication_factor, int(topic.config["min.insync.replicas"])


@pytest.mark.parametrize(
    ("defaults", "inputs", "expected"),
    [
        ({}, [(1, 1), (3, 2)], (3, 2)),
        ({}, [(2, 1)], (2, 1)),
        ({}, [], (3, 1)),
        ({"default_replication_factor": 3}, [(1, 1)], (3, 1)),
        ({"min_insync_replicas": 2}, [(1, 1)], (2, 2)),
        ({}, [(2, 3)], (2, 2)),
    ],
    ids=[
        "highest input",
        "two replicas",
        "no input",
        "higher default",
        "default min isr",
        "min isr too high",
    ],
)
def test_replication_follows_inputs_and_defaults(defaults, inputs, expected, caplog):
    with three_brokers(**defaults) as cluster:
        for number, (replicas, min_isr) in enumerate(inputs):
            cluster.create_topic(f"in-{number}", 1, replicas, min_insync_replicas=min_isr)
        DerivedTopics(cluster, cluster.topics).ensure("state", 1, COMPACTED)
        assert replication(cluster, "state") == expected
    assert "topic 'state'" not in caplog.text


def test_topic_gets_fewer_replicas_and_a_warning_while_a_broker_is_down(caplog):
    with three_brokers() as cluster:
        cluster.create_topic("in", 1, 3)
        cluster.brokers[2].stop()
        DerivedTopics(cluster, ["in"]).ensure("state", 1, COMPACTED)
        assert cluster.topic("state").replication_factor == 2
    assert "topic 'state': it has a replication factor of 2 instead of 3" in caplog.text


def test_inherited_options_are_corrected_and_explicit_ones_are_reported(caplog):
    with streamlog.open(":memory:", log_message_timestamp_type="LogAppendTime") as cluster:
        cluster.create_topic("in", max_message_bytes=5_000_000)
        state = cluster.create_topic("state", cleanup_policy="delete")
        DerivedTopics(cluster, ["in"]).ensure("state", 1, {**EVENT_TIME, **COMPACTED})
        assert state.config == {
            **state.config,
            **EVENT_TIME,
            "max.message.bytes": "5000000",
            "cleanup.policy": "delete",
        }
    [warning] = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert "has cleanup.policy=delete," in warning and warning.endswith("Set cleanup.policy=compact")


@pytest.mark.parametrize(
    ("defaults", "config", "harmful"),
    [
        ({"log_retention_ms": "7d"}, COMPACTED, "cleanup.policy=compact"),
        ({"log_retention_ms": "7d"}, {"retention.ms": "-1"}, "retention.ms=-1"),
        ({"log_message_timestamp_type": "LogAppendTime"}, EVENT_TIME, "message.timestamp.type=CreateTime"),
        ({"log_cleanup_policy": "compact"}, {"cleanup.policy": "delete"}, "cleanup.policy=delete"),
        ({"log_cleanup_policy": "compact", "log_retention_ms": "7d"}, {"retention.ms": "-1"}, None),
        ({}, COMPACTED, None),
    ],
)
def test_inherited_option_that_cannot_be_corrected_is_an_error_if_it_loses_records(
    monkeypatch, defaults, config, harmful
):
    def deny(*_):
        raise AuthorizationError("denied")

    with streamlog.open(":memory:", **defaults) as cluster:
        topic = cluster.create_topic("state")
        alter_config = topic.alter_config
        monkeypatch.setattr(type(topic), "alter_config", deny)
        if harmful:
            with pytest.raises(ConfigError, match=f"ask an administrator to set {harmful} on"):
                DerivedTopics(cluster).check("state", config)
            alter_config(dict([harmful.split("=")]))
        DerivedTopics(cluster).check("state", config)


def test_timestamp_limits_are_omitted_for_brokers_that_do_not_know_them(monkeypatch):
    create_topic = streamlog.Cluster.create_topic

    def before_kafka_3_6(cluster, name, partitions, replicas, config):
        if "message.timestamp.after.max.ms" in config:
            raise ConfigError("Unknown topic config name: message.timestamp.after.max.ms")
        return create_topic(cluster, name, partitions, replicas, config)

    monkeypatch.setattr(streamlog.Cluster, "create_topic", before_kafka_3_6)
    with streamlog.open(":memory:") as cluster:
        DerivedTopics(cluster).create("state", 1, EVENT_TIME)
        assert cluster.topic("state").config_overrides == {"message.timestamp.type": "CreateTime"}


def test_topics_of_sql_are_replicated():
    with three_brokers(log_message_timestamp_type="LogAppendTime") as cluster:
        cluster.create_topic("clicks", 2, 3, min_insync_replicas=2)
        cluster.sql("CREATE STREAM clicks (page STRING)")
        cluster.sql("CREATE TABLE pages AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
        cluster.sql("CREATE STREAM copied WITH (replicas=2) AS SELECT page FROM clicks")
        assert list(cluster.sql("SELECT * FROM pages")) == []
        assert cluster.topic(catalogue.TOPIC).replication_factor == 3
        assert replication(cluster, "pages") == replication(cluster, "pages-groups-changelog") == (3, 2)
        assert replication(cluster, "copied") == (2, 2)
        assert cluster.topic("copied").config["message.timestamp.type"] == "CreateTime"


def test_topics_of_connectors_are_replicated():
    with three_brokers() as cluster:
        cluster.create_topic("in", 1, 3, min_insync_replicas=2)
        positions.keep_paused(cluster, "source", True)
        make_topic(cluster, "dead", ["in"])
        assert cluster.topic(positions.TOPIC).replication_factor == 3
        assert replication(cluster, "dead") == (3, 2)


@pytest.mark.parametrize("backend", ["owner", "shared", "listener"])
def test_application_runs_with_min_isr_3_while_a_broker_is_stopped(tmp_path, backend):
    """With a replica on the stopped broker, its topics would reject every write."""
    with (
        streamlog.open(tmp_path / "data", brokers=3, sync="off", shared=backend == "shared") as owner,
        ExitStack() as stack,
    ):
        lines = owner.declare_topic(
            "lines", value=str, partitions=2, replication_factor=3, min_insync_replicas=3
        )
        lines.write("tea jam tea")
        owner.brokers[next(number for number in range(3) if all(p.leader != number for p in lines))].stop()
        cluster = owner
        if backend == "listener":
            pytest.importorskip("confluent_kafka")
            cluster = stack.enter_context(streamlog.connect(f"kafka://{owner.listen().bootstrap_servers}"))
        app = streamlog.Streams(cluster, "words")
        words = app.stream(cluster.declare_topic("lines", value=str)).flat_map(str.split)
        words.group_by(str.lower).count("counts").to("totals")
        app.run(stop_at_end=True)
        derived = [name for name in owner.topics if name.startswith("words") or name == "totals"]
        assert len(derived) >= 3
        assert {replication(owner, name) for name in derived} == {(2, 2)}
        assert cluster.create_topic("chosen", 2, 3).replication_factor == 3
