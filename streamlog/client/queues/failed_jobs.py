"""The failed jobs of a queue: its dead letters that have been neither resent nor discarded.

`streamlog.connectors` keeps that state.
"""

import re
from itertools import count, takewhile
from typing import Any, Final, NamedTuple, cast
lazy from collections.abc import Collection, Iterable, Iterator, Mapping

from streamlog import pitfalls
from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.cluster_core import backend_of, component_of, is_remote
from streamlog.client.declarations.descriptions import description_of
from streamlog.client.groups.error_policy import reject_argument
from streamlog.client.groups.resent_copies import MARKS_PREFIX
from streamlog.client.queues.moved_topics import moved_topics
from streamlog.client.queues.names import Position, letter_id, place_in, position_in
from streamlog.client.scheduling.index import find_topic
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.derived_topics import is_compacted
from streamlog.client.services.letters import PREFIX, is_letter
from streamlog.client.services.queue_names import default_stem, topic_if_kept
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.share.share_state import job_name
from streamlog.errors import ConfigError, StreamlogError
from streamlog.errors.wording import plural
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.connectors.running import resend_progress, resending
lazy from streamlog.record import Record, TopicPartition

LETTERS_PER_READ: Final = 1_000


def resending_group(topic: str) -> str:
    """Return the consumer group whose offsets note the resent letters of a topic."""
    return resend_progress.offsets_group(topic)


def default_topic(cluster: ClusterClients, group_id: str, inputs: Collection[str]) -> str:
    """Choose the dead-letter topic of a queue that was given none: NAME.failed, unless that has another use."""
    stem = default_stem(group_id)
    names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
    return next(name for name in names if name not in inputs and _is_free(cluster, name))


def is_default_topic(group_id: str, topic: str | None) -> bool:
    """Return whether a topic has a name that `default_topic` chooses."""
    return re.fullmatch(re.escape(default_stem(group_id)) + r"(-\d+)?", topic or "") is not None


def _is_free(cluster: ClusterClients, topic: str) -> bool:
    """Return whether letters can be written to a topic without mixing them with an application's own records."""
    existing = cluster.topics
    if topic not in existing:  # names must differ in more than "." and "_"
        return topic.replace(".", "_") not in (name.replace(".", "_") for name in existing)
    if description_of(cluster, topic) or is_compacted(cluster, topic):
        return False
    return all(is_letter(first) for partition in cluster.topic(topic) for first in partition.read(0, 1))


def letter_topic(cluster: ClusterClients, group_id: str) -> str:
    """Return a group's dead-letter topic. Raise ConfigError if it drops its failed jobs."""
    topic = topic_if_kept(admin_of(cluster).share_groups().options(group_id), group_id)
    if topic is None:
        raise ConfigError(
            f"queue {group_id!r} drops its failed jobs; to keep them, pass dead_letters=TOPIC to share_group()",
            option="dead_letters",
        )
    return topic


def failed_jobs(
    cluster: ClusterClients, group_id: str | None, topic: str, starts: Mapping[int, int] | None = None
) -> Iterator[Record]:
    """Iterate over a group's pending letters in a topic, which other groups may also use. None is any group."""
    if find_topic(cluster, topic) is not None:
        for letter in resending.pending_letters_from(cast(Any, cluster), topic, starts or {}):
            if is_letter(letter) if group_id is None else _is_of(group_id, letter):
                yield letter


def _is_of(group_id: str, letter: Record) -> bool:
    return (PREFIX + "group", group_id.encode()) in letter.headers


def _facts_of(letter: Record) -> dict[str, str]:
    return {
        name.removeprefix(PREFIX): (value or b"").decode(errors="replace")
        for name, value in letter.headers
        if name.startswith(PREFIX)
    }


def _name_of(letter: Record, facts: dict[str, str]) -> str:
    """Return the name of the job in a letter, or the letter's ID if its headers do not give one."""
    partition, offset = facts.get("partition", ""), facts.get("offset", "")
    if facts.get("topic") and partition.isdecimal() and offset.isdecimal():
        return job_name(facts["topic"], int(partition), int(offset))
    return letter_id((letter.partition, letter.offset))


