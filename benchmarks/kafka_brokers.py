"""Run Apache Kafka brokers on this machine. Each process is both a broker and a KRaft controller.

The benchmarks start up to three brokers, and most tests in `tests/integration/kafka/` use one. Kafka's jars
are taken from the directory in STREAMLOG_KAFKA_LIBS, or else downloaded by `benchmarks.jars`. To download
them in advance, run `python -m benchmarks.kafka_brokers [VERSION]`.
"""

import base64
import importlib.util
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

lazy from confluent_kafka import KafkaException
lazy from confluent_kafka import admin as administration
lazy from confluent_kafka.admin import AdminClient

from benchmarks import jars
from benchmarks.harness import UnavailableError

ARTIFACT = "kafka_2.13"
BROKERS = 3
START_SECONDS = 90


def is_fetched() -> bool:
    """Return whether Kafka's jars are available without a download."""
    return "STREAMLOG_KAFKA_LIBS" in os.environ or jars.are_fetched(ARTIFACT)


def kafka_libraries(version: str = jars.KAFKA_VERSION) -> Path:
    """Return the directory that contains Kafka's jars, downloading them on first use."""
    if importlib.util.find_spec("confluent_kafka") is None:  # Check before downloading or starting anything.
        raise UnavailableError("confluent_kafka is missing: pip install confluent-kafka")
    jars.require_java()
    configured = os.environ.get("STREAMLOG_KAFKA_LIBS")
    return (
        Path(configured) if configured and version == jars.KAFKA_VERSION else jars.fetched(ARTIFACT, version)
    )


def free_ports(count: int) -> list[int]:
    probes = [socket.socket() for _ in range(count)]
    try:
        for probe in probes:
            probe.bind(("127.0.0.1", 0))
        return [probe.getsockname()[1] for probe in probes]
    finally:
        for probe in probes:
            probe.close()


def new_cluster_id() -> str:
    # The prefix keeps the ID from starting with a hyphen, which Kafka's tools would take for an option.
    return base64.urlsafe_b64encode(b"streamlog" + os.urandom(7)).decode().rstrip("=")


def format_storage(java: list[str], properties: Path, cluster_id: str) -> None:
    """Create the log directory that a node's properties file names."""
    subprocess.run(
        [*java, "kafka.tools.StorageTool", "format", "-t", cluster_id, "-c", str(properties)],
        check=True,
        capture_output=True,
        timeout=START_SECONDS,
    )


@contextmanager
def kafka_brokers(
    directory: Path,
    count: int = BROKERS,
    options: Mapping[str, object] | None = None,
    processes: list[subprocess.Popen[bytes]] | None = None,
    version: str = jars.KAFKA_VERSION,
) -> Iterator[str]:
    """Start `count` brokers with a 512 MB heap each, and yield their `bootstrap.servers`.

    `options` override Kafka's defaults. In their values, `{port}` and `{controller}` are replaced by each
    broker's ports. The brokers are added to `processes`, for `restart_brokers`.
    """
    libraries = kafka_libraries(version)
    cluster_id = new_cluster_id()
    free = free_ports(2 * count)
    ports, controllers = free[:count], free[count:]
    overrides = "".join(f"{name}={value}\n" for name, value in (options or {}).items())
    voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(controllers, 1))
    java = ["java", "-Xmx512m", "-XX:+UseG1GC", "-cp", f"{libraries}/*"]
    servers: list[subprocess.Popen[bytes]] = [] if processes is None else processes
    try:
        for number, (port, controller) in enumerate(zip(ports, controllers, strict=True), 1):
            properties = directory / f"kafka-{number}.properties"
            properties.write_text(
                f"process.roles=broker,controller\nnode.id={number}\n"
                f"listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n"
                f"advertised.listeners=PLAINTEXT://127.0.0.1:{port}\ncontroller.listener.names=CONTROLLER\n"
                "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n"
                f"controller.quorum.voters={voters}\nlog.dirs={directory / f'kafka-{number}'}\n"
                # With the default of 3, groups would wait forever on a smaller cluster.
                f"offsets.topic.replication.factor={min(count, 3)}\n"
                f"transaction.state.log.replication.factor={min(count, 3)}\ntransaction.state.log.min.isr=1\n"
                f"share.coordinator.state.topic.replication.factor={min(count, 3)}\n"
                "share.coordinator.state.topic.min.isr=1\n"
                + overrides.format(port=port, controller=controller)
            )
            format_storage(java, properties, cluster_id)
            servers.append(
                subprocess.Popen(
                    [*java, "kafka.Kafka", str(properties)],
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                )
            )
        bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports)
        _wait_for_brokers(bootstrap, servers)
        yield bootstrap
    finally:
        for server in servers:
            server.kill()
        for server in servers:
            server.wait()


def restart_brokers(bootstrap: str, processes: list[subprocess.Popen[bytes]]) -> None:
    """Kill the brokers, and start them again on their data."""
    for number, process in enumerate(processes):
        process.kill()
        process.wait()
        processes[number] = subprocess.Popen(
            process.args, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
    _wait_for_brokers(bootstrap, processes)


def _wait_for_brokers(bootstrap: str, servers: list[subprocess.Popen[bytes]]) -> None:
    # Kafka's start is also timed, so do not let the client's exponential backoff delay the first connection.
    backoff = {"reconnect.backoff.ms": 50, "reconnect.backoff.max.ms": 50}
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0, **backoff})
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            if len(admin.list_topics(timeout=2).brokers) == len(servers):
                return
        except KafkaException:
            pass  # The brokers are still starting.
        if time.monotonic() > deadline or any(server.poll() is not None for server in servers):
            raise RuntimeError(f"Kafka did not start within {START_SECONDS} s")
        time.sleep(0.05)


def create_kafka_topic(bootstrap: str, name: str, partitions: int = 1, factor: int = BROKERS) -> None:
    admin = administration.AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    new_topic: Any = vars(administration)["NewTopic"]  # The type stubs do not export NewTopic.
    created = admin.create_topics([new_topic(name, partitions, factor, config={"min.insync.replicas": "2"})])
    created[name].result(30)


if __name__ == "__main__":
    print(kafka_libraries(*sys.argv[1:2]))
