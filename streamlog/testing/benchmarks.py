"""The benchmark harness as a test helper, and the transfer of its results to pytest-benchmark."""

from collections.abc import Iterator
from copy import copy
from itertools import count
from typing import Any

import msgspec

from streamlog.benchmarking.harness import benchmark_pipeline as benchmark_pipeline
from streamlog.benchmarking.results import BenchmarkResult as BenchmarkResult
from streamlog.benchmarking.results import samples


def fixtures_for_calls(fixture: Any) -> Iterator[Any]:
    """Yield pytest-benchmark's fixture and then numbered copies of it, because each accepts only one result."""
    unused = copy(fixture)
    yield fixture
    for number in count(2):
        numbered = copy(unused)
        numbered.name, numbered.fullname = f"{unused.name}#{number}", f"{unused.fullname}#{number}"
        numbered.extra_info = dict(fixture.extra_info)
        yield numbered


def store_rounds(fixture: Any, result: BenchmarkResult) -> None:
    """Give pytest-benchmark one round per repeat: the p99 at a fixed rate, and otherwise the time per record.

    It has no call that accepts measured times, so they replace those of an empty function.
    """
    figures = samples(result)
    if result.settings.rate is None:
        group, seconds = "time per record", [1 / rate for rate in figures["records/s"]]
    else:
        group, seconds = "p99 latency", [ms / 1_000 for ms in figures["p99 ms"]]
    fixture.group = fixture.group or f"pipelines: {group}"
    fixture.extra_info["streamlog"] = msgspec.to_builtins(result)
    fixture.pedantic(lambda: None, rounds=len(seconds))
    if fixture.enabled:
        fixture.stats.stats.data[:] = seconds
