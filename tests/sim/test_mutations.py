"""Checkers detect deliberate bugs: four by default, and all of them in `make long` and `make mutations`."""

from collections.abc import Callable
from typing import Any

import pytest

from streamlog.core.replica import leadership
from streamlog.testing.fuzz.options import draw
from tests.sim.mutations import (
    MUTATIONS,
    SEEDS_MAX,
    acknowledge_before_the_commit,
    elr_keeps_crashed_brokers,
    high_watermark_ignores_the_slowest,
    mutated,
    search,
    truncate_to_the_high_watermark,
)


@pytest.mark.parametrize(
    ("mutation", "seeds", "checkers"),
    [
        (truncate_to_the_high_watermark, 5, {"IsrHoldsCommitted", "CommittedNeverLost"}),
        (high_watermark_ignores_the_slowest, 5, {"IsrHoldsCommitted"}),
        (acknowledge_before_the_commit, 5, {"AckedSurvives"}),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_mutation_is_detected_within_a_few_seeds(
    mutation: Callable[[], list[Any]], seeds: int, checkers: set[str]
) -> None:
    seed, checker, _ = search(mutation, range(seeds))
    assert seed >= 0 and checker in checkers


def test_crashed_broker_that_stays_eligible_is_detected() -> None:
    seeds = [seed for seed in range(40) if draw(seed).cluster.get("eligible_leader_replicas")]
    _, checker, _ = search(elr_keeps_crashed_brokers, seeds)
    assert checker in {"ElrHoldsCommitted", "IsrHoldsCommitted", "CommittedNeverLost"}


def test_mutation_is_undone_on_exit() -> None:
    before = leadership.high_watermark
    with mutated(high_watermark_ignores_the_slowest):
        assert leadership.high_watermark is not before
    assert leadership.high_watermark is before


@pytest.mark.long
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: str(mutation.__name__))
def test_every_mutation_is_detected(mutation: Callable[[], list[Any]]) -> None:
    seed, checker, _ = search(mutation, range(SEEDS_MAX))
    assert seed >= 0, f"no checker found {mutation.__name__} in {SEEDS_MAX} seeds"
    assert checker
