"""The deadline queue of hosted machines: ordering, rescheduling, and due entries that stay queued."""

from types import SimpleNamespace
from typing import Any

from streamlog.broker.coordinators.deadlines import Deadlines

BROKER = SimpleNamespace(has_earlier_deadline=False)


class Hosted:
    """A stub with the parts of a hosted machine that `Deadlines` uses."""

    def __init__(self, name: str, deadline_ms: int | None) -> None:
        self.name, self.scheduled_ms, self.deadline_ms = name, None, deadline_ms
        self.machine = self

    def next_deadline_ms(self) -> int | None:
        return self.deadline_ms


def noted(*deadlines_ms: int | None) -> tuple[Deadlines, dict[str, Any]]:
    deadlines = Deadlines(BROKER)  # type: ignore[arg-type]
    groups: dict[str, Any] = {f"g{n}": Hosted(f"g{n}", at_ms) for n, at_ms in enumerate(deadlines_ms)}
    for group in groups.values():
        deadlines.note(group)
    return deadlines, groups


def test_earliest_deadline_comes_first() -> None:
    deadlines, _ = noted(30, 10, None, 20)
    assert deadlines.next_ms == 10 and repr(deadlines) == "Deadlines(3, next at 10 ms)"
    assert sorted(deadlines.due(20)) == ["g1", "g3"]
    assert sorted(deadlines.due(20)) == ["g1", "g3"], "looking takes nothing away"


def test_only_an_earlier_deadline_notifies_the_broker() -> None:
    deadlines, groups = noted(30)
    assert BROKER.has_earlier_deadline
    BROKER.has_earlier_deadline = False
    groups["g0"].deadline_ms = 40
    deadlines.note(groups["g0"])
    assert not BROKER.has_earlier_deadline and deadlines.next_ms == 30 and len(deadlines) == 1
    groups["g0"].deadline_ms = 5
    deadlines.note(groups["g0"])
    assert BROKER.has_earlier_deadline and deadlines.next_ms == 5


def test_due_machines_are_rescheduled_at_their_next_deadline() -> None:
    deadlines, groups = noted(10, 20, 15)
    groups["g0"].deadline_ms, groups["g1"].deadline_ms = 50, None
    del groups["g2"]  # deleted, or moved to another broker
    deadlines.reschedule(20, groups)
    assert deadlines.next_ms == 50 and groups["g0"].scheduled_ms == 50 and groups["g1"].scheduled_ms is None
    deadlines.clear()
    assert deadlines.next_ms is None
