"""The `python -m benchmarks nexmark [QUERY ...]` command, which prints its results as a Markdown table."""

from __future__ import annotations

import argparse
import statistics
import sys
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.harness import UnavailableError
from benchmarks.nexmark import flink, running
from benchmarks.nexmark.checking import Checker
from benchmarks.nexmark.generator import Workload
from benchmarks.nexmark.inputs import PARTITIONS_MAX, Inputs
from benchmarks.nexmark.processes import FailedError, Measurement
from benchmarks.nexmark.queries import QUERIES

MEMORY_FACTOR = 10


@dataclass
class Outcome:
    """The results of one query."""

    name: str
    streamlog: Measurement | None = None
    flink: Measurement | None = None
    notes: list[str] = field(default_factory=list)
    has_failed: bool = False

    @property
    def ratio(self) -> float | None:
        """streamlog's rate divided by warm Flink's. With very few events, Flink's time is lost in the noise."""
        if self.streamlog is None or self.flink is None or self.flink.work_s <= 0:
            return None
        return self.flink.work_s / self.streamlog.work_s


def main(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    inputs = Inputs(Workload(options.events, options.rate, options.seed), options.cache)
    with TemporaryDirectory(prefix="streamlog-nexmark-", dir=options.scratch) as scratch:
        options.scratch = Path(scratch)
        if options.memory:
            return _compare_memory(inputs, options)
        if options.flink:
            try:
                flink.class_path()
            except UnavailableError as error:
                _log(f"skipping Flink: {error}")
                options.flink = False
        outcomes: list[Outcome] = []
        try:
            for name in options.queries or QUERIES:
                outcomes.append(_run(name, inputs, options))
                _log(_line(_cells(outcomes[-1], options)))
        except KeyboardInterrupt:
            _log("interrupted; reporting the queries that finished")
            print(_table(outcomes, options))
            return 130
    print(_table(outcomes, options))
    return int(any(outcome.has_failed for outcome in outcomes))


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks nexmark",
        description="Run the Nexmark queries as persistent SQL queries, check them with DuckDB, and compare "
        "their CPU time and memory with Apache Flink's.",
    )
    add = parser.add_argument
    add("queries", nargs="*", metavar="QUERY", help="q0 to q22 (default: all)")
    add("--events", type=int, default=1_000_000, help="number of events (default: %(default)s)")
    add("--rate", type=int, default=10_000, help="events per second of event time (default: %(default)s)")
    add("--seed", type=int, default=0, help="random seed of the events")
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
        parser.error(f"unknown query {unknown[0]!r}; the queries are q0 to q22")
    if min(options.events, options.rate) < 1 or not 1 <= options.partitions <= PARTITIONS_MAX:
        parser.error(f"--events and --rate must be positive, and --partitions from 1 to {PARTITIONS_MAX}")
    options.flink &= not (options.kill or options.profile)
    return options


def _log(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def _run(name: str, inputs: Inputs, options: argparse.Namespace) -> Outcome:
    outcome = Outcome(name)
    try:
        _run_streamlog(outcome, inputs, options)
    except FailedError as error:
        _log(f"{name} failed: {error}")
        outcome.notes.append("FAILED")
        outcome.has_failed = True
    if options.flink:
        try:
            outcome.flink = flink.measure(name, inputs.lines(), options.scratch)
        except FailedError as error:
            _log(f"{name} failed in Flink: {str(error).splitlines()[0]}")
            outcome.notes.append("fails in Flink")
    return outcome


def _run_streamlog(outcome: Outcome, inputs: Inputs, options: argparse.Namespace) -> None:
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
            outcome.streamlog = running.measure(name, directory)
        if options.check:
            with closing(Checker(inputs.database())) as checker:
                if problem := checker.problem(QUERIES[name], running.result(name, directory)):
                    raise FailedError(f"wrong result: {problem}")
            outcome.notes.append("matches DuckDB")


def _compare_memory(inputs: Inputs, options: argparse.Namespace) -> int:
    more = Inputs(inputs.workload._replace(events=MEMORY_FACTOR * options.events), options.cache)
    options.check = options.flink = has_failed = False
    print(
        _header(["Query", *(f"Memory at {one.workload.events:,} events" for one in (inputs, more)), "Ratio"])
    )
    for name in options.queries or [name for name, query in QUERIES.items() if query.is_bounded]:
        few, many = (_run(name, one, options).streamlog for one in (inputs, more))
        if few is None or many is None:
            has_failed = True
            continue
        sizes = [f"{one.memory_mb:.0f} MB" for one in (few, many)]
        print(_line([name, *sizes, f"{many.memory_mb / max(few.memory_mb, 1):.2f}"]), flush=True)
    return int(has_failed)


# -- the table ---------------------------------------------------------------------------------------------


def _line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _header(titles: Sequence[str]) -> str:
    return f"{_line(titles)}\n{'|---' * len(titles)}|"


def _figures(measurement: Measurement | None, events: int) -> tuple[str, str, str]:
    if measurement is None:
        return "", "", ""
    work_s, total_s, memory_mb = measurement
    return f"{events / work_s / 1000:,.0f}k" if work_s > 0 else "", f"{total_s:.1f} s", f"{memory_mb:.0f} MB"


def _cells(outcome: Outcome, options: argparse.Namespace) -> list[str]:
    figures = list(_figures(outcome.streamlog, options.events))
    if options.flink:
        pairs = zip(figures, _figures(outcome.flink, options.events), strict=True)
        figures = [one for pair in pairs for one in pair]
        figures.insert(2, "" if outcome.ratio is None else f"{outcome.ratio:.2f}")
    return [f"{outcome.name}, {QUERIES[outcome.name].title}", *figures, "; ".join(outcome.notes)]


def _table(outcomes: Sequence[Outcome], options: argparse.Namespace) -> str:
    titles = ["Events per CPU second", "Total CPU time", "Peak memory"]
    if options.flink:
        titles = [
            titles[0],
            f"Flink {flink.VERSION}, warm",
            "Ratio",
            titles[1],
            "Flink's",
            titles[2],
            "Flink's",
        ]
    lines = [f"Events: {options.events:,}. Partitions: {options.partitions}.", ""]
    lines += [_header(["Query", *titles, "Result"]), *(_line(_cells(one, options)) for one in outcomes)]
    if ratios := {one.name: one.ratio for one in outcomes if one.ratio is not None}:
        lowest = min(ratios, key=ratios.__getitem__)
        mean = statistics.geometric_mean(ratios.values())
        lines += [
            "",
            f"Geometric mean of {len(ratios)} ratios: {mean:.2f}. Lowest: {ratios[lowest]:.2f} ({lowest}).",
        ]
    return "\n".join(lines)
