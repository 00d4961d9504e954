"""Compute the figures of one trial from the times at which its records were due, sent and finished."""

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile
from math import inf
from statistics import median
from typing import Final

import msgspec

from streamlog.client.recording import Distribution
from streamlog.client.report import Latency, StepReport, rate_text
from streamlog.errors import BenchmarkError

SHORTFALL: Final = 0.05
"""A rate counts as reached unless it is missed by more than this share."""
JITTER_SECONDS: Final = 0.05
"""The delay of the driver that a busy machine can cause at any rate."""
GROWTH_SECONDS_MIN: Final = 0.04
"""A smaller rise in latency between the halves of a trial can be noise."""
PERCENTILE_RECORDS: Final = 100


class DriverLimitError(BenchmarkError):
    """The driver, and not the pipeline, limited a trial."""


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """The figures of one run of a pipeline. Rates are in records per second.

    Attributes:
        records: The number of input records, without the warm-up.
        rate: The scheduled rate, or `None` for a backlog.
        offered_rate: The rate at which the driver sent the records, or `None` for a backlog.
        achieved_rate: The rate at which the pipeline finished them.
        latency: The time from each record's scheduled time until the last stage finished it. It is `None` for
            a backlog, and if records were still waiting `timeout` seconds after the last one was sent.
        max_lag: The highest number of records that were due but not finished.
        overloaded: Whether the pipeline could not keep up. Latency then depends on the length of the trial.
        steps: The work of each step, including the warm-up. The steps of a command are unknown.
        notes: Anything that qualifies the figures.
        longest_pause_ms: The longest time after the fault in which an input partition had records waiting and none
            was finished. This and the next two are `None` without a fault.
        lost: The number of inputs and outputs that were written successfully, but are missing at the end, and of
            inputs that a command has committed without their `output`. Inputs that are only waiting are an error.
        repeated: The number of extra copies in the input and `output`, and of records that a handler received
            again outside a transaction, also for a retry.
    """

    records: int
    rate: float | None = None
    offered_rate: float | None = None
    achieved_rate: float
    latency: Latency | None = None
    max_lag: int
    overloaded: bool = False
    steps: tuple[StepReport, ...] = ()
    notes: tuple[str, ...] = ()
    longest_pause_ms: float | None = None
    lost: int | None = None
    repeated: int | None = None


def backlog_figures(count: int, sent: float, finished: float) -> Trial:
    """Summarize a backlog. Times are in seconds since the pipeline could begin to read it."""
    if sent > max(finished / 2, JITTER_SECONDS):
        raise DriverLimitError(
            f"the driver took {sent:.3f} s to write the backlog, and the pipeline finished after {finished:.3f} s, "
            "so the figure would be that of the driver; measure at a fixed rate instead"
        )
    is_short = finished < 2 * JITTER_SECONDS
    notes = ("the backlog took less than 0.1 s, so fixed costs lower the rate; use a larger one",) * is_short
    return Trial(records=count, achieved_rate=count / finished, max_lag=count, notes=notes)


