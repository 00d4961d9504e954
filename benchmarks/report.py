"""Format benchmark results as Markdown and JSON."""

import importlib.metadata
import os
import platform
import shlex
import sqlite3
import statistics
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks.harness import BenchResult, Goal

_DISTRIBUTIONS = (
    "lmdb",
    "msgspec",
    "zstandard",
    "google-crc32c",
    "confluent-kafka",
    "redis",
    "hiredis",
    "honker",
    "huey",
    "litequeue",
)


def machine(scratch: Path, has_c_extension: bool) -> dict[str, Any]:
    """Describe the machine and software versions, so that readers know which results are comparable."""
    versions = {}
    for name in _DISTRIBUTIONS:
        try:
            versions[name] = importlib.metadata.version(name)
        except importlib.metadata.PackageNotFoundError:
            continue
    return {
        "cpu": _cpu_model(),
        "cores": os.cpu_count(),
        "memory_gib": round(os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30),
        "system": f"{platform.system()} {platform.release()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "c_extension": has_c_extension,
        "filesystem": filesystem(scratch),
        "versions": {**versions, "sqlite": sqlite3.sqlite_version},
        "command": shlex.join(["python", "-m", "benchmarks", *sys.argv[1:]]),
    }


def _cpu_model() -> str:
    try:
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.split(":", 1)[1].strip()
    except OSError:
        pass
    return platform.processor() or platform.machine()


def filesystem(path: Path) -> str:
    """Return the type of the file system that contains `path`. On a tmpfs, syncs would cost nothing."""
    best, kind = "", "unknown"
    try:
        mounts = Path("/proc/mounts").read_text().splitlines()
    except OSError:
        return kind
    for line in mounts:
        _, mount, mount_type = line.split()[:3]
        resolved = str(path.resolve())
        if (resolved == mount or resolved.startswith(mount.rstrip("/") + "/")) and len(mount) >= len(best):
            best, kind = mount, mount_type
    return kind


# ---------------------------------------------------------------- numbers


def format_value(metric: str, value: float) -> str:
    """Format a value to about three significant digits, with the unit that ends the metric's name."""
    if metric.endswith(("_per_s", "_per_cpu_s")):
        return _scaled(value, ((1e6, "M/s"), (1e3, "k/s"), (1, "/s")))
    if metric.endswith("_us"):
        return _scaled(value, ((1e6, " s"), (1e3, " ms"), (1, " us")))
    if metric.endswith("_ms"):
        return _scaled(value, ((1e3, " s"), (1, " ms"), (1e-3, " us")))
    if metric.endswith("_bytes"):
        return _scaled(value, ((2**30, " GiB"), (2**20, " MiB"), (2**10, " KiB"), (1, " B")))
    if metric.endswith("_mb"):
        return f"{_digits(value)} MB"
    if metric.endswith("_percent"):
        return f"{_digits(value)} %"
    return _digits(value)


def _scaled(value: float, steps: Sequence[tuple[float, str]]) -> str:
    for size, unit in steps:
        if abs(value) >= size:
            return f"{_digits(value / size)}{unit}"
    size, unit = steps[-1]
    return f"{_digits(value / size)}{unit}"


def _digits(value: float) -> str:
    size = abs(value)
    if size >= 100 or value == int(value):
        return f"{value:.0f}"
    return f"{value:.1f}" if size >= 10 else f"{value:.2f}" if size >= 0.1 else f"{value:.2g}"


def spread(values: Sequence[float]) -> dict[str, Any]:
    return {
        "median": statistics.median(values),
        "min": min(values),
        "max": max(values),
        "values": list(values),
    }


def format_median(metric: str, values: Sequence[float]) -> str:
    return format_value(metric, statistics.median(values)) if values else "not measured"


def format_spread(metric: str, values: Sequence[float]) -> str:
    median_text = format_median(metric, values)
    if len(values) <= 1:
        return median_text
    return f"{median_text} ({format_value(metric, min(values))} - {format_value(metric, max(values))})"


# ---------------------------------------------------------------- Markdown


