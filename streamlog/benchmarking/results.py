"""The result of a benchmark: its trials, their summary, and the file that stores them."""

from pathlib import Path
from statistics import median
from typing import Annotated, NamedTuple

import msgspec

from streamlog.benchmarking.comparison import TOLERANCE, Comparison, change
from streamlog.benchmarking.figures import Trial
from streamlog.benchmarking.search import RESOLUTION, holds
from streamlog.benchmarking.settings import ACKS, Settings, check_number
from streamlog.client.recording import BUCKETS_PER_LOG
from streamlog.client.report import StepReport, rate_text, steps_text, text_table
from streamlog.errors import BenchmarkError
from streamlog.errors.wording import plural, readable
from streamlog.files import FilePath, open_binary
lazy from streamlog.benchmarking.page import render


class BenchmarkResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `benchmark_pipeline`. Print it for a summary.

    Attributes:
        name: The name of the pipeline.
        settings: The load and the cluster, under the names of the arguments.
        machine: The system, CPU count and Python version.
        trials: The figures of each run of the pipeline.
        capacities: For a search, the highest rate that each repeat found.
        notes: Anything that qualifies the figures, such as skipped records.
        replicas: The replication factor of the input topic.
        acks: The `acks` of the input and of outputs that are not transactional: `"all"`, `"1"` or `"0"`.
    """

    name: str
    settings: Settings
    machine: str
    trials: Annotated[tuple[Trial, ...], msgspec.Meta(min_length=1)]
    capacities: tuple[float, ...] = ()
    notes: tuple[str, ...] = ()
    replicas: int = 1
    acks: str = ACKS

    @property
    def records_per_second(self) -> float:
        """The median of the repeats: their capacity for a search, and otherwise their achieved rate."""
        return median(samples(self)["records/s"])

    @property
    def p99_ms(self) -> float | None:
        """The median of the repeats' 99th percentiles at a fixed rate, or `None` if it is unknown."""
        values = samples(self).get("p99 ms")
        return median(values) if values else None

    @property
    def overloaded(self) -> bool:
        """Whether the pipeline could not keep up with a fixed rate in at least half of the repeats."""
        count = sum(trial.overloaded for trial in self.trials)
        return self.settings.rate is not None and 2 * count >= len(self.trials)

    def save(self, path: FilePath) -> None:
        """Save the result as JSON.

        Args:
            path: The file to write.
        """
        Path(path).write_bytes(msgspec.json.format(msgspec.json.encode(self)) + b"\n")

    @staticmethod
    def load(path: FilePath) -> BenchmarkResult:
        """Read a saved result.

        Args:
            path: A file that `save` wrote.

        Returns:
            The result.

        Raises:
            BenchmarkError: The file has other contents.
        """
        try:
            with open_binary(path) as file:
                return msgspec.json.decode(file.read(), type=BenchmarkResult)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise BenchmarkError(f"{path} is not a saved pipeline benchmark: {error}") from error

    def compare(self, baseline: BenchmarkResult | FilePath, tolerance: float = TOLERANCE) -> Comparison:
        """Compare this result with an earlier one, allowing for the variation between their repeats.

        Args:
            baseline: The earlier result, or its file.
            tolerance: The slowdown that is accepted, as a fraction.

        Returns:
            The comparison. Use its `regressed` attribute to fail a test.

        Raises:
            BenchmarkError: The settings differ, or a result has only one repeat.
        """
        check_number("tolerance", tolerance)
        baseline = baseline if isinstance(baseline, BenchmarkResult) else self.load(baseline)
        for name, value in msgspec.structs.asdict(self.settings).items():
            if (earlier := getattr(baseline.settings, name)) != value:
                raise BenchmarkError(
                    f"cannot compare {name}={value!r} with the baseline's {name}={earlier!r}; use the same "
                    "settings, or save a new baseline"
                )
        old = samples(baseline)
        new = samples(self)
        if min(len(old["records/s"]), len(new["records/s"])) < 2:
            raise BenchmarkError(
                "cannot estimate the noise from one repeat; run both with at least 2 repeats"
            )
        resolution = RESOLUTION if self.capacities else 1 / BUCKETS_PER_LOG if self.settings.rate else 0
        changes = tuple(
            change(name, old[name], new[name], tolerance, resolution) for name in new if name in old
        )
        verdicts = {change.verdict for change in changes}
        notes = {
            f"the baseline is of {baseline.name}": baseline.name != self.name,
            f"the baseline is from another machine: {baseline.machine}": baseline.machine != self.machine,
            "the noise could hide a regression; use more repeats or longer trials": "inconclusive"
            in verdicts,
        }
        notes |= {f"only in the baseline: {note}": note not in self.notes for note in baseline.notes}
        notes |= dict.fromkeys(self.notes, True)
        return Comparison("regression" in verdicts, changes, tuple(note for note in notes if notes[note]))

    def write_html(self, path: FilePath) -> None:
        """Write a self-contained page with latency against rate and the time of each step.

        Args:
            path: The file to write.

        Raises:
            UnsupportedOperationError: The `ui` extra is not installed.
        """
        Path(path).write_text(render(self, _summary(self)), encoding="utf-8")

    def __str__(self) -> str:
        summary = _summary(self)
        sections = [
            f"{readable(self.name)}: {summary.headline}\n{readable(summary.conditions)}",
            text_table(summary.header, summary.rows),
            steps_text(summary.steps),
            "\n".join(f"note: {readable(note)}" for note in self.notes),
        ]
        return "\n\n".join(filter(None, sections))


