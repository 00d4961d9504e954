"""The checks of the month. Each returns a list of problems."""

import re
from collections import Counter
from statistics import median_low

GROWTH_ALLOWED = {"objects": 2_000, "malloc bytes": 200_000, "threads": 0, "descriptors": 0}
"""By how much a measurement may rise from each third of the days to the next, which is 6,000 orders later.

Latency histograms are still filling, and can take about half of this.
"""

EXPECTED_WARNINGS = (
    "the payment provider did not respond",
    "the mail server did not respond",
    r"the card for order \d+ was declined",
    "standing by to take over",
    "(retries|dead letters) in the last minute",
)


def differences(subject, expected, actual, may_repeat=False):
    """Compare two collections of rows, in any order."""
    expected = Counter(expected)
    actual = Counter(actual)
    missing = list((expected - actual).elements())
    surplus = [row for row in (actual - expected).elements() if not (may_repeat and row in expected)]
    return [
        f"{subject}: {len(rows)} {kind}, such as {rows[:3]}"
        for kind, rows in (("missing", missing), ("surplus", surplus))
        if rows
    ]


def growth(subject, values, allowed):
    """Report daily measurements that do not level off.

    A leak raises each third of the days above the previous one. A single step, as when a standby takes over,
    raises only one. Medians ignore a day on which the process happened to be busy.
    """
    length = len(values) // 3
    assert length >= 3, f"{subject}: too few measurements"
    first = median_low(values[:length])
    second = median_low(values[length:-length])
    third = median_low(values[-length:])
    if min(second - first, third - second) > allowed:
        return [f"{subject} did not level off: {values}"]
    return []


def unexpected_warnings(lines, also_expected=()):
    patterns = [*EXPECTED_WARNINGS, *also_expected]
    return [line for line in lines if not any(re.search(pattern, line) for pattern in patterns)]
