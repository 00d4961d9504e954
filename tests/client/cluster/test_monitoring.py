"""`cluster.flow()`, `cluster.events()` and the tables that notebooks display."""

import os
import re
from datetime import datetime, timedelta

import pytest

import streamlog
from streamlog import col
from streamlog.errors import ConfigError, UnsupportedOperationError
from tests.support.sharing import guest_of
from tests.support.waiting import until


@pytest.fixture
def shop(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        with cluster.producer(value_serializer="json") as producer:
            for city in ("Oulu", "Pori", "Oulu"):
                producer.send("orders", {"city": city})
        yield cluster


def edges(cluster):
    return {(edge.source, edge.target, edge.kind) for edge in cluster.flow().edges}


def application(cluster):
    app = streamlog.Streams(cluster, "shop", dead_letters="bad")
    app.stream("orders", value="json").group_by(col.city).count("cities").to_stream().to("counts")
    return app


def test_flow_shows_an_application_with_its_topics_and_steps(shop):
    application(shop).run(stop_at_end=True)
    assert {edge for edge in edges(shop) if edge[2] != "internal"} == {
        (f"producer:process {os.getpid()}", "topic:orders", "data"),
        ("topic:orders", "application:shop", "data"),
        ("application:shop", "topic:counts", "data"),
        ("application:shop", "topic:bad", "dead_letters"),
    }
    nodes = {node.id: node for node in shop.flow().nodes}
    assert {node.name for node in nodes.values() if node.kind == "topic" and not node.is_internal} == {
        "orders",
        "counts",
        "bad",
    }
    steps = nodes["application:shop"].steps
    assert (steps[0].name, steps[0].parents, steps[-1].name) == ("stream", (), "to")
    assert [step.store for step in steps if step.store] == ["cities"]
    assert [edge.records for edge in shop.flow().edges if edge.records] == [3]


def test_flow_is_readable_without_the_owner_and_drops_a_reset_application(shop, tmp_path):
    application(shop).run(stop_at_end=True)
    shop.close()
    with streamlog.open(tmp_path, mode="r") as reader:
        assert ("application:shop", "topic:counts", "data") in edges(reader)
    with streamlog.open(tmp_path) as cluster:
        application(cluster).reset()  # it writes tombstones for the table's rows
        assert edges(cluster) == {(f"producer:process {os.getpid()}", "topic:counts", "data")}


def test_flow_shows_queries_groups_and_handlers(shop):
    shop.sql("CREATE STREAM local AS SELECT city FROM orders WHERE city = 'Oulu'")
    assert len(shop.sql("SELECT * FROM local")) == 2
    shop.create_topic("bills")
    shop.consumer_group("audit", ["orders"]).run(lambda _: None, stop_at_end=True)
    group = shop.consumer_group("billing", ["local"])
    shop.process(group, lambda record: record.value, to="bills", dead_letters="unpaid", stop_at_end=True)
    assert {edge for edge in edges(shop) if not edge[0].startswith("producer")} == {
        ("topic:orders", "query:local", "data"),
        ("query:local", "topic:local", "data"),
        ("topic:orders", "group:audit", "data"),
        ("topic:local", "group:billing", "data"),
        ("group:billing", "topic:bills", "data"),
        ("group:billing", "topic:unpaid", "dead_letters"),
    }


def test_flow_counts_the_records_of_kafka_clients_by_client_id(shop):
    confluent_kafka = pytest.importorskip("confluent_kafka")
    with shop.listen() as listener:
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": listener.bootstrap_servers, "client.id": "web"}
        )
        for _ in range(5):
            producer.produce("orders", b"{}")
        assert producer.flush(60) == 0
    assert [edge.records for edge in shop.flow().edges if edge.source == "producer:web"] == [5]


def test_descriptions_are_written_once_and_hidden_from_lists_and_patterns(shop):
    for _ in range(2):
        application(shop).run(stop_at_end=True)
    assert shop.topic("_streamlog_flow")[0].high_watermark == 3  # the application, its output and its types
    assert "_streamlog_flow" not in shop.topics
    seen = set()
    shop.consumer_group("all", re.compile(".*")).run(lambda record: seen.add(record.topic), stop_at_end=True)
    assert "orders" in seen and "_streamlog_flow" not in seen


