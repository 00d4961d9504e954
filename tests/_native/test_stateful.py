"""The C extension's loop for joins matches the Python implementation."""

from __future__ import annotations

import random

import pytest

from streamlog._native import speedups
from streamlog.streams.steps.joins import candidates
from streamlog.streams.tasks.deadlines import FOREVER
from streamlog.streams.tasks.join_buffer import BufferedRecord

pytestmark = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")


@pytest.mark.parametrize("seed", range(30))
def test_join_candidates(monkeypatch, seed):
    monkeypatch.setattr(candidates, "_join_candidates", None)
    rng = random.Random(seed)
    limits = [[rng.choice([-3, 0, 4, 15, FOREVER]) for _ in range(4)] for _ in range(2)]
    records = [BufferedRecord(number // 2 + rng.randrange(12), number, None) for number in range(120)]
    sides, keys = rng.choices([0, 1], k=120), rng.choices([b"a", b"b", b"", None], k=120)
    limit_ms, pairs_max = rng.choice([-1, 30, 2**63 - 1]), rng.choice([1, 7, 10_000])

    def run(function):
        buffers, start, now_ms, steps = ({}, {}), 0, 5, []
        rules = tuple(
            candidates.CandidateRule(buffers[side], buffers[1 - side], *limits[side]) for side in (0, 1)
        )
        while start < len(records):
            steps.append(function(rules, sides, keys, records, start, now_ms, limit_ms, pairs_max))
            start, now_ms = steps[-1][:2]
        return steps, buffers

    assert run(speedups.join_candidates) == run(candidates.join_candidates)
