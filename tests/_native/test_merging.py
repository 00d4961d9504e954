"""The C extension's ordering of records by time matches the Python implementation."""

from __future__ import annotations

import random

import pytest

from streamlog._native import speedups
from streamlog.streams.rows import batch as rows
from streamlog.streams.tasks import intake

pytestmark = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")


def times(rng):
    return [2**40 + rng.randrange(12) for _ in range(rng.randrange(30))]


def test_running_max(monkeypatch):
    monkeypatch.setattr(rows, "_running_max", None)
    rng = random.Random(1)
    for first in (-1, 2**40 + 5, 2**50) * 50:
        given = times(rng)
        before = list(given)
        assert speedups.running_max(given, first) == rows.running_max(given, first)
        assert given == before
    assert speedups.running_max([1, 2**70], 0) is speedups.running_max([1, None], 0) is None


def test_merged_places(monkeypatch):
    monkeypatch.setattr(intake, "_merged_places", None)
    rng = random.Random(2)
    for count in list(range(17)) * 10:
        lists = tuple(sorted(times(rng)) for _ in range(count))
        assert speedups.merged_places(lists) == intake.merged_places(lists)
    for lists in (([1],) * 17, ([1], [2, 2**70]), ([1], [None]), ([1], (2,))):
        assert speedups.merged_places(lists) is None
