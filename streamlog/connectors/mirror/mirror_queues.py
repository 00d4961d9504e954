"""Move share groups: their options, their progress, and their scheduled jobs.

Invariant: a job is marked as finished in the target only if it has finished on one of the two sides. Kafka accepts
just a start offset, so a queue does not move there while it has finished jobs after an unfinished one.
"""

import sys
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from itertools import takewhile
from operator import attrgetter
from typing import Final, cast
from zlib import crc32

import msgspec
from msgspec.structs import replace

from streamlog import errors
from streamlog.client.queues.backend import QueueProgress, Span
from streamlog.client.scheduling import stored
from streamlog.client.services.derived_topics import readable_broker_config
from streamlog.client.services.internals import admin_of, backend_of, is_remote
from streamlog.connectors.mirror.mirror_entries import Entry, write_entries
from streamlog.connectors.mirror.mirror_positions import Place
from streamlog.connectors.mirror.mirror_topics import Wanted, select_names
from streamlog.connectors.running.committed_records import read_records
from streamlog.errors.wording import plural
from streamlog.runtime import ERROR, Logger
lazy from streamlog.backends.kafka.share_groups import KafkaShareGroups
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.connectors.mirror.mirror_copies import Copies
lazy from streamlog.record import TopicPartition

LONGEST_LOCK: Final = "group.share.max.record.lock.duration.ms"
_HAS_WORKERS: Final = "it has workers on the target"
_REJECTIONS: Final = (
    errors.AuthorizationError,
    errors.GroupIdNotFoundError,
    errors.UnsupportedOperationError,
)


def merged(first: QueueProgress, second: QueueProgress) -> QueueProgress:
    """Return the progress in which a job is finished if it is in either argument, and has the most attempts."""
    left, right = (
        sorted([*side.unfinished, Span(0, side.end, sys.maxsize, 0)], key=attrgetter("first"), reverse=True)
        for side in (first, second)
    )
    common = []
    while left and right:
        start, end = max(left[-1].first, right[-1].first), min(left[-1].end, right[-1].end)
        if start < end:
            common.append(max(left[-1], right[-1], key=attrgetter("deliveries")).between(start, end))
        (left if left[-1].end == end else right).pop()
    return QueueProgress(common[-1].first, tuple(common[:-1]))


