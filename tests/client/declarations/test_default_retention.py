"""Records expire only if the user has set a retention, or a Kafka client has created their topic."""

import asyncio
import logging
import time
from contextlib import contextmanager

import pytest

import streamlog
from streamlog import Streams, aio
from streamlog.errors import ConfigError, InvalidTimestampError, TopicAlreadyExistsError
from tests.support.backend_kinds import KINDS, cluster_of_kind

admin = pytest.importorskip("confluent_kafka.admin")
WEEK, DAY = "604800000", "86400000"
CREATORS = {
    "create_topic": lambda cluster: cluster.create_topic("t", 2),
    "declare_topic": lambda cluster: cluster.declare_topic("t", partitions=2),
    "sql": lambda cluster: cluster.sql("CREATE STREAM t (n INT) WITH (value_format='JSON', partitions=2)"),
}


def retention(cluster, topic="t"):
    return cluster.topic(topic).config["retention.ms"]


def survives(cluster):
    """Return whether a record of last month outlives the cleaner."""
    topic = cluster.topic("t")
    written = topic.write(b"{}", timestamp=int(time.time() - 30 * 86_400) * 1000)
    cluster.clean()
    return topic[written.partition].log_start_offset <= written.offset


def create_as_kafka_client(listener, how="explicitly", name="t"):
    client = admin.AdminClient(
        {"bootstrap.servers": listener.bootstrap_servers, "allow.auto.create.topics": True}
    )
    if how == "explicitly":
        client.create_topics([admin.NewTopic(name, 2)])[name].result()
    else:
        client.list_topics(name, 60)
    return client


def described(client):
    resource = admin.ConfigResource("topic", "t")
    return client.describe_configs([resource])[resource].result()


