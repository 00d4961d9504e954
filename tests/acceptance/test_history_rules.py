"""Every rule of the history check accepts a correct history and reports the anomaly that it exists for."""

import pytest

from tests.acceptance.history.events import (
    Acknowledged,
    Committed,
    Committing,
    Crashed,
    FinalState,
    History,
    OffsetCommitted,
    PartitionLog,
    Polled,
    Recorder,
    read_events,
)
from tests.acceptance.history.rules import RULES, find_anomalies
from tests.acceptance.history.workload import GROUP

PLAIN = {0: "p:w:0", 1: "p:w:1", 2: "p:w:2"}
COMMITTED = {0: "t:good:0", 1: "t:good:1", 5: "p:m:0"}
ABORTED = {3: "t:bad:0"}


def poll(offsets, reader="r", topic="plain", level="read_committed"):
    values = PLAIN if topic == "plain" else COMMITTED | ABORTED
    return Polled(reader, level, topic, 0, [(offset, values[offset]) for offset in offsets], reader == GROUP)


EVENTS = [
    Acknowledged("plain", 0, 1, "p:w:1"),
    Committing("good", 2),
    Committed("good"),
    Committing("in doubt", 3),
    poll([0, 1]),
    poll([0, 1, 5], topic="mixed"),
    poll([1, 3, 5], "u", "mixed", "read_uncommitted"),
    poll([0, 1], GROUP),
    poll([0], GROUP),
    OffsetCommitted("plain", 0, 2),
]


def example(*events, plain=PLAIN, mixed=COMMITTED, copy=None, group_offset=2):
    """Return a correct history and final state, with the given additions and replacements."""
    copy = plain if copy is None else copy
    logs = [
        PartitionLog("plain", 0, plain, plain),
        PartitionLog("mixed", 0, dict(sorted((mixed | ABORTED).items())), mixed),
        PartitionLog("copy", 0, copy, copy),
    ]
    return History([*EVENTS, *events]), FinalState(logs, [("plain", 0, group_offset)])


ANOMALIES = {
    "lost write": example(Acknowledged("plain", 0, 3, "p:w:3")),
    "two values at one offset": example(Acknowledged("plain", 0, 2, "p:x:0")),
    "duplicate": example(plain=PLAIN | {3: "p:w:2"}),
    "reordered": example(plain=PLAIN | {3: "p:w:4", 4: "p:w:3"}),
    "aborted transaction in the log": example(mixed=COMMITTED | {6: "t:other:0"}),
    "partial transaction": example(mixed=COMMITTED | {6: "t:in doubt:0"}),
    "lost transaction": example(Committed("in doubt")),
    "read of a record that is not in the log": example(
        Polled("s", "read_committed", "plain", 0, [(2, "p:x:0")])
    ),
    "aborted read": example(poll([3], "s", "mixed")),
    "poll went back": example(poll([1])),
    "poll skipped": example(poll([0], "s"), poll([2], "s")),
    "group skipped": example(group_offset=3),
    "lost offset commit": example(group_offset=1),
    "copied twice": example(copy=PLAIN | {3: "p:w:2"}),
    "not copied": example(copy={0: "p:w:0"}),
    "unexpected exception": example(Crashed("KeyError")),
}


def test_correct_history_has_no_anomalies():
    assert find_anomalies(*example()) == []


@pytest.mark.parametrize("kind", ANOMALIES)
def test_anomaly_is_reported(kind):
    assert {found for found, _ in find_anomalies(*ANOMALIES[kind])} == {kind}


@pytest.mark.parametrize("rule", RULES)
def test_every_rule_has_a_failing_example(rule):
    assert any(list(rule(*case)) for case in ANOMALIES.values())


def test_event_truncated_by_a_kill_is_skipped(tmp_path):
    path = tmp_path / "history"
    path.write_bytes(b'\n["Committed","a"]\n["Commi')
    Recorder(path).record(Committed("b"))
    assert list(read_events(path)) == [Committed("a"), Committed("b")]