def test_events_show_a_failover(tmp_path):
    with streamlog.open(tmp_path, brokers=3, sync="off") as cluster:
        partition = cluster.create_topic("orders", replication_factor=3)[0]
        old = partition.leader
        cluster.brokers[old].crash()
        until(lambda: partition.leader not in (old, None))
        new = partition.leader
        cluster.brokers[old].start()
        until(lambda: len(partition.isr) == 3)
        # A guest sees the committed ISR before the owner adds the event.
        until(lambda: any("joined" in event.message for event in cluster.events()))
        events = [
            event
            for event in cluster.events()
            if event.kind != "controller" and "fenced" not in event.message
        ]
    assert [event.message for event in events[:4]] == [
        "topic orders was created",
        f"broker {old} crashed",
        f"broker {new} became the leader of orders-0",
        f"broker {old} left the ISR of orders-0",
    ]
    assert {event.message for event in events[4:]} == {
        f"broker {old} started",
        f"broker {old} joined the ISR of orders-0",
    }
    assert (events[2].kind, events[2].broker, events[2].partitions) == ("election", new, (("orders", 0),))


def test_events_show_rebalances_and_can_be_limited_by_time(shop):
    shop.consumer_group("billing", ["orders"]).run(lambda _: None, stop_at_end=True)

    def rebalances():
        return [event.message for event in shop.events() if event.group == "billing"]

    until(lambda: len(rebalances()) == 2)
    assert rebalances() == ["group billing rebalanced to 1 member", "group billing has no more members"]
    assert shop.events(datetime.now() + timedelta(hours=1)) == []
    assert shop.events(shop.events()[-1].timestamp)[-1] == shop.events()[-1]
    with pytest.raises(ConfigError, match="milliseconds"):
        shop.events(1.5)


def test_events_and_metrics_of_an_unreachable_owner_are_unknown(shop, tmp_path):
    shop.close()
    with streamlog.open(tmp_path, mode="r") as reader:
        for call in (reader.events, reader.owner_metrics):
            with pytest.raises(UnsupportedOperationError):
                call()


def test_guest_reads_the_events_metrics_and_producers_of_the_owner(tmp_path):
    with guest_of(tmp_path, sync="off") as guest:
        guest.create_topic("orders")
        with streamlog.open(tmp_path, shared=True, sync="off") as owner, owner.producer() as producer:
            producer.send("orders", b"one")
        assert not guest.is_owner
        assert [event.message for event in guest.events()] == ["topic orders was created"]
        name = "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec"
        assert guest.owner_metrics().value(name, topic="orders") == 1
        assert [(edge.target, edge.records) for edge in guest.flow().edges] == [("topic:orders", 1)]
        with streamlog.open(tmp_path, mode="r") as reader:
            assert reader.events() == guest.events()


def cells(html):
    return [re.findall(r"<t[dh][^>]*>(.*?)</t[dh]>", row) for row in re.findall("<tr>(.*?)</tr>", html)]


def test_notebook_tables(shop):
    shop.create_topic("one")
    with shop.producer() as producer:
        producer.send_many("one", [(None, b"a"), (None, b"b")])
    size = str(shop.topic("one")[0].size_bytes)
    assert cells(shop._repr_html_())[1] == ["one", "1", "1", "2", size]
    assert cells(shop.topic("one")._repr_html_())[1:] == [["0", "0", "0", "0", "0", "2", size]]
    html = shop.consumer_group("<script>", ["one"])._repr_html_()
    assert cells(html)[1:] == [["one", "0", "none", "2", "none"]]
    assert "<script>" not in html and "&lt;script&gt;" in html


def test_notebook_tables_are_short_and_fall_back_to_the_repr(shop):
    topic = shop.create_topic("wide", partitions=30)
    assert len(cells(topic._repr_html_())) == 21
    assert "first 20 of 30 partitions" in topic._repr_html_()
    shop.close()
    assert topic._repr_html_() is None and shop._repr_html_() is None
