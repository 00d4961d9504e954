"""The building blocks of state machines: transition tables and decisions."""

from enum import Enum

import pytest

from streamlog.core.machine import Decision, check_transition


class Light(Enum):
    RED = 1
    GREEN = 2


VALID_PREVIOUS = {Light.RED: frozenset({Light.GREEN}), Light.GREEN: frozenset({Light.RED})}


def test_transition_that_is_not_in_the_table_fails_an_assertion() -> None:
    check_transition(VALID_PREVIOUS, Light.RED, Light.GREEN)
    with pytest.raises(AssertionError, match="RED -> RED is not a transition of Light"):
        check_transition(VALID_PREVIOUS, Light.RED, Light.RED)


def test_decision_is_empty_only_without_records_changes_and_replies() -> None:
    assert Decision([], [], []).is_empty
    assert not Decision([(b"k", None)], [], []).is_empty
    assert not Decision([], ["change"], []).is_empty
    assert not Decision([], [], [(1, "reply")]).is_empty
