"""Compare the repeats of two benchmarks, with Welch's confidence interval for the difference of their logarithms."""

from collections.abc import Sequence
from math import exp, expm1, log, log1p, sqrt
from statistics import fmean, variance
from typing import Final

import msgspec

from streamlog.client.report import text_table
from streamlog.errors.wording import readable

TOLERANCE: Final = 0.1
_STUDENT: Final = {1: 12.71, 2: 4.30, 3: 3.18, 4: 2.78, 5: 2.57, 6: 2.45, 8: 2.31, 12: 2.18, 30: 2.04}
"""The two-sided 95% quantiles of the t-distribution, by degrees of freedom."""


class Change(msgspec.Struct, frozen=True):
    """The change of one figure.

    Attributes:
        figure: Its name and unit.
        before: The geometric mean of the baseline's repeats.
        after: That of the new repeats.
        slowdown: The relative increase in latency or in time per record, such as 0.2.
        noise: The margin of error of the slowdown, at 95% confidence.
        verdict: `"regression"` or `"improvement"` if the change exceeds both the tolerance and the noise,
            `"inconclusive"` if the noise could hide a regression, and otherwise `"no regression"`.
    """

    figure: str
    before: float
    after: float
    slowdown: float
    noise: float
    verdict: str


class Comparison(msgspec.Struct, frozen=True):
    """The differences between a benchmark and its baseline. Print it for a summary.

    Attributes:
        regressed: Whether any figure is a regression.
        changes: The change of each figure.
        notes: Anything that qualifies the comparison.
    """

    regressed: bool
    changes: tuple[Change, ...]
    notes: tuple[str, ...]

    def __str__(self) -> str:
        rows = [
            (
                change.figure,
                change.before,
                change.after,
                f"{change.slowdown:+.1%}",
                f"{change.noise:.1%}",
                change.verdict,
            )
            for change in self.changes
        ]
        table = text_table(("figure", "baseline", "now", "slowdown", "noise", "verdict"), rows)
        return "\n".join([table, *(f"note: {readable(note)}" for note in self.notes)])


def change(
    figure: str, before: Sequence[float], after: Sequence[float], tolerance: float, resolution: float
) -> Change:
    """Compare two or more samples on each side. Lower is better for figures in ms, and higher for rates."""
    old, new = ([log(max(value, 1e-9)) for value in side] for side in (before, after))
    slowdown = (fmean(new) - fmean(old)) * (1 if figure.endswith(" ms") else -1)
    noise, allowed = max(_margin(old, new), log1p(resolution)), log1p(tolerance)
    if abs(slowdown) > max(noise, allowed):
        verdict = "regression" if slowdown > 0 else "improvement"
    else:
        verdict = "inconclusive" if slowdown + noise > allowed else "no regression"
    return Change(figure, exp(fmean(old)), exp(fmean(new)), expm1(slowdown), expm1(noise), verdict)


def _margin(old: list[float], new: list[float]) -> float:
    first, second = variance(old) / len(old), variance(new) / len(new)
    if not first + second:
        return 0.0
    degrees = round((first + second) ** 2 / (first**2 / (len(old) - 1) + second**2 / (len(new) - 1)))
    return _STUDENT[max(known for known in _STUDENT if known <= degrees)] * sqrt(first + second)
