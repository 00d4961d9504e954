"""Run one query in Apache Flink, embedded in its own JVM.

The first job warms the JVM up, and gives the total CPU time and the memory. Each measurement then runs the query
again, and subtracts the time of the same job without events. CPU times also exclude planning and JIT compilation.
"""

import subprocess
import zlib
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import jars
from benchmarks.nexmark.generator import SIDE_INPUT_ROWS
from benchmarks.nexmark.inputs import Inputs, cached
from benchmarks.nexmark.processes import Measurement, Process
from benchmarks.nexmark.queries import COLUMNS, QUERIES, TABLES, WATERMARK, time_columns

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
        # Flink inspects the bytecode of q14's function, and cannot read that of Java 25.
        options = ["--release", "17", "-proc:none", "-cp", libraries, "-d", str(path)]
        subprocess.run(["javac", *options, str(source)], check=True)
        services = path / "META-INF" / "services"
        services.mkdir(parents=True)
        (services / "org.apache.flink.table.factories.Factory").write_text("NexmarkPeer$SideInput\n")

    return f"{cached(home / f'classes-{zlib.crc32(source.read_bytes()):08x}', compile)}:{libraries}"


class WarmFlink:
    """A JVM that runs one query repeatedly. It is idle between measurements."""

    def __init__(self, name: str, inputs: Inputs, scratch: Path) -> None:
        self._name, self._inputs = name, inputs
        self._temporary = TemporaryDirectory(dir=scratch)
        self._folder = Path(self._temporary.name)
        for kind in COLUMNS:
            (self._folder / f"{kind}.jsonl").touch()
        options = [f"-Dflink.{key}={value}" for key, value in SETTINGS.items()]
        options += [*_JVM_OPTIONS, f"-Djava.io.tmpdir={self._folder}", "-cp", class_path()]
        self._command = ["java", *options, "NexmarkPeer"]
        self._process: Process | None = None
        self._total_s = 0.0

    def close(self) -> None:
        if self._process is not None:
            self._process.close()
        self._temporary.cleanup()

    def measure(self) -> Measurement:
        """Run the query once more.

        Raises:
            FailedError: Flink rejected the query, or its job failed.
        """
        if self._process is None:
            self._process = Process(self._command)
            self._total_s = self._run_job(self._process, self._inputs.lines())["process_s"]
        full, empty = (
            self._run_job(self._process, events) for events in (self._inputs.lines(), self._folder)
        )
        work_s, elapsed_s = (full[name] - empty[name] for name in ("work_s", "elapsed_s"))
        return Measurement(work_s, elapsed_s, self._total_s, self._process.memory_mb)

    def _run_job(self, process: Process, events: Path) -> dict[str, float]:
        with TemporaryDirectory(dir=self._folder) as output:
            statements = _statements(self._name, events, self._inputs.workload.timestamps, Path(output))
            process.write(";".join(" ".join(statement.split()) for statement in statements))
            return process.report()


def _statements(name: str, events: Path, timestamps: str, output: Path) -> list[str]:
    statements = [
        statement
        for table, kind in (*zip(COLUMNS, COLUMNS, strict=True), *TABLES.items())
        for statement in _source(table, kind, events, timestamps)
    ]
    statements.append(
        f"CREATE TABLE side_input (id BIGINT, label STRING) WITH ('connector'='side-input', 'rows'='{SIDE_INPUT_ROWS}')"
    )
    if name != "q10":
        return [*statements, QUERIES[name].select]
    log = f"""CREATE TABLE log_files ({_LOG_COLUMNS}) PARTITIONED BY (bid_day, bid_minute)
    WITH ('connector'='filesystem', 'format'='csv', 'path'='{output.as_uri()}')"""
    return [*statements, log, f"INSERT INTO log_files {QUERIES[name].select}"]


def _source(table: str, kind: str, events: Path, timestamps: str) -> list[str]:
    """Declare a file of events. Flink's JSON format reads no numbers as timestamps, so computed columns convert them."""
    columns, selected = COLUMNS[kind], [column.split()[0] for column in COLUMNS[kind].split(", ")]
    constraint = "PRIMARY KEY (id) NOT ENFORCED" if table in TABLES else WATERMARK
    for name in time_columns(kind) if timestamps == "epoch" else ():
        converted = f"CAST(TO_TIMESTAMP_LTZ({name}, 3) AS TIMESTAMP(3))"
        columns = columns.replace(f"{name} TIMESTAMP(3)", f"{name} BIGINT, {name}_value AS {converted}")
        constraint = constraint.replace(name, f"{name}_value")
        selected[selected.index(name)] = f"{name}_value AS {name}"
    return [
        f"""CREATE TABLE {table}_file ({columns}, {constraint}) WITH ('connector'='filesystem', 'format'='json',
        'json.timestamp-format.standard'='ISO-8601', 'path'='{(events / f"{kind}.jsonl").as_uri()}')""",
        f"CREATE VIEW {table} AS SELECT {', '.join(selected)} FROM {table}_file",
    ]
