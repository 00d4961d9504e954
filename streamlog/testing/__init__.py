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

The rest of the library never imports this package, and each name in it is imported on first use.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from streamlog.testing import aio as aio
    from streamlog.testing.assertions import assert_records as assert_records
    from streamlog.testing.benchmarks import BenchmarkResult as BenchmarkResult
    from streamlog.testing.benchmarks import benchmark_pipeline as benchmark_pipeline
    from streamlog.testing.conditions import wait_until as wait_until
    from streamlog.testing.draining import drain as drain
    from streamlog.testing.moving_clock import MovingClock as MovingClock
    from streamlog.testing.records import RecordsMissingError as RecordsMissingError
    from streamlog.testing.records import read_records as read_records
    from streamlog.testing.records import wait_for_records as wait_for_records
    from streamlog.testing.request_faults import Faults as Faults
    from streamlog.testing.settling import NotSettledError as NotSettledError
    from streamlog.testing.settling import settle as settle
    from streamlog.testing.simulation import Simulation as Simulation
    from streamlog.testing.topology import TopologyDriver as TopologyDriver

_MODULES = {
    "BenchmarkResult": "benchmarks",
    "Faults": "request_faults",
    "MovingClock": "moving_clock",
    "NotSettledError": "settling",
    "RecordsMissingError": "records",
    "Simulation": "simulation",
    "TopologyDriver": "topology",
    "aio": "aio",
    "assert_records": "assertions",
    "benchmark_pipeline": "benchmarks",
    "drain": "draining",
    "read_records": "records",
    "settle": "settling",
    "wait_for_records": "records",
    "wait_until": "conditions",
}
__all__ = list(_MODULES)


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module 'streamlog.testing' has no attribute {name!r}", name=name)
    from importlib import import_module

    module = import_module(f"streamlog.testing.{_MODULES[name]}")
    found = globals()[name] = module if name == "aio" else getattr(module, name)
    return found


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