def rate_figures(rate: float, sent: Sequence[float], finished: Sequence[float], ended: float) -> Trial:
    """Summarize a trial at a fixed rate.

    Times are in seconds since the first record was due. The trial lasted until `ended`, and records that were
    not finished by then have the time infinity.
    """
    count, seconds = len(sent), len(sent) / rate
    delays = [time - number / rate for number, time in enumerate(sent)]
    offered = count / (seconds + delays[-1])
    if median(delays[count // 2 :]) > max(SHORTFALL * seconds, JITTER_SECONDS):
        raise DriverLimitError(
            f"the driver cannot send {rate_text(rate)} records/s here: it reached {rate_text(offered)}, and was "
            f"up to {max(delays):.2f} s late; use a lower rate, a backlog or a less busy machine"
        )
    ordered = sorted(finished)
    max_lag = max(number + 1 - bisect_right(ordered, number / rate) for number in range(count))
    notes = []
    if offered < (1 - SHORTFALL) * rate:
        notes.append("in some trials, the driver was late, so the offered rate is below the scheduled one")
    if ordered[-1] == inf:
        latency, achieved, overloaded = None, bisect_right(ordered, ended) / ended, True
        notes.append("latency is unknown where records were still waiting at the timeout")
    else:
        waits = [time - number / rate for number, time in enumerate(finished)]
        # The shortest wait may be a constant delay or part of a queue, so this rate is an upper bound.
        latency, possible = _latency(waits), min(offered, count / (ordered[-1] - min(waits) + 1 / rate))
        overloaded = _is_overloaded(possible / offered, waits, seconds)
        achieved = min(possible, _observed_rate(ordered, seconds))
        if not overloaded and achieved < (1 - SHORTFALL) * possible:
            notes.append(
                "in some trials, the records finished in too few batches to rule out overload, and the achieved "
                "rate is a lower bound; increase seconds or commit more often"
            )
        if _latency(delays).p99_ms > max(2, latency.p99_ms / 2):
            notes.append("in some trials, the driver's own delay was more than half of the 99th percentile")
        if not overloaded and latency.p50_ms / 1_000 > seconds / 4:
            notes.append("some trials were too short for their latency to reveal overload; increase seconds")
        if count < PERCENTILE_RECORDS:
            notes.append(f"with fewer than {PERCENTILE_RECORDS} records, the 99th percentile is the maximum")
    return Trial(
        records=count,
        rate=rate,
        offered_rate=offered,
        achieved_rate=achieved,
        latency=latency,
        max_lag=max_lag,
        overloaded=overloaded,
        notes=tuple(notes),
    )


def rate_figures_with_fault(
    rate: float, sent: Sequence[float], finished: Mapping[int, float], ended: float
) -> Trial:
    """Summarize a trial at a fixed rate that had a fault halfway through. `finished` omits the lost records.

    An outage delays the driver and the pipeline alike, so only records finished before it show whether they keep up.
    """
    early = [finished.get(n, n / rate) for n in range(len(sent) * 2 // 5)]
    unaffected = list(takewhile(lambda time: time <= sent[len(sent) // 2], early))
    early = unaffected if len(unaffected) > 1 else early
    trial = rate_figures(rate, sent[: len(early)], early, ended)
    ordered, waits = sorted(finished.values()), [time - number / rate for number, time in finished.items()]
    last = max(len(sent) / rate, *ordered[-1:], 0)
    return msgspec.structs.replace(
        trial,
        records=len(sent),
        achieved_rate=bisect_right(ordered, ended) / (ended if last == inf else last),
        latency=_latency(waits) if waits and last < inf else None,
        max_lag=max((due - bisect_right(ordered, n / rate) for due, n in enumerate(finished, 1)), default=0),
        overloaded=trial.overloaded or last == inf,
        notes=(),
    )


def _observed_rate(ordered: list[float], seconds: float) -> float:
    """Return the rate that the sorted finishing times prove.

    The time until the first record finished is left out only if the others are spread over enough time to
    show a rate. A single late commit does not reveal how long the work took.
    """
    count, span = len(ordered), ordered[-1] - ordered[0]
    after_first = (count - bisect_right(ordered, ordered[0])) / span if span >= seconds / 2 else 0
    return max(count / ordered[-1], after_first)


def _is_overloaded(share: float, waits: list[float], seconds: float) -> bool:
    """Decide whether the pipeline fell behind, given the share of the offered rate that it achieved.

    Periodic commits also delay the last records a little, but only a growing queue raises the latency. This
    uses the mean, because the queue may be in just one partition.
    """
    half = len(waits) // 2
    growth = (sum(waits[-half:]) - sum(waits[:half])) / half
    is_growing = growth > max(GROWTH_SECONDS_MIN, SHORTFALL * seconds / 4)
    return share < 2 / 3 or (share < 1 - SHORTFALL and is_growing)


def _latency(seconds: Iterable[float]) -> Latency:
    distribution = Distribution()
    distribution.add_all(max(0, int(value * 1e9)) for value in seconds)
    latency = distribution.latency()
    assert latency is not None
    return latency
