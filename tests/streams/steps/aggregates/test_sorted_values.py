"""The sorted multiset behaves like a sorted list."""

import random

from streamlog.streams.steps.aggregates import sorted_values
from streamlog.streams.steps.aggregates.sorted_values import SortedValues


def test_random_changes_match_a_sorted_list(monkeypatch):
    monkeypatch.setattr(sorted_values, "BLOCK_ITEMS", 2)
    rng = random.Random(1)
    model = [rng.randrange(20) for _ in range(9)]
    values = SortedValues(((number,), {"n": number}) for number in model)  # dicts cannot be ordered
    for step in range(600):
        if model and rng.random() < (0.3 if step % 200 < 80 else 0.8):
            values.remove((model.pop(rng.randrange(len(model))),))
        else:
            model.append(rng.randrange(20))
            values.add((model[-1],), {"n": model[-1]})
        expected = [{"n": number} for number in sorted(model)]
        assert list(values) == list(reversed(values))[::-1] == expected
        assert [values[index] for index in range(len(values))] == expected
