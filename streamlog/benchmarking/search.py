"""Search for the highest rate at which a 99th percentile holds, assuming that latency rises with the rate."""

from collections.abc import Callable
from math import inf
from typing import Final

from streamlog.benchmarking.figures import DriverLimitError, Trial
from streamlog.benchmarking.settings import RECORDS_MAX, RECORDS_MIN
from streamlog.client.report import rate_text
from streamlog.errors import BenchmarkError

RESOLUTION: Final = 0.05


def holds(trial: Trial, p99_ms: float) -> bool:
    """Return whether the pipeline kept up and met the latency target."""
    return not trial.overloaded and trial.latency is not None and trial.latency.p99_ms <= p99_ms


def estimate(measure_backlog: Callable[[int], Trial], seconds: float) -> float:
    """Return the throughput for a backlog that takes a good part of `seconds`."""
    count = 5 * RECORDS_MIN
    while True:
        try:
            rate = measure_backlog(count).achieved_rate
        except DriverLimitError:
            return count / seconds
        if count >= min(rate * seconds / 4, RECORDS_MAX / 10):
            return rate
        count = min(round(rate * seconds / 2), RECORDS_MAX // 10)


def highest_rate(measure: Callable[[float], Trial], guess: float, p99_ms: float, seconds: float) -> float:
    """Bisect between a rate that holds and one that does not.

    Raises:
        BenchmarkError: No rate holds, or every rate that the driver can reach does.
    """
    lowest, highest = RECORDS_MIN / seconds, RECORDS_MAX / seconds
    low, high, rate, best_ms = 0.0, inf, guess * 0.55, inf
    is_driver_limit = True
    while high > max(low * (1 + RESOLUTION), lowest) and low < highest:
        rate = min(max(float(f"{rate:.3g}"), lowest), highest)
        trial = _attempt(measure, rate)
        if trial is not None and holds(trial, p99_ms):
            low = rate
        else:
            high, is_driver_limit = rate, trial is None
            best_ms = min(best_ms, trial.latency.p99_ms if trial and trial.latency else inf)
        rate = low * 2 if high == inf else (low + high) / 2 if low else high / 4
    if is_driver_limit:
        raise DriverLimitError(
            f"the capacity is unknown: the 99th percentile held up to {rate_text(low)} records/s, and the driver "
            "cannot send faster; measure a backlog instead"
        )
    if not low:
        raise BenchmarkError(
            f"the pipeline did not keep up within p99_ms={p99_ms:g} at any rate down to {rate_text(lowest)} "
            f"records/s, and its best 99th percentile was {best_ms:,.1f} ms; raise p99_ms, or raise seconds to "
            "try lower rates"
        )
    return low


def _attempt(measure: Callable[[float], Trial], rate: float) -> Trial | None:
    try:
        return measure(rate)
    except DriverLimitError:
        return None
