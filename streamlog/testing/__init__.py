"""Test helpers: waiting, assertions, fault injection and deterministic simulation.

- `settle` waits until every consumer group has read and committed all records.
- `wait_for_records` waits for records to arrive in a topic, and `read_records` returns its current records.
- `assert_records` checks a topic's contents and reports missing, extra and out-of-order records.
- `wait_until` waits for any other condition, such as a row in a database.
- `drain` runs the due jobs of a queue, or the records of a consumer group, in the test's thread.
- `Faults` makes client requests fail, delays them or drops their connections.
- `MovingClock` lets a test skip ahead in time.
- `Simulation` runs a cluster and its clients deterministically, in virtual time.
- `TopologyDriver` runs a streams application one record at a time.
- `benchmark_pipeline` measures the throughput and latency of an application, a handler or a Kafka client.

`streamlog.testing.aio` has asyncio versions of the first six functions. The `pytest_streamlog` plugin provides
pytest fixtures.

The rest of the library never imports this package.
"""

lazy from streamlog.testing import aio
lazy from streamlog.testing.assertions import assert_records
lazy from streamlog.testing.benchmarks import BenchmarkResult, benchmark_pipeline
lazy from streamlog.testing.conditions import wait_until
lazy from streamlog.testing.draining import drain
lazy from streamlog.testing.moving_clock import MovingClock
lazy from streamlog.testing.records import RecordsMissingError, read_records, wait_for_records
lazy from streamlog.testing.request_faults import Faults
lazy from streamlog.testing.settling import NotSettledError, settle
lazy from streamlog.testing.simulation import Simulation
lazy from streamlog.testing.topology import TopologyDriver

__all__ = [
    "BenchmarkResult",
    "Faults",
    "MovingClock",
    "NotSettledError",
    "RecordsMissingError",
    "Simulation",
    "TopologyDriver",
    "aio",
    "assert_records",
    "benchmark_pipeline",
    "drain",
    "read_records",
    "settle",
    "wait_for_records",
    "wait_until",
]
