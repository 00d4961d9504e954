"""Share consumers (KIP-932) of confluent-kafka and Java, and Kafka's tool for their groups."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import streamlog
from streamlog.cluster.share_groups import state_partition
from tests.integration.clients.jvm import class_path
from tests.integration.clients.scenarios import SHORT_SESSIONS
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.long]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[streamlog.Cluster]:
    with streamlog.open(tmp_path, sync="off", brokers=3, **SHORT_SESSIONS) as cluster:
        cluster.create_topic("orders", partitions=3, replication_factor=3)
        yield cluster


def send(cluster: streamlog.Cluster, numbers: range) -> None:
    with cluster.producer() as producer:
        for number in numbers:
            producer.send("orders", b"%d" % number, partition=number % 3)


@pytest.mark.skipif(shutil.which("mvn") is None, reason="mvn is not installed")
@pytest.mark.parametrize("mode", ["batch_optimized", "record_limit"])
def test_java_consumer_and_tool(cluster: streamlog.Cluster, mode: str) -> None:
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path("java"), "ShareJobs"]
    send(cluster, range(10))
    output = subprocess.check_output(
        [*java, cluster.listen().bootstrap_servers, mode], text=True, timeout=120
    )
    jobs = [f"{number} 1" for number in range(10)] + ["3 2", "5 1"]
    assert sorted(re.findall("job (.*)", output)) == sorted(jobs)
    for line in ("^jobs$", "jobs +orders +0 +4 +0", "mailer .*orders:0,1,2", "Stable +1"):
        assert re.search(line, output, re.MULTILINE), output
    assert "jobs" not in cluster.share_groups, output


@pytest.mark.parametrize("is_coordinator", [True, False])
def test_confluent_consumer_survives_a_crash(cluster: streamlog.Cluster, is_coordinator: bool) -> None:
    kafka = pytest.importorskip("confluent_kafka", minversion="2.16")
    options = {"bootstrap.servers": cluster.listen().bootstrap_servers, "group.id": "jobs", "log_level": 0}
    group, seen = cluster.share_group("jobs", ["orders"]), []

    def has_finished(count: int) -> bool:
        seen.extend(int(message.value()) for message in consumer.poll(0.005))
        return sum(group.offsets().values()) >= count

    with closing(kafka.ShareConsumer(options)) as consumer:
        consumer.subscribe(["orders"])
        send(cluster, range(30))
        until(lambda: has_finished(30))
        send(cluster, range(30, 60))
        until(lambda: has_finished(60) or len(seen) > 30)  # the last jobs are still held
        coordinator = cluster._backend.leader(*state_partition(cluster._backend, "jobs")).id
        cluster.brokers[coordinator if is_coordinator else (coordinator + 1) % 3].crash()
        send(cluster, range(60, 90))
        until(lambda: has_finished(90))
    assert (sorted(seen[:30]), set(seen[30:])) == (list(range(30)), set(range(30, 90)))
