"""The heartbeat thread: scheduling, member errors, and stalls of the thread itself."""

import pytest

from streamlog.broker.coordinators.deadlines import LATE_MS_MAX
from streamlog.broker.coordinators.member_heartbeats import Heartbeats
from streamlog.errors import ClosedError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock


class Member:
    heartbeat_interval_ms = 100

    def __init__(self, error: Exception | None = None, has_left: bool = False) -> None:
        self.has_left = has_left
        self.beats: list[int] = []
        self.excused_ms = 0
        self.error = error

    def heartbeat(self, now_ms: int) -> None:
        self.beats.append(now_ms)
        if self.error is not None:
            raise self.error

    def excuse(self, late_ms: int) -> None:
        self.excused_ms += late_ms


@pytest.fixture
def heartbeats(monkeypatch: pytest.MonkeyPatch) -> Heartbeats:
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)
    return Heartbeats(ThreadedRuntime(ManualClock(0)))


def test_each_member_sends_heartbeats_at_its_interval(heartbeats: Heartbeats) -> None:
    member = Member()
    heartbeats.add(member)
    assert heartbeats.serve(99) == 100 and member.beats == []
    assert heartbeats.serve(100) == 200
    assert heartbeats.serve(250) == 350
    assert member.beats == [100, 250] and member.excused_ms == 0


def test_error_in_one_member_does_not_stop_the_heartbeats_of_others(heartbeats: Heartbeats) -> None:
    members = [Member(ClosedError("closing")), Member()]
    for member in members:
        heartbeats.add(member)
    heartbeats.serve(100), heartbeats.serve(200)
    assert [member.beats for member in members] == [[100, 200], [100, 200]]


def test_removed_member_sends_no_heartbeats(heartbeats: Heartbeats) -> None:
    member = Member()
    heartbeats.add(member)
    heartbeats.remove(member), heartbeats.remove(member)
    assert heartbeats.serve(1_000) is None and member.beats == []
    assert repr(heartbeats) == "Heartbeats(0 members)"


def test_stall_of_the_heartbeat_thread_is_not_counted_against_members(heartbeats: Heartbeats) -> None:
    member = Member()
    heartbeats.add(member)
    late = 100 + LATE_MS_MAX + 1
    heartbeats.serve(late)
    assert member.excused_ms == LATE_MS_MAX + 1 and member.beats == [late]


def test_departed_member_contacts_new_leaders_immediately_and_sets_its_next_interval(
    heartbeats: Heartbeats,
) -> None:
    gone, lives = Member(has_left=True), Member()
    heartbeats.add(gone)
    heartbeats.add(lives)
    heartbeats.leaders_changed()
    gone.heartbeat = lambda now_ms: setattr(gone, "heartbeat_interval_ms", 5)  # type: ignore[method-assign]
    assert heartbeats.serve(1) == 6, "as told after its heartbeat, not before"
    assert lives.beats == []


def test_leader_change_during_a_heartbeat_round_is_not_missed(heartbeats: Heartbeats) -> None:
    class Gone(Member):
        def heartbeat(self, now_ms: int) -> None:
            super().heartbeat(now_ms)
            if len(self.beats) == 1:
                heartbeats.leaders_changed()

    gone = Gone(has_left=True)
    heartbeats.add(gone)
    heartbeats.leaders_changed()
    assert heartbeats.serve(1) == 0, "due at once"
    assert heartbeats.serve(2) == 102 and gone.beats == [1, 2]