def samples(result: BenchmarkResult) -> dict[str, list[float]]:
    """Return the value in each repeat of every figure that is known for all repeats."""
    found = {"records/s": list(result.capacities) or [trial.achieved_rate for trial in result.trials]}
    latencies = [trial.latency for trial in result.trials if trial.latency is not None]
    if result.settings.rate is not None and len(latencies) == len(result.trials):
        found["p50 ms"] = [latency.p50_ms for latency in latencies]
        found["p99 ms"] = [latency.p99_ms for latency in latencies]
    return found


class Summary(NamedTuple):
    """The contents that the text and the page have in common."""

    headline: str
    conditions: str
    header: tuple[str, ...]
    rows: list[tuple[str | float | None, ...]]
    steps: tuple[StepReport, ...]
    """The steps of the trial that is closest to the headline's rate."""


def _summary(result: BenchmarkResult) -> Summary:
    settings = result.settings
    rate = result.records_per_second
    rates = samples(result)["records/s"]
    headline = f"{rate_text(rate)} records/s"
    if settings.p99_ms is not None:
        headline += f" is the highest rate with a p99 within {settings.p99_ms:g} ms"
    elif settings.rate is None:
        headline += f" for a backlog of {settings.backlog:,} records"
    elif result.overloaded:
        headline = f"overloaded at {rate_text(settings.rate)} records/s; it achieved {headline}"
    elif result.p99_ms is not None:
        headline += f" with a p99 of {result.p99_ms:,.1f} ms"
    conditions = (
        f"median of {plural(len(rates), 'repeat')} ({rate_text(min(rates))} to {rate_text(max(rates))} "
        f"records/s), {plural(settings.partitions, 'partition')}, sync={settings.sync}, "
        f"{plural(settings.brokers, 'broker')}, {plural(result.replicas, 'replica')}, acks={result.acks}"
    )
    if settings.fault:
        pause_ms = max(trial.longest_pause_ms or 0 for trial in result.trials)
        lost, repeated = (sum(getattr(t, name) for t in result.trials) for name in ("lost", "repeated"))
        headline += f"; longest pause {pause_ms:,.0f} ms, {lost:,} lost, {repeated:,} repeated"
        headline += f" in {plural(len(result.trials), 'trial')} with a fault"
    header = ("rate", "offered/s", "achieved/s", "p50 ms", "p99 ms", "max ms", "max lag", "outcome")
    rows = [
        _row(trial, settings.p99_ms) for trial in sorted(result.trials, key=lambda trial: trial.rate or 0)
    ]
    typical = min(reversed(result.trials), key=lambda trial: abs((trial.rate or trial.achieved_rate) - rate))
    return Summary(headline, conditions, header, [] if settings.backlog else rows, typical.steps)


def _row(trial: Trial, p99_ms: float | None) -> tuple[str | float | None, ...]:
    latency = trial.latency
    return (
        *(rate_text(rate or 0) for rate in (trial.rate, trial.offered_rate, trial.achieved_rate)),
        *([None] * 3 if latency is None else (latency.p50_ms, latency.p99_ms, latency.max_ms)),
        trial.max_lag,
        "overloaded" if trial.overloaded else "above target" if p99_ms and not holds(trial, p99_ms) else "ok",
    )
