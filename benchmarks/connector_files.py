"""Copy a log file into a topic with the file connector and with Kafka Connect's FileStreamSource.

Estimate: splitting off a line, creating a `Record` and adding it to a column takes 1 to 2 us in Python. The
source position adds one record per megabyte. Kafka Connect creates and converts a SourceRecord for each line
and sends it over the network to streamlog's listener. It delivers at least once, whereas streamlog delivers
exactly once.

Kafka Connect is timed from its first record to its last, which excludes JVM startup.
"""

import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from benchmarks import common, jars, stores
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.kafka_brokers import free_ports
lazy from streamlog import connectors

LINES = 1_000_000
CONNECT_LINES = 400_000
START_SECONDS = 120
STALL_SECONDS = 60
WORKER = """bootstrap.servers={bootstrap}
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
plugin.path={plugins}
plugin.discovery=service_load
listeners=http://127.0.0.1:{port}
offset.storage.file.filename={offsets}
"""
SOURCE = """name=lines
connector.class=FileStreamSource
tasks.max=1
file={log}
topic={topic}
batch.size=2000
"""


def log_file(cell: Cell, count: int) -> Path:
    """Write a log file with `count` lines of about 100 bytes, and return its path."""
    path = cell.directory / "app.log"
    with path.open("w") as file:
        for number in range(count):
            file.write(
                f"2026-12-24T10:00:{number % 60:02} INFO worker-{number % 16:02} request {number:09} "
                f"took {number % 997:03} ms and has ended well\n"
            )
    return path


def into_a_topic(cell: Cell) -> Metrics:
    """Time a worker from start to finish, after warming up with a small file."""
    count = cell.scaled(LINES)
    log = log_file(cell, count)
    (cell.directory / "warm.log").write_text("a line\n" * 1_000)
    with common.open_cluster(cell) as cluster:
        for name, path in (("warm", cell.directory / "warm.log"), (common.TOPIC, log)):
            started, cpu_started = time.perf_counter(), time.process_time()
            with connectors.Worker(cluster) as worker:
                worker.source(name, connectors.files(path), to=name)
                worker.run(stop_at_end=True)
            seconds, cpu_seconds = time.perf_counter() - started, time.process_time() - cpu_started
        assert sum(one.records for one in worker.status()) == count
    return {"lines_per_s": count / seconds, "processor_us": cpu_seconds / count * 1e6}


def by_kafka_connect(cell: Cell) -> Metrics:
    """Measure a standalone Kafka Connect worker that writes to streamlog's listener."""
    jars.require_java()
    runtime = jars.fetched("connect-runtime", jars.CONNECT_VERSION)
    connector = jars.fetched("connect-file", jars.CONNECT_VERSION)
    count = cell.scaled(CONNECT_LINES)
    plugins = cell.directory / "plugins"
    plugins.mkdir()
    for jar in connector.glob("connect-file-*.jar"):
        shutil.copy(jar, plugins)
    log = log_file(cell, count)
    with common.open_cluster(cell) as cluster:
        topic = cluster.create_topic(common.TOPIC)
        with cluster.listen(insecure=True) as listener:
            worker, source = cell.directory / "worker.properties", cell.directory / "source.properties"
            worker.write_text(
                WORKER.format(
                    bootstrap=listener.bootstrap_servers,
                    plugins=plugins,
                    port=free_ports(1)[0],
                    offsets=cell.directory / "offsets",
                )
            )
            source.write_text(SOURCE.format(log=log, topic=common.TOPIC))
            java = [
                "java",
                "-Xmx512m",
                "-cp",
                f"{runtime}/*",
                "org.apache.kafka.connect.cli.ConnectStandalone",
            ]
            with (cell.directory / "connect.log").open("wb") as output:
                process = subprocess.Popen([*java, str(worker), str(source)], stdout=output, stderr=output)
                try:
                    return _measure_process(process, lambda: int(topic[0].log_end_offset), count)
                finally:
                    process.kill()
                    process.wait()


def _measure_process(process: subprocess.Popen[bytes], copied: Callable[[], int], count: int) -> Metrics:
    """Measure the copy rate and CPU time of a process, from its first lines to its last."""
    first = last = 0
    started = cpu_started = 0.0
    deadline = time.perf_counter() + START_SECONDS
    while last < count:
        time.sleep(0.01)
        now = time.perf_counter()
        if (found := copied()) > last:
            last, deadline = found, now + STALL_SECONDS
            if not first:
                first, started, cpu_started = found, now, _cpu_seconds(process.pid)
        if process.poll() is not None or now > deadline:
            raise RuntimeError(f"Kafka Connect exited or stalled after copying {last} of {count} lines")
    seconds = time.perf_counter() - started
    return {
        "lines_per_s": (last - first) / seconds,
        "processor_us": (_cpu_seconds(process.pid) - cpu_started) / (last - first) * 1e6,
    }


def _cpu_seconds(pid: int) -> float:
    """Return the CPU time of another process in seconds, from Linux's /proc."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


BENCHES = [
    Bench(
        "a log file into a topic",
        "connectors",
        [
            Contestant("streamlog", into_a_topic),
            Contestant("Kafka Connect", by_kafka_connect, stores.STREAMLOG_BROKER),
        ],
        [Goal("lines_per_s", "streamlog", at_least=2, of="Kafka Connect")],
    )
]
