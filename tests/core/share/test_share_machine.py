"""The rules of a share group, without a broker."""

import random

import pytest

from streamlog.core.share import share_delivery
from streamlog.core.share import share_events as events
from streamlog.core.share.share_machine import ShareMachine
from streamlog.core.share.share_records import state_of
from streamlog.core.share.share_state import ShareMember
from streamlog.record import TopicPartition

PARTITIONS = T0, T1 = TopicPartition("t", 0), TopicPartition("t", 1)


class Group:
    """A machine with its log. The first letter of a member's name is its process."""

    def __init__(self, ends=(30, 30), **options):
        self.machine = ShareMachine("g")
        self.stored = {}
        self.now_ms = 1
        self.sequence = 0
        self.warnings = []
        self.logs = [events.LogRange(tp, "id", 0, end) for tp, end in zip(PARTITIONS, ends, strict=True)]
        self.send(events.ConfigureShareGroup({"dead_letters": "dead", **options}))

    def send(self, event):
        decision = self.machine.handle(event, self.now_ms, self.now_ms)
        self.machine.apply(decision)
        self.warnings += [warning for change in decision.changes for warning in change.warnings]
        self.stored = {key: value for key, value in (self.stored | dict(decision.records)).items() if value}
        replayed = state_of(self.stored)
        state = self.machine.state
        assert (replayed.settings, replayed.members.keys()) == (state.settings, state.members.keys())
        if decision.records and getattr(event, "member", None):  # otherwise its sequence number is not stored
            assert replayed.members.get(event.member_id) == state.members.get(event.member_id)
        assert spans_of(replayed) == spans_of(state)
        return decision.replies[0][1]

    def fetch(self, member, count, outcomes=()):
        self.sequence += 1
        given = [events.Acknowledgement(tp, "id", offset, offset + 1, *how) for tp, offset, *how in outcomes]
        request = events.ShareFetch(
            member, given, self.logs, count, ShareMember(("t",), member[0]), self.sequence
        )
        self.reply = self.send(request)
        assert self.reply.rejected or self.send(request).acquired == self.reply.acquired
        return [
            (span.partition, offset, span.cause or span.delivery_count)
            for span in self.reply.acquired
            for offset in range(span.first, span.end)
        ]

    def reload(self, owner="", surviving=""):
        self.machine = ShareMachine("g")
        for key, value in self.stored.items():
            self.machine.replay(key, value, self.now_ms)
        self.machine.finish_loading(self.now_ms, owner, lambda member: member.incarnation in surviving)


def spans_of(state):
    return {tp: (own.next_offset, *map(sorted, own.unfinished)) for tp, own in state.partitions.items()}


@pytest.mark.parametrize("seed", range(20))
def test_every_record_finishes_exactly_once(seed):
    chosen = random.Random(seed)
    group = Group(partition_max_record_locks="12")
    finished = []
    held = {"a1": [], "a2": [], "b1": []}
    for _ in range(5_000):
        member = chosen.choice(sorted(held))
        group.now_ms += chosen.choice([1, 100, 9_000])
        if chosen.random() < 0.05:
            group.reload(chosen.choice(["a", ""]), chosen.choice(["", "b", "ab"]))
        kinds = [events.ACCEPT, events.REJECT, events.RETURN, *[events.RELEASE] * 4]
        outcomes = [
            (tp, offset, chosen.choice(kinds), chosen.choice([0, 500])) for tp, offset, _ in held[member]
        ]
        held[member] = group.fetch(member, chosen.randint(1, 20), outcomes)
        finished += [
            (tp, offset)
            for tp, offset, kind, _ in outcomes
            if kind == events.ACCEPT and tp not in group.reply.rejected
        ]
        assert not {job[:2] for job in held[member]}.intersection(finished)
        assert all(isinstance(count, str) or 1 <= count <= 5 for _, _, count in held[member])
        if group.reply.is_finished:
            break
    assert sorted(finished) == [(tp, offset) for tp in PARTITIONS for offset in range(30)]


@pytest.mark.parametrize("limit", [1, 2, 5])
def test_record_that_kills_its_process_dies_alone(limit):
    group = Group((3, 3), delivery_count_limit=str(limit))
    dead = []
    for _ in range(50):
        held = {member: group.fetch(member, 2) for member in ("a1", "a2", "a3")}
        if any(job[:2] == (T0, 1) and isinstance(job[2], int) for jobs in held.values() for job in jobs):
            group.reload()
            continue
        for member, jobs in held.items():
            dead += [job[:2] for job in jobs if isinstance(job[2], str)]
            group.fetch(member, 0, [(tp, offset, events.ACCEPT) for tp, offset, _ in jobs])
    assert dead == [(T0, 1)] and group.reply.is_finished