def markdown(
    results: Sequence[BenchResult], machine_info: Mapping[str, Any], summary: Sequence[str] = ()
) -> str:
    """Return the report: the machine, the lines of `summary`, the goals, and a table per benchmark."""
    lines = [
        f"Machine: {machine_info['cpu']}, {machine_info['cores']} cores, {machine_info['memory_gib']} GiB, "
        f"{machine_info['system']}, {machine_info['python']}, data on {machine_info['filesystem']}; "
        + ", ".join(f"{name} {version}" for name, version in machine_info["versions"].items())
        + f". The C extension is {'enabled' if machine_info['c_extension'] else 'not in use'}.",
        "",
        f"`{machine_info['command']}`. Values are medians (min - max). Ratios are computed within each repeat.",
        "",
        *summary,
    ]
    lines += _goals_table(results)
    for result in results:
        lines += _bench_section(result)
    return "\n".join(lines).rstrip() + "\n"


def _goals_table(results: Sequence[BenchResult]) -> list[str]:
    rows = [(result, goal) for result in results for goal in result.bench.goals]
    if not rows:
        return []
    lines = ["| Benchmark | Sync mode | Metric | Result | Goal | Status |", "|---|---|---|---|---|---|"]
    for result, goal in rows:
        values = goal.values(result.repeats)
        if values:
            measured = _goal_value(goal, values)
            met = "met" if goal.is_met(statistics.median(values)) else "**missed**"
            lines.append(
                f"| {result.bench.name} | {result.bench.sync} | {goal.title} | {measured} | {goal.bound} | {met} |"
            )
        else:
            lines.append(
                f"| {result.bench.name} | {result.bench.sync} | {goal.title} | - | {goal.bound} | not measured |"
            )
    return [*lines, ""]


def _goal_value(goal: Goal, values: Sequence[float]) -> str:
    is_ratio = goal.of is not None or goal.of_metric is not None
    return format_spread("" if is_ratio else goal.metric, values)


def _bench_section(result: BenchResult) -> list[str]:
    bench = result.bench
    lines = [f"### {bench.name}", ""]
    if bench.note:
        lines += [bench.note, ""]
    names = [one.name for one in bench.contestants if result.metrics_of(one.name)]
    metrics = list(dict.fromkeys(metric for name in names for metric in result.metrics_of(name)))
    if names:
        lines.append(
            f"| Contestant (repeats: {len(result.repeats)}) | Durability | " + " | ".join(metrics) + " |"
        )
        lines.append("|---" * (len(metrics) + 2) + "|")
    for name in names:
        cells = [result.values(name, metric) for metric in metrics]
        row = [
            format_spread(metric, values) if values else ""
            for metric, values in zip(metrics, cells, strict=True)
        ]
        lines.append(f"| {name} | {bench.contestant(name).store[bench.sync]} | " + " | ".join(row) + " |")
    for name, reason in result.skipped.items():
        lines.append(f"\nSkipped: {name}: {reason}")
    lines += [f"\nFailed: {failure}" for failure in result.failures]
    return [*lines, ""]


# ---------------------------------------------------------------- JSON


def as_json(results: Sequence[BenchResult], machine_info: Mapping[str, Any]) -> dict[str, Any]:
    return {"machine": dict(machine_info), "benches": [_bench_json(result) for result in results]}


def _bench_json(result: BenchResult) -> dict[str, Any]:
    bench = result.bench
    goals = []
    for goal in bench.goals:
        values = goal.values(result.repeats)
        entry: dict[str, Any] = {"what": goal.title, "goal": goal.bound}
        if values:
            entry |= {**spread(values), "met": goal.is_met(statistics.median(values))}
        goals.append(entry)
    return {
        "name": bench.name,
        "group": bench.group,
        "sync": bench.sync,
        "durability": {one.name: one.store[bench.sync] for one in bench.contestants},
        "params": dict(bench.params),
        "repeats": len(result.repeats),
        "contestants": {
            one.name: {
                metric: spread(result.values(one.name, metric)) for metric in result.metrics_of(one.name)
            }
            for one in bench.contestants
            if result.metrics_of(one.name)
        },
        "goals": goals,
        "probes": result.probes,
        "skipped": result.skipped,
        "failures": result.failures,
    }