class Queues:
    """Copies the selected share groups.

    Attributes:
        moved: The names of the groups that read a mirrored topic.
        refused: The reason for each group that is not moved, although its finished jobs would then run again.
        notes: Descriptions of what else stays behind, without duplicates.
        cautions: Descriptions of how the moved groups behave differently on the target.
    """

    def __init__(self, copies: Copies, selection: Wanted) -> None:
        self._copies, self._selection = copies, selection
        self._source, self._target = (
            admin_of(side).share_groups() for side in (copies.source, copies.target)
        )
        self._kafka = cast("KafkaShareGroups", self._target) if is_remote(copies.target) else None
        self.cautions: list[str] = []
        self.moved: set[str] = set()
        self.refused: dict[str, str] = {}
        self._logged: set[str] = set()
        self.notes: dict[str, None] = {}

    def names(self) -> list[str]:
        """Return the selected groups of the source."""
        try:
            names = [] if self._selection == [] else self._source.names()
        except _REJECTIONS as error:
            self.notes[f"any queues, which cannot be listed: {error}"] = None
            return []
        return select_names("groups", self._selection, names, required=False)

    def check(self, places: Mapping[TopicPartition, Place]) -> None:
        """Find out what cannot be moved. Nothing is written."""
        for name, progress in self._progress(places, is_final=True):
            with self._unless_rejected(name):
                config = self._source.config(name)
                if config.dead_letters in set(self._copies.source.topics) - {tp.topic for tp in places}:
                    self.notes[f"queue {name!r}: its dead letters in {config.dead_letters}"] = None
                if name in self._target.names() and self._target.status(name, None).members:
                    self._refuse(name, _HAS_WORKERS)
                if self._kafka is not None:
                    self._check_jobs(name, progress)
                    self._check_options(self._kafka, name)

    def _check_jobs(self, name: str, progress: Mapping[Place, QueueProgress]) -> None:
        if any(span.deliveries for own in progress.values() for span in own.unfinished):
            self.notes[f"queue {name!r}: the attempt counts and retry delays of unfinished jobs"] = None

    def _check_options(self, kafka: KafkaShareGroups, name: str) -> None:
        if self._source.config(name).delete_finished:
            self.notes[f"queue {name!r}: delete_finished, which each worker must pass on Kafka"] = None
        config = kafka.config(name)
        lock_ms = config.record_lock_duration_ms
        for option, value in sorted(self._source.options(name).items()):
            with self._unless_invalid(name, option, value):
                kafka.declare(name, (), {option: value}, {}, validate_only=True)
                if option == config.DOTTED["record_lock_duration_ms"]:
                    lock_ms = int(value)
        # A directory's workers renew their locks, and job durations are not stored.
        if not is_remote(self._copies.source):
            longest = readable_broker_config(self._copies.target).get(LONGEST_LOCK)
            self.cautions.append(
                f"queue {name!r}: Kafka cannot renew its locks of {lock_ms} ms, so a job that takes more than two "
                f"thirds of that can run again; record_lock_duration_ms can be raised to {LONGEST_LOCK}"
                + (f"={longest}" if longest else "")
            )

    def require_moved(self) -> None:
        """Raise `IllegalStateError` if the last `copy` has not moved all selected groups."""
        if self.refused:
            problems = "; ".join(
                f"queue {name!r} is not moved: {reason}" for name, reason in self.refused.items()
            )
            raise errors.IllegalStateError(
                f"{problems}. Correct that and mirror again before workers run on the target, or leave the queue "
                "out with --groups or --no-groups (groups=)"
            )

    def copy(self, producer: Producer, places: Mapping[TopicPartition, Place], is_final: bool) -> None:
        """Copy whatever has changed in the source. Unless `is_final`, the mirror will follow further changes."""
        for name, progress in self._progress(places, is_final):
            with self._unless_rejected(name):
                self._copy_options(producer, name, next(iter(progress)))
                self._copy_progress(name, progress)
        topics = {tp.topic: place for tp, place in places.items() if tp.partition == 0}
        for schedule, origins in self._schedules().items():
            with self._unless_rejected(schedule):
                entries = self._scheduled(origins, topics)
                write_entries(self._copies, producer, schedule, entries, set(topics.values()))
        for name in () if is_final else sorted(self.refused.keys() - self._logged):
            self._logged.add(name)
            Logger("streamlog.connectors").log(ERROR, "queue %r is not moved: %s", name, self.refused[name])

    def _progress(
        self, places: Mapping[TopicPartition, Place], is_final: bool
    ) -> Iterator[tuple[str, dict[Place, QueueProgress]]]:
        """Yield the groups that can move, and note the others in `refused`."""
        self.refused = {}
        for name in self.names():
            with self._unless_rejected(name):
                if progress := {
                    places[tp]: own for tp, own in self._source.progress(name).items() if tp in places
                }:
                    if self._kafka is not None:
                        self._kafka.check_support()
                    # While workers run, the start offset is the best that a standby can get.
                    if is_final and (reason := self._repeated_jobs(progress)):
                        self._refuse(name, reason)
                        continue
                    self.moved.add(name)
                    yield name, progress

    def _repeated_jobs(self, progress: Mapping[Place, QueueProgress]) -> str | None:
        """Describe the finished jobs that the target could not tell from unfinished ones, if there are any."""
        if count := sum(own.unlocated for own in progress.values()):
            return (
                f"up to {plural(count, 'finished job')} would run again, because the source does not identify "
                "them; Kafka requires the permission ClusterAction for that"
            )
        if self._kafka and (
            count := sum(self._count_finished(place, own) for place, own in progress.items())
        ):
            return (
                f"{plural(count, 'finished job')} would run again, because Kafka resumes at the first unfinished "
                "job of each partition; let the workers finish their jobs and retries"
            )
        return None

    @contextmanager
    def _unless_rejected(self, name: str) -> Iterator[None]:
        try:
            yield
        except errors.NonEmptyGroupError:
            self._refuse(name, _HAS_WORKERS)
        except _REJECTIONS as error:
            self._refuse(name, str(error))

    @contextmanager
    def _unless_invalid(self, name: str, option: str, value: str | None) -> Iterator[None]:
        try:
            yield
        except errors.ConfigError as error:
            self.notes[f"queue {name!r}: {option}={value}, which the target rejects: {error}"] = None

    def _refuse(self, name: str, reason: str) -> None:
        self.moved.discard(name)
        self.refused[name] = reason

    def _count_finished(self, place: Place, progress: QueueProgress) -> int:
        """Count the finished jobs after the first unfinished one."""
        if not progress.unfinished:
            return 0
        unfinished = {offset for span in progress.unfinished for offset in range(span.first, span.end)}
        offsets = (record.offset for record in read_records(self._copies.source, place.tp, progress.start))
        return sum(offset not in unfinished for offset in takewhile(lambda at: at < progress.end, offsets))

    def _copy_options(self, producer: Producer, name: str, place: Place) -> None:
        """Apply the options that have changed in the source, one at a time because the target may reject some."""
        positions, scope, options = self._copies.positions, f"queue {name}", self._source.options(name)
        known = positions.checksums[scope] if name in self._target.names() else {}
        applied = {}
        for option in sorted({*options, *(key.decode() for _, key in known)}):
            slot, value = (place, option.encode()), options.get(option)
            checksum = None if value is None else crc32(value.encode())
            if checksum != known.get(slot):
                with self._unless_invalid(name, option, value):
                    self._target.declare(name, (), {option: value}, {})
                    applied[slot] = checksum
        if applied:
            positions.store_checksums(producer, scope, applied)

    def _copy_progress(self, name: str, progress: Mapping[Place, QueueProgress]) -> None:
        present, changed = self._target.progress(name), {}
        for place, own in progress.items():
            before = present.get(place.tp, QueueProgress())
            after = merged(before, self._translated(place, own, before.start))
            if is_remote(self._copies.target):
                has_changed = after.start > before.start
            else:
                has_changed = (after.end, set(after.unfinished)) != (before.end, set(before.unfinished))
            if has_changed or place.tp not in present:
                changed[place.tp] = after
        if changed:
            self._target.replace_progress(name, changed)

    def _translated(self, place: Place, progress: QueueProgress, start: int) -> QueueProgress:
        """Translate progress. From `start` on, the jobs that were enqueued on the target count as unfinished."""

        def offset(source_offset: int) -> int:
            return self._copies.offset(place.topic_id, place.partition, source_offset)

        end, waiting = offset(progress.end), dict[int, Span]()
        for span in sorted(progress.unfinished, key=attrgetter("first")):
            released = Span(span.due_ms, 0, 0, span.deliveries, cause=span.cause)
            waiting |= dict.fromkeys(range(offset(span.first), offset(span.end)), released)
        spans: list[Span] = []
        for record, is_copy in self._copies.target_records(place, start) if start < end else ():
            if record.offset >= end:
                break
            if not is_copy or record.offset in waiting:
                history = waiting[record.offset] if is_copy else Span(0, 0, 0, 0)
                continues = spans and spans[-1] == history.between(spans[-1].first, record.offset)
                spans.append(
                    history.between(spans.pop().first if continues else record.offset, record.offset + 1)
                )
        return QueueProgress(end, tuple(spans))

    def _schedules(self) -> dict[str, list[str]]:
        """Return the source's topics of scheduled jobs, by the topic that gets their jobs in the target."""
        existing = {
            name
            for name in list(backend_of(self._copies.source).topics)
            if name.startswith(stored.SCHEDULE_PREFIX)
        }
        # A group that no worker has joined may not be listed.
        targets = {name: name for name in existing} if self._selection is None else {}
        for name in self.names():
            jobs, retries = stored.schedule_name(name), stored.schedule_name(name + stored.RETRIES_SUFFIX)
            targets |= {jobs: jobs, retries: retries if is_remote(self._copies.target) else jobs}
            if name in self.refused:
                del targets[jobs], targets[retries]
        schedules: dict[str, list[str]] = defaultdict(list)
        for origin, target in sorted(targets.items()):
            schedules[target] += existing & {origin}
        return schedules

    def _scheduled(self, schedules: Collection[str], topics: Mapping[str, Place]) -> Iterator[Entry]:
        for schedule in schedules:
            records = self._copies.source_entries(schedule)
            for key, record in records.items():
                job = stored.decoded_job(record.value or b"") if stored.is_job_key(key) else None
                if job is None or job.topic not in topics:
                    continue
                # The progress comes first, so that a periodic job is never due without it.
                if (progress := records.get(stored.PROGRESS_PREFIX + key)) is not None:
                    yield Entry(topics[job.topic], stored.PROGRESS_PREFIX + key, progress.value or b"")
                job = replace(job, topic_id=self._copies.topic_id(job.topic_id))
                yield Entry(topics[job.topic], key, msgspec.msgpack.encode(job))
