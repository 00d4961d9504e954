"""Waiting for a connection's own commits to become visible, and the time limit for that wait."""

from streamlog.backends.kafka.own_commits import VISIBILITY_WAIT_MS_MAX, OwnCommits
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.runtime.clock import ManualClock

HERE, THERE = TopicPartition("t", 0), TopicPartition("t", 1)


def test_markers_are_awaited_only_in_partitions_of_the_commit() -> None:
    own_commits = OwnCommits(ManualClock())
    own_commits.committed({HERE: 5}, {})
    assert own_commits.is_behind(HERE, 4) and not own_commits.is_behind(THERE, 0)
    assert not own_commits.is_behind(HERE, 5)
    assert not own_commits.is_behind(HERE, 4), "a commit is no longer awaited once it was visible"


def test_committed_group_offsets_are_awaited_until_seen() -> None:
    own_commits = OwnCommits(ManualClock())
    own_commits.committed({}, {"g": {HERE: 5}})
    assert own_commits.lacks("g", {}) and own_commits.lacks("g", {HERE: OffsetAndMetadata(4)})
    assert not own_commits.lacks("other", {})
    assert not own_commits.lacks("g", {HERE: OffsetAndMetadata(5), THERE: OffsetAndMetadata(0)})
    assert not own_commits.lacks("g", {}), "a commit is no longer awaited once it was visible"
    own_commits.committed({}, {"g": {HERE: 5}})
    own_commits.forget("g")
    assert not own_commits.lacks("g", {})


def test_waiting_for_own_commits_times_out() -> None:
    clock = ManualClock()
    own_commits = OwnCommits(clock)
    own_commits.committed({HERE: 5}, {"g": {HERE: 5}})
    clock.advance(VISIBILITY_WAIT_MS_MAX)
    assert not own_commits.is_behind(HERE, 4) and not own_commits.lacks("g", {})
