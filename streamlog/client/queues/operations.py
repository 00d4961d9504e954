"""The operations that `ShareGroup`, the commands and the console share: list, retry and discard the jobs of a queue.

A failed job is a dead letter of the group that has been neither resent nor discarded. `streamlog.connectors`
keeps that state. It builds on this package, so it is imported by name.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.cluster_core import component_of, runtime_of
from streamlog.client.groups.error_policy import reject_argument
from streamlog.client.scheduling.index import find_topic
from streamlog.client.scheduling.recurrence import microseconds_of
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.scheduling.stored import id_of, wall_us
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.letters import PREFIX
from streamlog.config.durations import duration_ms, format_duration
from streamlog.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from streamlog.client.queues.job import ScheduledJob
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.record import Record

Position = tuple[int, int]
"""The partition and offset of a dead letter."""


def _resending() -> Any:
    return import_module("streamlog.connectors.running.resending")


def letter_topic(cluster: ClusterClients, group_id: str) -> str:
    """Return a group's dead-letter topic. Raise ConfigError if it has none."""
    topic = admin_of(cluster).share_groups().config(group_id).dead_letters
    if topic is None:
        raise ConfigError(
            f"queue {group_id!r} drops its failed jobs; to keep them, pass dead_letters=TOPIC to share_group()",
            option="dead_letters",
        )
    return topic


def failed_jobs(cluster: ClusterClients, group_id: str, topic: str) -> Iterator[Record]:
    """Iterate over a group's pending letters in a topic, which other groups may also use."""
    if find_topic(cluster, topic) is not None:
        for letter in _resending().pending_letters(cluster, topic):
            if (PREFIX + "group", group_id.encode()) in letter.headers:
                yield letter


def described_failure(letter: Record) -> dict[str, Any]:
    """Return the facts about a failed job, without its key and value. `job` identifies it for a retry."""
    facts = {
        name.removeprefix(PREFIX): (value or b"").decode(errors="replace")
        for name, value in letter.headers
        if name.startswith(PREFIX)
    }
    attempts = facts.get("attempts", "")
    failed_ms = facts.get("time", "")
    kind = facts.get("exception.class.name", "").rpartition(".")[2]
    return {
        "job": f"{letter.partition}@{letter.offset}",
        "topic": facts.get("topic"),
        "failed_ms": int(failed_ms) if failed_ms.isdecimal() else None,
        "attempts": int(attempts) if attempts.isdecimal() else None,
        "error": ": ".join(filter(None, (kind, facts.get("exception.message")))),
        "traceback": facts.get("exception.stacktrace"),
    }


def position_of(job_id: object) -> Position:
    """Parse the ID of a failed job, or raise ConfigError."""
    partition, _, offset = str(job_id).partition("@")
    if not (partition.isdecimal() and offset.isdecimal()):
        reject_argument("job", job_id, "the ID of a failed job, which is PARTITION@OFFSET")
    return int(partition), int(offset)


def described_schedule(cluster: ClusterClients, job: ScheduledJob[Any, Any]) -> dict[str, Any]:
    """Return the facts about a scheduled job, without its key and value. `overdue` is in seconds."""
    due_ms = microseconds_of(job.due) // 1000
    repeats = None
    if job.cron is not None:
        repeats = f"{job.cron} ({job.timezone})"
    elif job.every is not None:
        repeats = f"every {format_duration(duration_ms(job.every, 'every'))}"
    overdue_ms = runtime_of(cluster).clock.wall_ms() - due_ms
    overdue = overdue_ms / 1000 if overdue_ms >= 0 else None
    return {"id": job.id, "topic": job.topic, "due_ms": due_ms, "overdue": overdue, "repeats": repeats}


class _KnownFailures:
    """By group, the positions of the failed jobs and the bounds of the topic from which they were read."""

    def __init__(self, cluster: ClusterClients) -> None:
        self.groups: dict[str, tuple[object, list[Position]]] = {}

    def close(self) -> None:
        self.groups.clear()


def failed_positions(cluster: ClusterClients, group_id: str, topic: str) -> list[Position]:
    """Return the positions of a group's failed jobs. The letters are read again only if their topic has changed."""
    if (image := find_topic(cluster, topic)) is None:
        return []
    bounds = [(partition.log_start_offset, partition.high_watermark) for partition in cluster.topic(topic)]
    if all(start == end for start, end in bounds):
        return []
    known = component_of(cluster, _KnownFailures).groups
    version, positions = known.get(group_id, (None, []))
    if version != (image.topic_id, bounds):
        positions = [(letter.partition, letter.offset) for letter in failed_jobs(cluster, group_id, topic)]
    elif positions:
        is_resent = _resending().resent_filter(cluster, topic)
        positions = [position for position in positions if not is_resent(*position)]
    known[group_id] = (image.topic_id, bounds), positions
    return positions


def retry_failed(
    cluster: ClusterClients, group_id: str, selected: Iterable[Position] | None = None
) -> tuple[int, int]:
    """Enqueue all or some failed jobs again, each once. Return the numbers of those enqueued and skipped.

    Raises:
        ConfigError: A selected job is not among the group's failed ones, or a job cannot be resent.
    """
    topic = letter_topic(cluster, group_id)
    failed = failed_positions(cluster, group_id, topic)
    positions = failed if selected is None else list(selected)
    for partition, offset in sorted(set(positions).difference(failed)):
        allowed = f"a failed job of queue {group_id!r} that has not been retried; nothing was retried"
        reject_argument("job", f"{partition}@{offset}", allowed)
    if not positions:
        return 0, 0
    resent = _resending().resend(cluster, topic, offsets=positions)
    return sum(resent.topics.values()), resent.skipped


def purge_failed(cluster: ClusterClients, group_id: str) -> int:
    """Mark the failed jobs as handled without running them, and return their number. The letters remain."""
    topic = letter_topic(cluster, group_id)
    positions = failed_positions(cluster, group_id, topic)
    if positions:
        _resending().discard(cluster, topic, positions)
    return len(positions)


def purge_scheduled(cluster: ClusterClients, group_id: str) -> int:
    """Cancel all scheduled jobs, including periodic ones, and return their number."""
    schedule = schedule_of(cluster, group_id)
    return sum(schedule.cancel(id_of(entry.key)) for entry in schedule.entries())


def purge_waiting(cluster: ClusterClients, group_id: str) -> int:
    """Discard the jobs that wait for a worker or a retry, and return their number.

    That includes overdue scheduled jobs, unless they are periodic. Other groups still get the enqueued ones.
    """
    schedule = schedule_of(cluster, group_id)
    now_us = wall_us(runtime_of(cluster))
    count = 0
    for entry in schedule.entries():
        if entry.due_us > now_us:
            break
        if entry.job and entry.job.recurrence is None:
            count += schedule.cancel(id_of(entry.key))
    return count + admin_of(cluster).share_groups().purge(group_id)


PURGES: Final = {"waiting": purge_waiting, "scheduled": purge_scheduled, "failed": purge_failed}


def purge(cluster: ClusterClients, group_id: str, kinds: list[str]) -> dict[str, int]:
    """Discard the jobs of some kinds in `PURGES`, and return the number of each."""
    if "failed" in kinds:
        letter_topic(cluster, group_id)  # fails before anything is discarded
    return {kind: PURGES[kind](cluster, group_id) for kind in kinds}
