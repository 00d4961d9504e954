"""The rules that a history and the final state must satisfy. Each yields `(kind, details)` for every violation."""

import bisect
from collections import Counter

from tests.acceptance.history.events import (
    Acknowledged,
    Committed,
    Committing,
    Crashed,
    OffsetCommitted,
    Polled,
)
from tests.acceptance.history.workload import COPY_TOPIC, GROUP, PLAIN_TOPIC


def find_anomalies(history, final):
    """Return the violations of all rules."""
    return [anomaly for rule in RULES for anomaly in rule(history, final)]


def _logs(final):
    return {(log.topic, log.partition): log for log in final.logs}


def _sources(final):
    """Return the logs that the workload writes directly."""
    return [log for log in final.logs if log.topic != COPY_TOPIC]


def _at(place, offset):
    return f"{place.topic}-{place.partition}@{offset}"


def acknowledged_writes_survive(history, final):
    logs = _logs(final)
    for write in history[Acknowledged]:
        log = logs.get((write.topic, write.partition))
        found = None if log is None else log.read_committed.get(write.offset)
        if found is None:
            yield "lost write", f"{_at(write, write.offset)}: {write.value}"
        elif found != write.value:
            yield "two values at one offset", f"{_at(write, write.offset)}: {write.value} and {found}"


def values_are_written_once(history, final):
    counts = Counter(value for log in _sources(final) for value in log.read_uncommitted.values())
    yield from (("duplicate", value) for value, count in counts.items() if count > 1)


def writers_keep_their_order(history, final):
    for log in _sources(final):
        newest = {}
        for offset, value in log.read_committed.items():
            _, writer, number = value.split(":")
            if newest.get(writer, -1) > int(number):
                yield "reordered", f"{_at(log, offset)}: {value}"
            newest[writer] = int(number)


def transactions_are_atomic(history, final):
    values = (value.split(":") for log in _sources(final) for value in log.read_committed.values())
    visible = Counter(writer for kind, writer, _ in values if kind == "t")
    sizes = {event.transaction: event.record_count for event in history[Committing]}
    for name, count in visible.items():
        if name not in sizes:
            yield "aborted transaction in the log", name
        elif count != sizes[name]:
            yield "partial transaction", name
    yield from (
        ("lost transaction", one.transaction) for one in history[Committed] if not visible[one.transaction]
    )


def polls_match_the_log(history, final):
    logs = _logs(final)
    for poll in history[Polled]:
        log = logs.get((poll.topic, poll.partition))
        for offset, value in poll.records:
            if log is None or log.read_uncommitted.get(offset) != value:
                yield "read of a record that is not in the log", f"{_at(poll, offset)}: {value}"
            elif offset not in getattr(log, poll.isolation_level):
                yield "aborted read", f"{_at(poll, offset)}: {value}"


def polls_are_contiguous(history, final):
    offsets = {
        (level, log.topic, log.partition): list(getattr(log, level))
        for log in final.logs
        for level in ("read_uncommitted", "read_committed")
    }
    positions = {}
    for poll in history[Polled]:
        if poll.may_rewind:
            continue
        readable = offsets.get((poll.isolation_level, poll.topic, poll.partition), [])
        reader = (poll.reader, poll.topic, poll.partition)
        for offset, _ in poll.records:
            previous = positions.get(reader)
            positions[reader] = offset
            if previous is None:
                continue
            if offset <= previous:
                yield "poll went back", f"{_at(poll, offset)} after {previous}"
            elif bisect.bisect_left(readable, offset) > bisect.bisect_right(readable, previous):
                yield "poll skipped", f"{_at(poll, offset)} after {previous}"


def group_reads_what_it_commits(history, final):
    logs = _logs(final)
    polls = (poll for poll in history[Polled] if poll.reader == GROUP)
    read = {(poll.topic, poll.partition, offset) for poll in polls for offset, _ in poll.records}
    for topic, partition, end in final.group_offsets:
        log = logs[topic, partition]
        for offset in log.read_committed:
            if offset < end and (topic, partition, offset) not in read:
                yield "group skipped", _at(log, offset)


def offset_commits_survive(history, final):
    stored = {(topic, partition): offset for topic, partition, offset in final.group_offsets}
    for commit in history[OffsetCommitted]:
        if stored.get((commit.topic, commit.partition), 0) < commit.offset:
            yield "lost offset commit", _at(commit, commit.offset)


def records_are_copied_exactly_once(history, final):
    source, copied = (
        Counter(value for log in final.logs if log.topic == topic for value in log.read_committed.values())
        for topic in (PLAIN_TOPIC, COPY_TOPIC)
    )
    yield from (("copied twice", value) for value in copied - source)
    yield from (("not copied", value) for value in source - copied)


def only_library_errors_are_raised(history, final):
    yield from (("unexpected exception", event.traceback[-1500:]) for event in history[Crashed])


RULES = (
    acknowledged_writes_survive,
    values_are_written_once,
    writers_keep_their_order,
    transactions_are_atomic,
    polls_match_the_log,
    polls_are_contiguous,
    group_reads_what_it_commits,
    offset_commits_survive,
    records_are_copied_exactly_once,
    only_library_errors_are_raised,
)
