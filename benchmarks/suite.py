"""The list of all benchmarks, in report order."""

from benchmarks import (
    bulk_data,
    connector_databases,
    connector_files,
    connector_search,
    disk,
    durability,
    first_record,
    headline,
    honker_paths,
    latency,
    listener,
    mirrors,
    queues,
    read_layouts,
    replication,
    scale,
    sql,
    sql_pull,
    sql_scan,
    startup,
    streams,
    streams_state,
    streams_workers,
    throughput,
    transactions,
    web_service,
    web_writes,
)
from benchmarks.harness import Bench

MODULES = (
    headline,
    throughput,
    durability,
    latency,
    scale,
    startup,
    first_record,
    disk,
    replication,
    transactions,
    web_service,
    web_writes,
    read_layouts,
    listener,
    mirrors,
    queues,
    honker_paths,
    streams,
    streams_state,
    streams_workers,
    sql,
    sql_pull,
    sql_scan,
    connector_databases,
    connector_files,
    connector_search,
    bulk_data,
)
BENCHES: list[Bench] = [bench for module in MODULES for bench in module.BENCHES]
GROUPS: list[str] = list(dict.fromkeys(bench.group for bench in BENCHES))


def find_bench(name: str) -> Bench:
    for bench in BENCHES:
        if bench.name == name:
            return bench
    raise LookupError(
        f"unknown benchmark {name!r}; valid benchmarks: {', '.join(bench.name for bench in BENCHES)}"
    )


def _selects(word: str, bench: Bench) -> bool:
    return word == bench.group if word in GROUPS else word in bench.name


def select(words: list[str]) -> list[Bench]:
    """Return the benchmarks selected by `words`. Each is a group, part of a benchmark's name, or "all"."""
    if not words or "all" in words:
        return list(BENCHES)
    chosen = [bench for bench in BENCHES if any(_selects(word, bench) for word in words)]
    for word in words:
        if not any(_selects(word, bench) for bench in BENCHES):
            raise LookupError(
                f"{word!r} matches no group or benchmark name; valid groups: {', '.join(GROUPS)}"
            )
    return chosen
