"""Summarize the runs of the Nexmark queries as Markdown tables."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field

from benchmarks.nexmark import flink
from benchmarks.nexmark.generator import TIMESTAMPS, Workload
from benchmarks.nexmark.processes import Measurement
from benchmarks.nexmark.queries import QUERIES

CLOCKS = {"work_s": "CPU time", "elapsed_s": "elapsed time"}


@dataclass
class Outcome:
    """The results of one query, with a measurement of each system for each run."""

    name: str
    streamlog: list[Measurement] = field(default_factory=list)
    flink: list[Measurement] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    has_failed: bool = False

    def ratios(self, clock: str) -> list[float]:
        """Return streamlog's rate divided by warm Flink's, for each run.

        The list is empty if a run failed, or if Flink's time is lost in the noise because there are few events.
        """
        if self.has_failed or len(self.flink) != len(self.streamlog):
            return []
        pairs = zip(self.streamlog, self.flink, strict=True)
        ratios = [getattr(peer, clock) / getattr(own, clock) for own, peer in pairs]
        return ratios if min(ratios, default=0) > 0 else []


def line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def header(titles: Sequence[str]) -> str:
    return f"{line(titles)}\n{'|---' * len(titles)}|"


def row(outcome: Outcome, events: int, has_flink: bool) -> str:
    """Return the line of a query in `table`."""
    figures = list(_figures(outcome.streamlog, events))
    if has_flink:
        figures = [
            cell for pair in zip(figures, _figures(outcome.flink, events), strict=True) for cell in pair
        ]
        figures[2:2] = [_with_range(outcome.ratios(clock)) for clock in CLOCKS]
    return line([f"{outcome.name}, {QUERIES[outcome.name].title}", *figures, "; ".join(outcome.notes)])


def table(outcomes: Sequence[Outcome], workload: Workload, partitions: int, has_flink: bool) -> str:
    """Return the medians of each query, and the geometric means of the ratios."""
    titles = ["Events per CPU second", "Total CPU time", "Peak memory"]
    if has_flink:
        ratios = [f"Ratio by {name}" for name in CLOCKS.values()]
        titles = [
            titles[0],
            f"Flink {flink.VERSION}, warm",
            *ratios,
            titles[1],
            "Flink's",
            titles[2],
            "Flink's",
        ]
    lines = [
        f"Events: {workload.events:,}. Partitions: {partitions}. Timestamps: {TIMESTAMPS[workload.timestamps]}.",
        "",
        header(["Query", *titles, "Result"]),
        *(row(outcome, workload.events, has_flink) for outcome in outcomes),
        "",
    ]
    for clock, name in CLOCKS.items():
        if by_query := {outcome.name: ratios for outcome in outcomes if (ratios := outcome.ratios(clock))}:
            means = list(map(statistics.geometric_mean, zip(*by_query.values(), strict=True)))
            lowest, query = min((statistics.median(ratios), query) for query, ratios in by_query.items())
            lines.append(
                f"By {name}, the geometric mean of {len(by_query)} ratios is {_with_range(means)}. "
                f"Lowest: {lowest:.2f} ({query})."
            )
    return "\n".join(lines)


def _with_range(ratios: Sequence[float]) -> str:
    if len(ratios) < 2:
        return f"{ratios[0]:.2f}" if ratios else ""
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} - {max(ratios):.2f})"


def _figures(runs: Sequence[Measurement], events: int) -> tuple[str, str, str]:
    if not runs:
        return "", "", ""
    work_s, _, total_s, memory_mb = map(statistics.median, zip(*runs, strict=True))
    return f"{events / work_s / 1000:,.0f}k" if work_s > 0 else "", f"{total_s:.1f} s", f"{memory_mb:.0f} MB"
