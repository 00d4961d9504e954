"""Tests for shrinking a failing simulation to the parts that cause the failure."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.fuzz import hunt
from streamlog.testing.fuzz.shrinking import kind_of, shrink
from tests.sim.mutations import mutated, retries_are_new_batches
from tests.sim.seeds import outcome_of

PARTS = [f"part-{number}" for number in range(20)]


def needing(*needed: int) -> Callable[[frozenset[str]], bool]:
    return lambda without: not without & {PARTS[number] for number in needed}


@given(st.sets(st.integers(0, 19), max_size=4))
def test_shrinking_keeps_only_the_required_parts(needed: set[int]) -> None:
    without = shrink(PARTS, needing(*needed), lambda: True)
    assert without == frozenset(PARTS) - {PARTS[number] for number in needed}


def test_shrinking_handles_always_failing_never_failing_and_empty_input() -> None:
    assert shrink(PARTS, lambda without: True, lambda: True) == frozenset(PARTS)
    assert shrink([], needing(), lambda: True) == frozenset()
    assert shrink(PARTS, lambda without: False, lambda: True) == frozenset()


def test_shrinking_returns_the_best_result_so_far_on_timeout() -> None:
    tries: list[frozenset[str]] = []

    def still_fails(without: frozenset[str]) -> bool:
        tries.append(without)
        return needing(0)(without)

    without = shrink(PARTS, still_fails, lambda: len(tries) < 3)
    assert len(tries) == 3 and PARTS[0] not in without and len(without) >= 10


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        (ValueError("t-0 ended at 5"), ValueError("t-2 ended at 17"), True),
        (ValueError("b'0-75' is gone"), ValueError("b'2-1' is gone"), True),
        (ValueError("ends at 5"), ValueError("begins at 5"), False),
        (ValueError("the same"), KeyError("the same"), False),
        (ValueError(), ValueError(), True),
    ],
)
def test_failures_are_classified_by_type_and_message_without_numbers(
    one: Exception, other: Exception, is_same: bool
) -> None:
    assert (kind_of(one) == kind_of(other)) is is_same


def test_failing_seed_is_reported_with_a_reduced_workload(capsys: pytest.CaptureFixture[str]) -> None:
    """With an injected bug, the report lists parts to omit, and the bug reproduces without them."""
    with mutated(retries_are_new_batches):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(hunt, "SHRINK_SECONDS_MAX", 600.0)
            assert hunt.hunt([0], required=()) == 1
        output = capsys.readouterr().out
        [command] = [line for line in output.splitlines() if "--without" in line]
        without = frozenset(command.split("--without ")[1].split(","))
        assert len(without) >= 3
        with pytest.raises(InvariantViolatedError, match="EachOnceInOrder"):
            hunt.run(0, without=without)


def test_progress_is_printed(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(hunt, "PROGRESS_SECONDS", 0.0)
    monkeypatch.setattr(hunt, "_run_with_watchdogs", outcome_of)
    assert hunt.hunt([3], required=()) == 0
    assert "1 of 1 seeds, 0 failed, about 0 s remaining" in capsys.readouterr().out
