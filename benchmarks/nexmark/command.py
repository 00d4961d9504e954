"""The `python -m benchmarks nexmark [QUERY ...]` command, which prints its results as Markdown tables."""

import argparse
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.common import compile_bytecode
from benchmarks.harness import UnavailableError
from benchmarks.nexmark import flink, running, tables
from benchmarks.nexmark.checking import Checker
from benchmarks.nexmark.generator import TIMESTAMPS, Workload
from benchmarks.nexmark.inputs import PARTITIONS_MAX, Inputs
from benchmarks.nexmark.processes import FailedError
from benchmarks.nexmark.queries import QUERIES
from benchmarks.nexmark.tables import Outcome

MEMORY_FACTOR = 10


def main(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    compile_bytecode()
    workloads = [Workload(options.events, options.rate, options.seed, form) for form in options.timestamps]
    with TemporaryDirectory(prefix="streamlog-nexmark-", dir=options.scratch) as scratch:
        options.scratch = Path(scratch)
        if options.memory:
            return _compare_memory(workloads[0], options)
        if options.flink:
            try:
                flink.class_path()
            except UnavailableError as error:
                _log(f"skipping Flink: {error}")
                options.flink = False
        try:
            outcomes = [outcome for workload in workloads for outcome in _run_queries(workload, options)]
        except KeyboardInterrupt:
            _log("interrupted; the table has the queries that finished")
            return 130
    return int(any(outcome.has_failed for outcome in outcomes))


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks nexmark",
        description="Run the Nexmark queries as persistent SQL queries, check them with DuckDB, and compare "
        "their speed and memory with Apache Flink's.",
    )
    add = parser.add_argument
    add("queries", nargs="*", metavar="QUERY", help="q0 to q22, or q3_tables (default: all)")
    add("--events", type=int, default=1_000_000, help="number of events (default: %(default)s)")
    add("--rate", type=int, default=10_000, help="events per second of event time (default: %(default)s)")
    add("--seed", type=int, default=0, help="random seed of the events")
    add("--timestamps", choices=TIMESTAMPS, help="use only ISO 8601 or epoch milliseconds (default: both)")
    add("--repeats", type=int, default=3, help="runs of each query (default: %(default)s)")
    add("--partitions", type=int, default=1, help="partitions of each topic (default: %(default)s)")
    add("--no-flink", dest="flink", action="store_false", help="do not run Flink")
    add("--no-check", dest="check", action="store_false", help="do not compare the results with DuckDB's")
    add("--cache", type=Path, help="directory for generated events (default: in the user's cache)")
    add("--scratch", type=Path, help="directory for temporary files (default: the system's)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--kill", action="store_true", help="kill each query part-way with SIGKILL, restart it and check it")
    add("--profile", action="store_true", help="print where each query spends its CPU time")
    add(
        "--memory",
        action="store_true",
        help=f"compare the memory of the queries with bounded state at EVENTS and {MEMORY_FACTOR} times as many",
    )
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.queries if name not in QUERIES]:
        parser.error(f"unknown query {unknown[0]!r}; the queries are q0 to q22, and q3_tables")
    if (
        min(options.events, options.rate, options.repeats) < 1
        or not 1 <= options.partitions <= PARTITIONS_MAX
    ):
        parser.error(
            f"--events, --rate and --repeats must be positive, and --partitions from 1 to {PARTITIONS_MAX}"
        )
    if options.kill or options.profile or options.memory:
        options.flink, options.repeats = False, 1
    options.timestamps = [options.timestamps] if options.timestamps else list(TIMESTAMPS)
    return options


def _log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def _run_queries(workload: Workload, options: argparse.Namespace) -> list[Outcome]:
    """Run the queries on one workload, and print their table."""
    inputs, outcomes = Inputs(workload, options.cache), []
    try:
        for name in options.queries or QUERIES:
            outcomes.append(_run(name, inputs, options))
            _log(tables.row(outcomes[-1], workload.events, options.flink))
    finally:
        print(tables.table(outcomes, workload, options.partitions, options.flink), end="\n\n", flush=True)
    return outcomes


def _run(name: str, inputs: Inputs, options: argparse.Namespace) -> Outcome:
    """Run a query in streamlog and in Flink alternately, so that both see the same changes in the machine's speed."""
    outcome = Outcome(name)
    with ExitStack() as stack:
        peer = None
        if options.flink:
            peer = stack.enter_context(closing(flink.WarmFlink(name, inputs, options.scratch)))
        for _ in range(options.repeats):
            try:
                if peer is not None:
                    outcome.flink.append(peer.measure())
            except FailedError as error:
                _log(f"{name} failed in Flink: {str(error).splitlines()[0]}")
                outcome.notes.append("fails in Flink")
                peer = None
            try:
                _run_streamlog(outcome, inputs, options)
            except FailedError as error:
                _log(f"{name} failed: {error}")
                outcome.notes.append("FAILED")
                outcome.has_failed = True
                break
    return outcome


def _run_streamlog(outcome: Outcome, inputs: Inputs, options: argparse.Namespace) -> None:
    """Run a query once. Check the result of its first run."""
    name = outcome.name
    with TemporaryDirectory(dir=options.scratch) as temporary:
        directory = Path(temporary) / "cluster"
        inputs.copy_cluster(options.partitions, directory)
        if options.profile:
            print(f"{name}: {running.profile(name, directory)}\n", flush=True)
        elif options.kill:
            outcome.notes.append(f"killed at {running.kill(name, directory):.0%}")
            running.measure(name, directory)
        else:
            outcome.streamlog.append(running.measure(name, directory))
        if options.check and len(outcome.streamlog) <= 1:
            with closing(Checker(inputs.database())) as checker:
                if problem := checker.problem(QUERIES[name], running.result(name, directory)):
                    raise FailedError(f"wrong result: {problem}")
            outcome.notes.append("matches DuckDB")


def _compare_memory(workload: Workload, options: argparse.Namespace) -> int:
    workloads = [workload, workload._replace(events=MEMORY_FACTOR * workload.events)]
    options.check = has_failed = False
    print(tables.header(["Query", *(f"Memory at {size.events:,} events" for size in workloads), "Ratio"]))
    for name in options.queries or [name for name, query in QUERIES.items() if query.is_bounded]:
        outcomes = [_run(name, Inputs(size, options.cache), options) for size in workloads]
        if any(outcome.has_failed for outcome in outcomes):
            has_failed = True
            continue
        few_mb, many_mb = (outcome.streamlog[0].memory_mb for outcome in outcomes)
        cells = [name, f"{few_mb:.0f} MB", f"{many_mb:.0f} MB", f"{many_mb / max(few_mb, 1):.2f}"]
        print(tables.line(cells), flush=True)
    return int(has_failed)
