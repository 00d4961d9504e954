"""Kafka Streams and the Kafka sources of Spark and Flink count the records of a topic on the listener."""

import shutil
import subprocess
from pathlib import Path

import pytest

import streamlog
from tests.integration.clients.jvm import class_path

pytestmark = [
    pytest.mark.integration,
    pytest.mark.long,
    pytest.mark.skipif(shutil.which("mvn") is None, reason="Maven is not installed"),
]

OPENED = ("java.lang", "java.lang.invoke", "java.lang.reflect", "java.io", "java.net", "java.nio", "java.util",
          "java.util.concurrent", "java.util.concurrent.atomic", "jdk.internal.ref", "sun.nio.ch", "sun.nio.cs",
          "sun.security.action", "sun.util.calendar")  # fmt: skip
"""The JDK packages that Spark needs opened, as `spark-submit` does."""


@pytest.mark.parametrize("engine", ["streams", "flink", "spark"])
def test_engine_counts_the_records_of_a_topic(engine: str, tmp_path: Path) -> None:
    with streamlog.open(":memory:", sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", partitions=3)
        with cluster.producer(compression="zstd") as producer:
            for number in range(3_000):
                producer.send("orders", b"%d" % (number % 3), key=b"%d" % (number % 3), partition=number % 3)
        opened = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED]
        counting = ["CountTopic", listener.bootstrap_servers, "orders", str(tmp_path / "state"), "3000"]
        ran = subprocess.run(
            ["java", *opened, "-cp", class_path(engine), *counting],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=600,
        )
    assert ran.returncode == 0, ran.stderr[-3000:]
    assert ran.stdout.split() == ["0=1000", "1=1000", "2=1000"]