@contextmanager
def kafka_with_foreign_topic(**options):
    """Yield a `kafka://` cluster, and its server, in which another client has created the topic `t`."""
    with streamlog.open(":memory:") as server, server.listen() as listener:
        create_as_kafka_client(listener)
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}", **options) as cluster:
            yield cluster, server


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("creator", CREATORS)
def test_new_topic_keeps_its_records(creator, kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        CREATORS[creator](cluster)
        assert retention(cluster) == "-1"
        assert kind == "kafka" or survives(cluster)
    with streamlog.open(tmp_path, mode="r") as reader:
        assert retention(reader) == reader.config["log.retention.ms"] == "-1"


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_topic_that_is_created_on_first_use_keeps_its_records(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path, auto_create_topics=True) as cluster, cluster.producer() as producer:
        producer.send("t", b"a").result()
        assert survives(cluster)


@pytest.mark.parametrize("kind", ["owner", "guest"])
@pytest.mark.parametrize("where", ["topic", "open", "alter_config"])
def test_retention_that_the_user_has_set_is_obeyed(where, kind, tmp_path):
    with cluster_of_kind(kind, tmp_path, **{"log_retention_ms": WEEK} if where == "open" else {}) as cluster:
        cluster.create_topic("t", 2, config={"retention.ms": WEEK} if where == "topic" else {})
        if where == "alter_config":
            cluster.alter_config({"log.retention.ms": WEEK})
        assert not survives(cluster)


@pytest.mark.parametrize("how", ["explicitly", "on first use"])
def test_topic_of_a_kafka_client_has_the_week_as_a_default(how, tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster, cluster.listen() as listener:
        client = create_as_kafka_client(listener, how)
        entries = described(client)
        assert (entries["retention.ms"].value, entries["retention.ms"].is_default) == (WEEK, True)
        assert [name for name, entry in entries.items() if not entry.is_default] == []
        topic = cluster.topic("t")
        topic.alter_config(retention_ms=-1)
        assert survives(cluster)
        topic.alter_config(retention_ms=None)
        assert (topic.config_overrides, survives(cluster)) == ({}, False)
    with streamlog.open(tmp_path, mode="r") as reader:
        assert (retention(reader), reader.topic("t").config_overrides) == (WEEK, {})


@pytest.mark.parametrize("value", ["-1", DAY])
def test_option_of_the_directory_replaces_the_week_of_kafka_clients(value, tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster, cluster.listen() as listener:
        create_as_kafka_client(listener)
    with (
        streamlog.open(tmp_path, sync="off", log_retention_ms=value) as cluster,
        cluster.listen() as listener,
    ):
        create_as_kafka_client(listener, name="later")
    with streamlog.open(tmp_path, sync="off") as cluster:
        assert retention(cluster) == retention(cluster, "later") == value


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_declaration_removes_the_week_of_a_kafka_client(kind, tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster, cluster.listen() as listener:
        create_as_kafka_client(listener)
        create_as_kafka_client(listener, name="own")
        cluster.topic("own").alter_config(retention_ms=WEEK)
    with streamlog.open(tmp_path, mode="r") as reader:
        assert retention(reader, reader.declare_topic("t")) == WEEK
    with cluster_of_kind(kind, tmp_path) as cluster:
        assert (cluster.declare_topic("t").config_overrides, survives(cluster)) == ({}, True)
        assert retention(cluster, cluster.declare_topic("own")) == WEEK


@pytest.mark.parametrize("call", ["create_topic", "declare_topic"])
def test_week_can_be_stated_for_a_topic_without_a_retention(call, tmp_path):
    """Such a program found the week that earlier storage formats gave every topic."""

    def state(cluster, value):
        options = {"exist_ok": True} if call == "create_topic" else {}
        getattr(cluster, call)("t", retention_ms=value, **options)

    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("t", 2)
        with pytest.raises(TopicAlreadyExistsError, match="alter_config"):
            state(cluster, "1d")
    with streamlog.open(tmp_path, mode="r") as reader:
        state(reader, "7d")
    with streamlog.open(tmp_path, sync="off") as cluster:
        state(cluster, "7d")
        assert not survives(cluster)


def send(method):
    def write(cluster, topic):
        with cluster.producer() as producer:
            method(producer, topic)

    return write


def process(cluster, topic):
    group = cluster.consumer_group(
        "copy", cluster.declare_topic("in", value=int), auto_offset_reset="earliest"
    )
    cluster.process(group, lambda record: 1, to=topic, stop_at_end=True)


def stream(cluster, topic):
    app = Streams(cluster, "copy")
    app.stream(cluster.declare_topic("in", value=int)).to(topic)
    app.run(stop_at_end=True)


WRITERS = {
    "write": lambda cluster, topic: topic.write(1),
    "send": send(lambda producer, topic: producer.send(topic, 1)),
    "send_many": send(lambda producer, topic: producer.send_many(topic, [(None, 1)])),
    "process": process,
    "stream": stream,
}


@pytest.mark.parametrize("writer", WRITERS)
def test_on_kafka_a_write_to_a_declared_topic_that_expires_by_default_raises(writer):
    with kafka_with_foreign_topic() as (cluster, server):
        cluster.declare_topic("in", value=int, partitions=2).write(1)
        topic = cluster.declare_topic("t", value=int)
        assert (list(topic.read()), retention(server)) == ([], WEEK)
        with pytest.raises(ConfigError, match=r"alter_config\(retention_ms=-1\).*retention_ms="):
            WRITERS[writer](cluster, topic)
        topic.alter_config(retention_ms=-1)
        WRITERS[writer](cluster, topic)
        assert [record.value for record in topic.read()] == [1]


def test_on_kafka_asyncio_raises_too():
    async def write(url):
        async with aio.connect(url) as cluster, cluster.producer() as producer:
            topic = await cluster.declare_topic("t", value=int)
            for call in topic.write, lambda value: producer.send(topic, value):
                with pytest.raises(ConfigError, match="retention_ms"):
                    await call(1)

    with streamlog.open(":memory:") as server, server.listen() as listener:
        create_as_kafka_client(listener)
        asyncio.run(write(f"kafka://{listener.bootstrap_servers}"))


@pytest.mark.parametrize("where", ["declaration", "connect", "topic", "compaction"])
def test_on_kafka_a_retention_that_is_intended_allows_writes(where):
    with kafka_with_foreign_topic(**{"log_retention_ms": "7d"} if where == "connect" else {}) as (cluster, _):
        changes = {"topic": {"retention.ms": DAY}, "compaction": {"cleanup.policy": "compact"}}
        if where in changes:
            cluster.topic("t").alter_config(changes[where])
        cluster.declare_topic("t", **{"retention_ms": "7d"} if where == "declaration" else {}).write(
            b"1", b"k"
        )


def test_options_of_connect_are_the_defaults_of_new_topics(caplog):
    options = {"num_partitions": 3, "log_retention_hours": 24, "config": {"log.cleanup.policy": "compact"}}
    with kafka_with_foreign_topic(sync="off", **options) as (cluster, server):
        topic, own = cluster.create_topic("a"), cluster.create_topic("b", 2, retention_ms=WEEK)
        assert (len(topic), topic.config_overrides) == (3, {"retention.ms": DAY, "cleanup.policy": "compact"})
        assert (len(own), retention(cluster, "b"), retention(server)) == (2, WEEK, WEEK)
    assert caplog.messages == []


def test_option_that_only_kafkas_brokers_can_apply_is_logged(caplog):
    with kafka_with_foreign_topic(offsets_retention_minutes=5):
        [(_, level, message)] = caplog.record_tuples
    assert level == logging.WARNING and "offsets.retention.minutes" in message


SENDS = {
    "write": lambda producer, topic, times: [topic.write(b"v", timestamp=each) for each in times],
    "send": lambda producer, topic, times: [producer.send(topic, b"v", timestamp=each) for each in times],
    "columns": lambda producer, topic, times: producer.send_columns(topic, [b"v"] * 3, timestamps=times),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("method", SENDS)
def test_timestamp_in_seconds_is_rejected_where_it_would_expire(method, kind, tmp_path, caplog):
    times = [5, int(time.time()), int(time.time()) * 1000]
    with cluster_of_kind(kind, tmp_path) as cluster, cluster.producer() as producer:
        topic = cluster.create_topic("t", 2, retention_ms="30d")
        with pytest.raises(InvalidTimestampError, match="multiply it by 1000"):
            SENDS[method](producer, topic, times)
        SENDS[method](producer, topic, [5, times[1] * 1000, times[2]])
        assert "[expired-on-arrival]" in caplog.text
        topic.alter_config(retention_ms=-1)
        SENDS[method](producer, topic, times)
