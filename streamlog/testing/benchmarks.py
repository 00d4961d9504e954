"""The benchmark harness as a test helper, and the transfer of its results to pytest-benchmark."""

from __future__ import annotations

from typing import Any

import msgspec

from streamlog.benchmarking.harness import benchmark_pipeline as benchmark_pipeline
from streamlog.benchmarking.results import BenchmarkResult as BenchmarkResult
from streamlog.benchmarking.results import samples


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