def described_failure(letter: Record) -> dict[str, Any]:
    """Return the facts about a failed job, without its key and value. `job` is the ID of its letter."""
    facts = _facts_of(letter)
    attempts = facts.get("attempts", "")
    failed_ms = facts.get("time", "")
    kind = facts.get("exception.class.name", "").rpartition(".")[2]
    return {
        "job": letter_id((letter.partition, letter.offset)),
        "name": _name_of(letter, facts),
        "topic": facts.get("topic"),
        "failed_ms": int(failed_ms) if failed_ms.isdecimal() else None,
        "attempts": int(attempts) if attempts.isdecimal() else None,
        "error": ": ".join(filter(None, (kind, facts.get("exception.message")))),
        "traceback": facts.get("exception.stacktrace"),
    }


class _Known(NamedTuple):
    """The failed jobs of a group, as of an earlier call."""

    version: object = None
    """The topic's ID and leader epochs. With others, its offsets may belong to different letters."""
    ends: dict[int, int] = {}
    """The offset of each partition up to which the letters have been read."""
    names: dict[Position, str] = {}


class _KnownFailures:
    """The failed jobs of each group, so that a health check does not read all letters each time."""

    def __init__(self, cluster: ClusterClients) -> None:
        self.groups: dict[tuple[str | None, str], _Known] = {}

    def close(self) -> None:
        self.groups.clear()


def failed_names(cluster: ClusterClients, group_id: str | None, topic: str) -> dict[Position, str]:
    """Return the name of each failed job by the position of its letter. Only the new letters are read."""
    if (image := find_topic(cluster, topic)) is None:
        return {}
    starts = [partition.log_start_offset for partition in cluster.topic(topic)]
    views = [settled_view_of(backend_of(cluster).partition(topic, number)) for number in range(len(starts))]
    ends = {number: view.last_stable_offset for number, view in enumerate(views)}
    if starts == list(ends.values()):
        return {}
    groups = component_of(cluster, _KnownFailures).groups
    version = image.topic_id, [partition.leader_epoch for partition in image.partitions]
    known = groups.get((group_id, topic), _Known())
    # Compaction removes letters without changing the first offset of their partition.
    if known.version != version or is_compacted(cluster, topic):
        known = _Known()
    names = {}
    if known.names:
        is_resent = resending.resent_filter(cast(Any, cluster), topic)
        names = {
            (number, offset): name
            for (number, offset), name in known.names.items()
            if offset >= starts[number] and not is_resent(number, offset)
        }
    if ends != known.ends:
        for letter in failed_jobs(cluster, group_id, topic, known.ends):
            names[letter.partition, letter.offset] = _name_of(letter, _facts_of(letter))
    groups[group_id, topic] = _Known(version, ends, names)
    return names


def handled_ends(cluster: ClusterClients, group_id: str, topic: str) -> dict[TopicPartition, int]:
    """Return the offset before which a partition has only a group's retried and purged jobs, if it has any."""
    if MARKS_PREFIX + topic not in cluster.topics:
        return {}
    is_resent = resending.resent_filter(cast(Any, cluster), topic)
    ends = {}
    for partition in cluster.topic(topic):
        tp, offset = partition.topic_partition, partition.log_start_offset
        while letters := partition.read(offset, 1 if tp not in ends else LETTERS_PER_READ):
            handled = list(
                takewhile(lambda own: _is_of(group_id, own) and is_resent(own.partition, own.offset), letters)
            )
            if handled:
                offset = ends[tp] = handled[-1].offset + 1
            if len(handled) < len(letters):
                break
    return ends


def forget_deleted(cluster: ClusterClients, topic: str) -> None:
    """Remove the notes about a topic's deleted letters."""
    resend_progress.remove_unneeded_marks(cast(Any, cluster), topic)


def count_failed(cluster: ClusterClients, group_id: str) -> int | None:
    """Return the number of failed jobs, or None if the group keeps no letters or they cannot be read now."""
    try:
        topic = topic_if_kept(admin_of(cluster).share_groups().options(group_id), group_id)
        if topic is None or not _has_leaders(cluster, topic):
            return None
        return len(failed_names(cluster, group_id, topic))
    except StreamlogError:
        return None


