"""The collector for prometheus-client, and the alerts of the manual."""

import asyncio
import os
import re
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry, generate_latest

import streamlog
import streamlog.aio
from streamlog import errors
from streamlog.prometheus import Collector
from tests.support.backend_kinds import cluster_of_kind

PAGE = Path(__file__).resolve().parent.parent / "docs" / "metrics.md"
LAG = "kafka_coordinator_group_ConsumerLag_lag"
SENT = "kafka_producer_producer_metrics_record_send_total"


def registry_of(cluster):
    registry = CollectorRegistry(auto_describe=True)
    registry.register(Collector(cluster))
    return registry


def samples(registry, name):
    return [sample.value for family in registry.collect() for sample in family.samples if sample.name == name]


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_every_process_reports_lag_and_queue_depth(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster, cluster.producer() as producer:
        registry = registry_of(cluster)
        cluster.create_topic("orders", 2)
        cluster.consumer_group("billing", ["orders"]).reset_offsets("earliest")
        cluster.share_group("mailers", ["orders"])
        producer.send_columns("orders", [b"a"] * 3, partition=1).result()
        producer.flush()
        value = registry.get_sample_value
        assert value(LAG, {"group": "billing", "topic": "orders", "partition": "1"}) == 3
        assert value("kafka_coordinator_group_Queue_waiting", {"group": "mailers"}) == 3
        assert value("kafka_server_BrokerTopicMetrics_MessagesInPerSec_Count_total", {"topic": "orders"}) == 3
        assert samples(registry, SENT) == [3]
        scraped = generate_latest(registry).decode()
    alerted = re.findall(r"expr: .*?(kafka_\w+)", PAGE.read_text(encoding="utf-8"))
    assert len(alerted) == 3
    assert [name for name in alerted if f"\n{name}{{" not in scraped] == []


def test_kafka_connection_reports_its_clients(tmp_path):
    with cluster_of_kind("kafka", tmp_path) as cluster, cluster.producer() as producer:
        cluster.create_topic("orders", 2)
        producer.send("orders", b"a")
        producer.flush()
        assert samples(registry_of(cluster), SENT) == [1]


def test_asyncio_cluster_is_accepted():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            await cluster.create_topic("orders", 2)
            return samples(registry_of(cluster), "kafka_log_Log_LogEndOffset_Value")

    assert asyncio.run(main()) == [0, 0]


def test_scrape_fails_instead_of_omitting_the_lag(tmp_path):
    streamlog.open(tmp_path).close()
    with streamlog.open(tmp_path, mode="r") as reader:
        registry = registry_of(reader)
        with pytest.raises(errors.UnsupportedOperationError, match="shared=True"):
            generate_latest(registry)


def test_multiprocess_recipe_of_the_manual(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    recipe = {}
    exec(re.search(r"(?s)### Multiprocess.*?```python(.*?)```", PAGE.read_text(encoding="utf-8"))[1], recipe)
    with cluster_of_kind("guest", tmp_path) as cluster:
        cluster.create_topic("emails", 2)
        jobs = cluster.share_group("g", ["emails"])
        jobs.schedule("emails", b"a", delay=0)
        jobs.run(id, stop_at_end=True)
        scraped = recipe["metrics_page"](cluster).decode()
    assert 'Queue_oldest_wait_seconds{group="g"} 0.0' in scraped
    assert f'Jobs_TimeMs_Count_total{{group="g",outcome="finished",pid="{os.getpid()}"}} 1.0' in scraped
