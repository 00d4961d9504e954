"""Discard the jobs of a queue without running them: all of some kinds, or chosen ones.

Chosen jobs are all looked up before any is discarded. Workers continue meanwhile, so those that have started or
finished since they were listed are skipped.
"""

from typing import Final, NamedTuple
lazy from collections.abc import Collection, Iterable

from streamlog.client.cluster_core import is_remote, runtime_of
from streamlog.client.groups.error_policy import reject_argument
from streamlog.client.queues.failed_jobs import FailedIndex, discard_failed, failed_names, letter_topic
from streamlog.client.queues.job import FailedJob, QueuedJob, ScheduledJob
from streamlog.client.queues.names import Position, place_in
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.scheduling.stored import id_of, wall_us
from streamlog.client.services.cluster_clients import admin_of
lazy from streamlog.client.queues.backend import Place
lazy from streamlog.client.services.cluster_clients import ClusterClients

_UNCHANGED: Final = "; nothing was discarded"


def _purge_scheduled(cluster: ClusterClients, group_id: str) -> int:
    """Cancel all scheduled jobs, including periodic ones, and return their number."""
    schedule = schedule_of(cluster, group_id)
    return sum(schedule.cancel(id_of(entry.key)) for entry in schedule.entries())


def _purge_waiting(cluster: ClusterClients, group_id: str) -> int:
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


PURGES: Final = {"waiting": _purge_waiting, "scheduled": _purge_scheduled, "failed": discard_failed}


def purge(cluster: ClusterClients, group_id: str, kinds: list[str]) -> dict[str, int]:
    """Discard the jobs of some kinds in `PURGES`, and return the number of each."""
    if "failed" in kinds:
        letter_topic(cluster, group_id)  # fails before anything is discarded
    return {kind: PURGES[kind](cluster, group_id) for kind in kinds}


def purge_chosen(
    cluster: ClusterClients, group_id: str, jobs: Iterable[object], kinds: Collection[str]
) -> dict[str, int]:
    """Discard chosen jobs, which must be of some kinds in `PURGES`. Return the number of each kind.

    Raises:
        ConfigError: A name is unknown to the queue, or jobs of several kinds have it.
        UnsupportedOperationError: The cluster cannot discard single jobs that wait for a worker or a retry.
    """
    selection = _Selection(cluster, group_id, [_reference(job, kinds) for job in jobs])
    counts = dict.fromkeys(PURGES, 0)
    if selection.places:
        counts["waiting"] = admin_of(cluster).share_groups().discard(group_id, selection.places)
    counts["scheduled"] = sum(map(schedule_of(cluster, group_id).cancel, sorted(selection.scheduled_ids)))
    if selection.positions:
        counts["failed"] = discard_failed(cluster, group_id, selection.positions)
    return {kind: counts[kind] for kind in kinds}


class _Reference(NamedTuple):
    """A chosen job."""

    text: str
    kinds: list[str]
    """Those of the chosen kinds that it can be."""
    was_stored: bool = False
    """Whether it was listed as a scheduled or failed job. Once it has left those, nothing shows that it existed."""


def _reference(job: object, kinds: Collection[str]) -> _Reference:
    if isinstance(job, str):
        return _Reference(job, list(kinds))
    if isinstance(job, FailedJob):
        text, kind = job.id, "failed"
    elif isinstance(job, ScheduledJob):
        text, kind = job.id, "scheduled"
    elif isinstance(job, QueuedJob):
        text, kind = job.name, "scheduled" if job.is_scheduled else "waiting"
    else:
        reject_argument("jobs", job, "names of jobs, or items of jobs(), scheduled() or failed()", _UNCHANGED)
    return _Reference(text, [kind], kind != "waiting") if kind in kinds else _Reference(text, [])


class _Selection:
    """Chosen jobs, by the place where they are stored."""

    def __init__(self, cluster: ClusterClients, group_id: str, references: list[_Reference]) -> None:
        self.places: set[Place] = set()
        self.scheduled_ids: set[str] = set()
        self.positions: set[Position] = set()
        self._cluster = cluster
        self._group_id = group_id
        wanted = {kind: [text for text, kinds, _ in references if kind in kinds] for kind in PURGES}
        self._failed = self._find_failed(wanted["failed"])
        self._scheduled = set(filter(schedule_of(cluster, group_id).has, wanted["scheduled"]))
        self._states = self._find_enqueued(wanted["waiting"])
        for reference in references:
            self._add(*reference)

    def _find_failed(self, names: list[str]) -> FailedIndex:
        topic = admin_of(self._cluster).share_groups().config(self._group_id).dead_letters if names else None
        return FailedIndex({} if topic is None else failed_names(self._cluster, self._group_id, topic))

    def _find_enqueued(self, names: list[str]) -> dict[Place, str]:
        if is_remote(self._cluster):
            # The lookup raises on Kafka, so make it only if a name has no other meaning.
            names = [text for text in names if text not in self._scheduled and not self._failed.find(text)]
        places = set(filter(None, map(place_in, names)))
        return admin_of(self._cluster).share_groups().states(self._group_id, places) if places else {}

    def _add(self, text: str, kinds: list[str], was_stored: bool) -> None:
        place = place_in(text)
        state = None if place is None else self._states.get(place)
        is_found = {
            "waiting": state not in (None, "finished"),
            "scheduled": text in self._scheduled,
            "failed": bool(self._failed.find(text)),
        }
        found = [kind for kind in kinds if is_found[kind]]
        if not found:
            if was_stored or (state == "finished" and "waiting" in kinds):
                return
            what = " or ".join(kinds) or "chosen"
            reject_argument("job", text, f"a {what} job of queue {self._group_id!r}", _UNCHANGED)
        if len(found) > 1:
            hint = (
                f"{_UNCHANGED}. To choose one, add {' or '.join(f'{kind}=True (--{kind})' for kind in found)}"
            )
            reject_argument("job", text, f"one job, but a {' and a '.join(found)} one have this name", hint)
        if found == ["failed"]:
            self.positions.update(self._failed.find(text))
        elif found == ["scheduled"]:
            self.scheduled_ids.add(text)
        elif place is not None:
            self.places.add(place)
