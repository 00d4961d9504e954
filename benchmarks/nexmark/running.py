"""Run one query in its own streamlog process, with the default settings: exactly once and `sync="full"`."""

import json
import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Any

import streamlog
from benchmarks.nexmark.processes import Measurement, only_report
from benchmarks.nexmark.profiling import Sampler
from benchmarks.nexmark.queries import COLUMNS, QUERIES, TABLES, WATERMARK, count_char
from streamlog.errors import SqlError

KILL_FRACTION = 0.3


def declare(cluster: Any) -> None:
    """Declare the input topics to SQL, and register the user-defined function."""
    cluster.sql.function(count_char, returns="BIGINT")
    for kind, columns in COLUMNS.items():
        cluster.sql(f"CREATE STREAM IF NOT EXISTS {kind} ({columns}, {WATERMARK})")
    for table, kind in TABLES.items():
        columns = COLUMNS[kind].replace("id BIGINT", "id BIGINT PRIMARY KEY", 1)
        cluster.sql(f"CREATE TABLE IF NOT EXISTS {table} ({columns})")
    cluster.sql("CREATE TABLE IF NOT EXISTS side_input (id BIGINT PRIMARY KEY, label STRING)")


def measure(name: str, directory: Path) -> Measurement:
    """Run a query to the end of the events in a directory. The query is paused afterwards."""
    report, memory_mb = only_report(_command("run", name, directory))
    return Measurement(report["work_s"], report["elapsed_s"], report["total_s"], memory_mb)


def kill(name: str, directory: Path) -> float:
    """Start a query, kill its process part-way, and return the fraction of its input that it had committed."""
    report, _ = only_report(_command("kill", name, directory), -signal.SIGKILL)
    return report["fraction"]


def profile(name: str, directory: Path) -> str:
    """Run a query like `measure`, and return a report of where its CPU time goes."""
    report, _ = only_report(_command("profile", name, directory))
    return report["profile"]


def result(name: str, directory: Path) -> Any:
    """Return the result of a paused query as an Arrow table."""
    with streamlog.open(directory) as cluster:
        return cluster.sql(f"SELECT * FROM {name}").arrow()


def _command(mode: str, name: str, directory: Path) -> list[str]:
    return [sys.executable, "-m", "benchmarks.nexmark.running", mode, name, str(directory)]


# -- in the query's process --------------------------------------------------------------------------------


def _report(**values: Any) -> None:
    print(json.dumps(values), flush=True)


def _create(cluster: Any, name: str) -> None:
    if name not in cluster.topics:
        cluster.sql(QUERIES[name].statement(name))


def _run(name: str, directory: str) -> None:
    with streamlog.open(directory) as cluster:
        declare(cluster)
        cpu_s, started_s = time.process_time(), time.monotonic()
        _create(cluster, name)
        cluster.sql.run(stop_at_end=True)
        cluster.sql("PAUSE ALL")
        work_s, elapsed_s = time.process_time() - cpu_s, time.monotonic() - started_s
    _report(work_s=work_s, elapsed_s=elapsed_s, total_s=time.process_time())


def _kill(name: str, directory: str) -> None:
    with streamlog.open(directory) as cluster:
        declare(cluster)
        _create(cluster, name)
        threading.Thread(target=cluster.sql.run, kwargs={"stop_at_end": True}, daemon=True).start()
        while (fraction := _progress(cluster, name)) < KILL_FRACTION:
            (query,) = cluster.sql("SHOW QUERIES EXTENDED")
            if query.state == "failed":
                sys.exit(query.error)
            time.sleep(0.01)
        _report(fraction=fraction)
        os.kill(os.getpid(), signal.SIGKILL)


def _progress(cluster: Any, name: str) -> float:
    """Return the fraction that a query has committed, of the event topics in which it has begun."""
    committed = cluster.consumer_group(name).offsets()
    offsets = {tp: offset for tp, offset in committed.items() if tp.topic in (*COLUMNS, *TABLES)}
    with cluster.consumer() as consumer:
        return sum(offsets.values()) / sum(consumer.end_offsets(offsets).values()) if offsets else 0.0


def _profile(name: str, directory: str) -> None:
    with streamlog.open(directory) as cluster:
        declare(cluster)
        _create(cluster, name)
    # After reopening, the query runs in the calling thread, which is the only one that handles signals.
    with streamlog.open(directory) as cluster:
        with Sampler() as sampler:
            cluster.sql.run(stop_at_end=True)
        cluster.sql("PAUSE ALL")
    _report(profile=sampler.report())


if __name__ == "__main__":
    try:
        {"run": _run, "kill": _kill, "profile": _profile}[sys.argv[1]](*sys.argv[2:])
    except SqlError as error:
        sys.exit(str(error))