def warn_if_left_behind(cluster: ClusterClients, group_id: str, new_topic: str | None) -> None:
    """Warn if a group that is about to get another dead-letter topic, or none, has failed jobs in its current one."""
    topic = admin_of(cluster).share_groups().config(group_id).dead_letters
    if topic not in (None, new_topic) and (left := count_failed(cluster, group_id)):
        message = f"it no longer lists {plural(left, 'failed job')} in its former dead-letter topic {topic!r}"
        remedy = f"To retry or purge them, first pass dead_letters={topic!r} to share_group() again"
        pitfalls.warn("failed-jobs-kept", f"share group {group_id!r}", message, count=0, remedy=remedy)


def _has_leaders(cluster: ClusterClients, topic: str) -> bool:
    """Return whether the letters can be read without waiting for a broker that is down."""
    backend = backend_of(cluster)
    if not (backend.is_replicated or is_remote(cluster)) or find_topic(cluster, topic) is None:
        return True
    images = filter(None, (find_topic(cluster, name) for name in (topic, MARKS_PREFIX + topic)))
    needed = [partition for image in images for partition in image.partitions]
    if (offsets := backend.topics.get(CONSUMER_OFFSETS_TOPIC)) is not None:
        number = coordinator_partition(resending_group(topic), len(offsets.partitions))
        needed.append(offsets.partitions[number])
    return all(partition.leader >= 0 for partition in needed)


class FailedIndex:
    """Finds failed jobs by their names, or by the IDs of their letters."""

    def __init__(self, names: dict[Position, str]) -> None:
        self._names = names
        self._positions: dict[str, list[Position]] = {}
        for position, name in names.items():
            self._positions.setdefault(name, []).append(position)

    def find(self, given: str) -> list[Position]:
        """Return the positions of a job's letters. After a crash, it can have more than one."""
        position = position_in(given)
        if position is not None and position in self._names:
            return [position]
        return self._positions.get(given, [])


def find_failed(
    cluster: ClusterClients, group_id: str, jobs: Iterable[str], effect: str = ""
) -> list[Position]:
    """Return the positions of the letters of chosen jobs. Raise ConfigError, ending in `effect`, if one is missing."""
    index = FailedIndex(failed_names(cluster, group_id, letter_topic(cluster, group_id)))
    positions = []
    for given in jobs:
        if position_in(given) is None and place_in(given) is None:
            reject_argument(
                "job", given, "TOPIC-PARTITION@OFFSET of a failed job, or PARTITION@OFFSET of its letter"
            )
        if not (found := index.find(given)):
            reject_argument(
                "job", given, f"a failed job of queue {group_id!r} that has not been retried{effect}"
            )
        positions += found
    return positions


def retry_failed(
    cluster: ClusterClients, group_id: str, jobs: Iterable[str] | None = None, topics: Collection[str] = ()
) -> tuple[int, int]:
    """Enqueue all or some failed jobs again, each once. Return the numbers of those enqueued and left.

    Args:
        cluster: The cluster of the queue.
        group_id: The name of the queue.
        jobs: The names of the jobs, or the IDs of their letters. Defaults to all.
        topics: The topics with which the caller has declared the queue, and which have therefore not moved.

    Raises:
        ConfigError: A chosen job is not among the group's failed ones, or a job cannot be resent.
    """
    topic = letter_topic(cluster, group_id)
    if jobs is None:
        positions = list(failed_names(cluster, group_id, topic))
    else:
        positions = find_failed(cluster, group_id, jobs, "; nothing was retried")
    if not positions:
        return 0, 0
    moved = moved_topics(cluster, topic) - {(group_id, name) for name in topics}
    resent = resending.retry_jobs(cast(Any, cluster), topic, positions, moved)
    return sum(resent.topics.values()), resent.skipped


def discard_failed(
    cluster: ClusterClients, group_id: str, positions: Collection[Position] | None = None
) -> int:
    """Mark all or some failed jobs as handled without running them, and return their number. The letters remain."""
    topic = letter_topic(cluster, group_id)
    if positions is None:
        positions = failed_names(cluster, group_id, topic)
    if positions:
        resending.discard(cast(Any, cluster), topic, positions)
    return len(positions)