def test_offsets_of_a_truncated_log_are_delivered_again():
    group = Group((4, 0))
    group.fetch("a", 4)
    group.fetch("a", 0, [(T0, 0, events.ACCEPT), (T0, 2, events.ACCEPT), (T0, 3, events.RELEASE)])
    group.logs[0] = events.LogRange(T0, "id", 0, 5, ((0, 0), (1, 2)))
    assert group.fetch("b", 9) == [(T0, 2, 1), (T0, 3, 1), (T0, 4, 1)]


def test_waiting_retries_are_limited(monkeypatch):
    monkeypatch.setattr(share_delivery, "WAITING_SPANS_MAX", 2)
    group = Group()
    failed = [(tp, offset, events.RELEASE, 1_000) for tp, offset, _ in group.fetch("a", 2)]
    assert group.fetch("a", 1, failed) == [(T1, 0, 1)]
    assert group.fetch("a", 1) == [(T1, 1, 1)]
    assert "t-0 delivers no new jobs" in group.warnings[0][1]


def test_new_records_and_retries_take_turns_across_restarts():
    group = Group((4, 2), delivery_count_limit="100")
    group.now_ms = 1_000
    delivered = []
    for _ in range(9):
        [(tp, offset, _)] = group.fetch("a", 1)
        group.fetch("a", 0, [(tp, offset, events.RELEASE if tp == T0 else events.ACCEPT)])
        delivered.append((tp.partition, offset))
        group.reload("a")
    assert delivered == [(0, 0), (0, 0), (1, 0), (0, 1), (0, 0), (1, 1), (0, 2), (0, 1), (0, 3)]


def test_retry_without_a_delay_is_due_after_the_clock_is_set_back():
    group = Group((1, 0))
    group.now_ms = 10_000
    group.fetch("a", 1)
    group.fetch("a", 0, [(T0, 0, events.RELEASE)])
    group.now_ms = 5_000
    assert group.fetch("a", 1) == [(T0, 0, 2)]


def test_chosen_records_are_discarded_unless_they_are_held():
    group = Group((9, 0))
    group.fetch("a", 4)
    group.fetch("a", 0, [(T0, 0, events.ACCEPT), (T0, 1, events.RELEASE, 500), (T0, 2, events.RELEASE)])

    def discard(*offsets):
        return group.send(events.DiscardJobs([(group.logs[0], list(offsets))]))

    assert discard(3) == 0
    assert discard(0, 1, 6, 7, 9) == 3
    assert discard(1, 4) == 1
    group.now_ms += 500
    assert sorted(group.fetch("b", 9)) == [(T0, 2, 2), (T0, 5, 1), (T0, 8, 1)]


def test_suspect_does_not_wait_for_a_job_that_never_ends():
    group = Group((2, 0), delivery_count_limit="2")
    group.fetch("a1", 1)
    group.fetch("b1", 1)
    group.send(events.EndProcess("b"))
    assert group.warnings[0][1].endswith("may run again: t-0@1")
    assert group.fetch("a2", 1) == []
    group.now_ms += 5_000
    assert group.fetch("a2", 1) == [(T0, 1, 2)]


@pytest.mark.parametrize("seed", range(20))
def test_ranges_in_any_order_leave_exactly_the_other_offsets_held(seed):
    rng = random.Random(seed)
    group = Group((60, 0))
    held = {offset for _ in range(6) for _, offset, _ in group.fetch("a", 10)}
    released = set()
    for _ in range(60):
        firsts = rng.choices(range(60), k=rng.randint(1, 3))
        outcome = rng.choice([events.GAP, events.ACCEPT, events.RELEASE])
        given = [
            events.Acknowledgement(T0, "id", first, first + rng.randint(1, 4), outcome) for first in firsts
        ]
        offsets = [offset for part in given for offset in range(part.first, part.end)]
        is_valid = len(held.intersection(offsets)) == len(offsets)
        assert group.send(events.ShareFetch("a", given)).rejected == (() if is_valid else (T0,))
        if is_valid:
            held.difference_update(offsets)
            released.update(offsets if outcome == events.RELEASE else ())
        partition = group.machine.state.partitions[T0]
        for spans, expected in (partition.held, held), (partition.waiting, released):
            assert all(spans)
            assert sorted(offset for span in spans for offset in range(span.first, span.end)) == sorted(
                expected
            )
