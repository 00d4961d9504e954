"""The time from nothing until a test has written and read its first record with confluent-kafka.

Each cell is a pytest session of the tests in `first_record_session`. A test's time starts before it requests
its server, and ends when its consumer returns the record. It excludes the start of Python and pytest, the import
of confluent-kafka, and closing the clients and the server.

    first_test_ms   The session's first test. It includes importing streamlog, or formatting Kafka's storage and
                    starting its JVM, but no container or download.
    later_*_ms      The following tests. streamlog and the mock start a new cluster for each. Kafka keeps
                    running, as it would in a real suite, and each test creates a topic.
    group_test_ms   A later test whose consumer subscribes, and so joins a group. The others assign a partition.

librdkafka sometimes waits 50 ms while it connects, so the later tests have both a median and a mean.
"""

import os
import statistics
import subprocess
import sys
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks import common, stores
from benchmarks.baselines import _module
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.kafka_brokers import kafka_libraries
from benchmarks.startup import _search_path
from streamlog.storage.memory_directories import SHARED_MEMORY

SESSION = Path(__file__).with_name("first_record_session.py")
LATER_TESTS = 30
FIXTURE, KAFKA, MOCK = "kafka_bootstrap", "Apache Kafka, one node", "librdkafka's mock cluster"


def run_session(cell: Cell, server: str) -> Metrics:
    """Run the tests on the server that the fixture named `server` provides."""
    _module("pytest", "pytest")
    _module("confluent_kafka", "confluent-kafka")
    common.compile_bytecode()
    times = cell.directory / "times"
    environment = os.environ | {
        "PYTHONPATH": _search_path(),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "BENCHMARK_SERVER": server,
        "BENCHMARK_TESTS": str(1 + cell.scaled(LATER_TESTS)),
        "BENCHMARK_TIMES": str(times),
    }
    options = ["-c", os.devnull, "-p", "pytest_streamlog", "-p", "no:cacheprovider", "-qx", "--tb=short"]
    # Kafka keeps its data on the same memory file system as the fixture's cluster.
    with TemporaryDirectory(dir=SHARED_MEMORY or None) as memory:
        command = [sys.executable, "-m", "pytest", *options, f"--basetemp={memory}", str(SESSION)]
        session = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if session.returncode:
        raise RuntimeError(f"the tests failed:\n{session.stdout}{session.stderr}")
    first_ms, *later_ms, group_ms = map(float, times.read_text().split())
    return {
        "first_test_ms": first_ms,
        "later_p50_ms": statistics.median(later_ms),
        "later_mean_ms": statistics.mean(later_ms),
        "group_test_ms": group_ms,
    }


def run_kafka_session(cell: Cell) -> Metrics:
    kafka_libraries()  # A download must not be timed.
    return run_session(cell, "apache_kafka")


BENCHES = [
    Bench(
        "first record of a test",
        "startup",
        [
            Contestant(FIXTURE, partial(run_session, server="streamlog_listener"), stores.MEMORY),
            Contestant(KAFKA, run_kafka_session, stores.MEMORY),
            Contestant(MOCK, partial(run_session, server="mock_cluster"), stores.MEMORY),
        ],
        [
            Goal(metric, peer, at_least=1, of=FIXTURE)
            for peer in (KAFKA, MOCK)
            for metric in ("first_test_ms", "later_p50_ms", "later_mean_ms", "group_test_ms")
        ],
        note="The first test includes importing streamlog or starting Kafka. Later tests get a new cluster from "
        "streamlog and the mock, and a new topic from the running Kafka. Only the last test joins a group.",
    )
]
