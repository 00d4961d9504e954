"""Run one query in Apache Flink, embedded in its own JVM.

The JVM runs three jobs: the query, the query again, and the query without events. The first gives the total
CPU time and the memory. The warm time is the second job minus the third, without planning and JIT compilation.
"""

from __future__ import annotations

import subprocess
import zlib
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import jars
from benchmarks.nexmark.generator import SIDE_INPUT_ROWS
from benchmarks.nexmark.inputs import cached
from benchmarks.nexmark.processes import Measurement, reports_of
from benchmarks.nexmark.queries import COLUMNS, QUERIES, WATERMARK

VERSION = "2.1.0"
_ARTIFACTS = (
    *("flink-clients", "flink-table-api-java-bridge", "flink-table-planner-loader", "flink-table-runtime"),
    *("flink-connector-files", "flink-json", "flink-csv"),
)
_ADDRESSES = (
    *("rest.address", "rest.bind-address", "jobmanager.rpc.address", "jobmanager.bind-host"),
    *("taskmanager.host", "taskmanager.bind-host"),
)
SETTINGS = {
    **dict.fromkeys(_ADDRESSES, "127.0.0.1"),
    **dict.fromkeys(("rest.bind-port", "jobmanager.rpc.port", "blob.server.port"), "0"),
    "parallelism.default": "1",
    "state.backend.type": "hashmap",
    "pipeline.object-reuse": "true",
    "table.local-time-zone": "UTC",
    # The Nexmark suite sets these three.
    "table.exec.mini-batch.enabled": "true",
    "table.exec.mini-batch.allow-latency": "2s",
    "table.exec.mini-batch.size": "50000",
}
_JVM_OPTIONS = ("-XX:+UseSerialGC", "-XX:-UseDynamicNumberOfCompilerThreads")
_LOG_COLUMNS = (
    "auction BIGINT, bidder BIGINT, price BIGINT, date_time TIMESTAMP(3), extra STRING, bid_day STRING, "
    "bid_minute STRING"
)


def class_path() -> str:
    """Download Flink and compile the program that runs it, unless they are cached.

    Raises:
        UnavailableError: Java, Maven or the network is unavailable.
    """
    jars.require_java("javac")
    home = jars.cache() / f"flink-{VERSION}"
    libraries = f"{jars.fetched_into(home, 'org.apache.flink', _ARTIFACTS, VERSION)}/*"
    source = Path(__file__).with_name("NexmarkPeer.java")

    def compile(path: Path) -> None:
        subprocess.run(["javac", "-proc:none", "-cp", libraries, "-d", str(path), str(source)], check=True)
        services = path / "META-INF" / "services"
        services.mkdir(parents=True)
        (services / "org.apache.flink.table.factories.Factory").write_text("NexmarkPeer$SideInput\n")

    return f"{cached(home / f'classes-{zlib.crc32(source.read_bytes()):08x}', compile)}:{libraries}"


def measure(name: str, lines: Path, scratch: Path) -> Measurement:
    """Run a query on the JSON lines in a directory.

    Raises:
        FailedError: Flink rejected the query, or its job failed.
    """
    with TemporaryDirectory(dir=scratch) as temporary:
        folder = Path(temporary)
        for kind in COLUMNS:
            (folder / f"{kind}.jsonl").touch()
        scripts = [folder / f"{job}.sql" for job in ("cold", "warm", "empty")]
        for script, events in zip(scripts, (lines, lines, folder), strict=True):
            statements = _statements(name, events, script.with_suffix(".out"))
            script.write_text("".join(" ".join(one.split()) + "\n" for one in statements))
        options = [f"-Dflink.{key}={value}" for key, value in SETTINGS.items()]
        options += [*_JVM_OPTIONS, f"-Djava.io.tmpdir={folder}", "-cp", class_path()]
        (cold, warm, empty), memory_mb = reports_of(["java", *options, "NexmarkPeer", *map(str, scripts)])
    return Measurement(warm["work_s"] - empty["work_s"], cold["process_s"], memory_mb)


def _statements(name: str, events: Path, output: Path) -> list[str]:
    statements = [
        f"""CREATE TABLE {kind} ({columns}, {WATERMARK}) WITH ('connector'='filesystem', 'format'='json',
        'json.timestamp-format.standard'='ISO-8601', 'path'='{(events / f"{kind}.jsonl").as_uri()}')"""
        for kind, columns in COLUMNS.items()
    ]
    statements.append(
        f"CREATE TABLE side_input (id BIGINT, label STRING) WITH ('connector'='side-input', 'rows'='{SIDE_INPUT_ROWS}')"
    )
    if name != "q10":
        return [*statements, QUERIES[name].select]
    log = f"""CREATE TABLE log_files ({_LOG_COLUMNS}) PARTITIONED BY (bid_day, bid_minute)
    WITH ('connector'='filesystem', 'format'='csv', 'path'='{output.as_uri()}')"""
    return [*statements, log, f"INSERT INTO log_files {QUERIES[name].select}"]
