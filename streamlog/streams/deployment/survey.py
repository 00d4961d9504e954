"""Read from a cluster the facts that `comparison` needs. Nothing is changed."""

from contextlib import suppress
lazy from collections.abc import Collection, Iterator, Mapping

from streamlog.client.reading.missed_tombstones import Missed, missed_by, suspected
from streamlog.client.services.internals import backend_of
from streamlog.errors import AuthorizationError
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.changes import is_same_move
from streamlog.streams.deployment.comparison import Facts, TopicFacts
from streamlog.streams.deployment.manifest import Position, read_recorded
from streamlog.streams.rows.topology import changelog_topic, stores_topic
from streamlog.streams.tasks.large_values import entry_key
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.columns import Columns
lazy from streamlog.streams.deployment.parts import Parts


def survey(cluster: Cluster, application: str, parts: Parts) -> Facts:
    """Return what the cluster holds for an application."""
    # A process writes the manifest before it joins, and the position after it commits. Reading in the opposite
    # order never shows a member without its manifest, or a position that is ahead of the offsets.
    group = cluster.consumer_group(application)
    members = len(group.members())
    recorded = read_recorded(cluster, application)
    committed, existing, manifest = group.offsets(), set(cluster.topics), recorded.manifest
    stores = {*parts.stores, *recorded.signatures, *(manifest.stores if manifest else ())}
    own = {*parts.moves, *(changelog_topic(application, name) for name in parts.stores)}
    moves = manifest.moves if manifest else dict.fromkeys(repartition_topics(application, committed), "")
    wanted = {*parts.inputs, *own, *moves, *(changelog_topic(application, name) for name in stores)}
    wanted |= {commit[0] for commit in recorded.position.offsets}
    with backend_of(cluster).together():
        topics = {
            name: _topic_facts(cluster, name, name in parts.inputs) for name in sorted(wanted & existing)
        }
    for name, (topic_id, _) in (manifest.changelogs if manifest else {}).items():
        found = topics.get(changelog := changelog_topic(application, name))
        if found and found.topic_id != topic_id and not members and not _was_written(cluster, changelog):
            del topics[changelog]  # it was deleted and created again
    restorable = {
        TopicPartition(topic, number): OffsetAndMetadata(offset, metadata)
        for topic, topic_id, number, offset, metadata in recorded.position.offsets
        if recorded.position.is_final
        and (topic, number) not in committed
        and topic in topics
        and topics[topic].topic_id == topic_id
    }
    committed |= {tp: commit.offset for tp, commit in restorable.items()}
    changed = [
        topic
        for topic, definition in moves.items()
        if topic in existing
        and (topic not in parts.moves or (definition and not is_same_move(parts, topic, definition)))
    ]
    retired = manifest.stores.keys() - manifest.active.keys() if manifest else set()
    return Facts(
        application,
        recorded,
        members,
        committed,
        topics,
        {topic: count for topic in changed if (count := count_records(cluster, topic, committed))},
        frozenset()
        if manifest
        else frozenset(name for name in own & existing if _was_written(cluster, name)),
        other_owners(cluster, application, own & existing),
        restorable,
        {
            name: _count_undeleted(cluster, topic, changelog, existing.intersection(moves), committed)
            for name, topic in parts.mirrored.items()
            if not members
            and topic in topics
            and (changelog := changelog_topic(application, name)) in existing
            and _may_lack_tombstones(
                cluster, application, topic, committed, recorded.position, name in retired
            )
        },
    )


def _may_lack_tombstones(
    cluster: Cluster,
    application: str,
    topic: str,
    committed: Mapping[TopicPartition, int],
    position: Position,
    is_retired: bool,
) -> bool:
    """Return whether a store's rows must be compared with its table."""

    def has_run_since(time_ms: int) -> bool:
        return not is_retired and position.saved_ms > time_ms

    if position.is_mirrored and suspected(cluster, topic, committed, has_run_since) is not Missed.NOTHING:
        return True  # the tombstones may have been removed in the mirror's source
    return missed_by(cluster, application, topic, committed, has_run_since) is not Missed.NOTHING


def _count_undeleted(
    cluster: Cluster,
    topic: str,
    changelog: str,
    moves: Collection[str],
    committed: Mapping[TopicPartition, int],
) -> int:
    """Return the number of a table's rows that its topic has no trace of."""
    rows: set[bytes | None] = set()
    for columns in read_committed(cluster, changelog, {}, ("key", "value")):
        for key, value in zip(columns.keys or (), columns.values or (), strict=True):
            (rows.discard if value is None else rows.add)(key)
    rows = {key and entry_key(key) for key in rows}
    for columns in read_committed(cluster, topic, {}, ("key",)):
        rows.difference_update(columns.keys or ())
    # A tombstone that has been read is no longer held, but can still be waiting in a repartition topic.
    for move in sorted(moves) if rows else ():
        for columns in read_committed(cluster, move, committed, ("key", "value")):
            records = zip(columns.keys or (), columns.values or (), strict=True)
            rows.difference_update(key for key, value in records if value is None)
    return len(rows)


def repartition_topics(application: str, committed: Mapping[TopicPartition, int]) -> set[str]:
    """Return the repartition topics in which an application has committed offsets."""
    return {
        topic
        for topic, _ in committed
        if topic.startswith(f"{application}-") and topic.endswith("-repartition")
    }


def other_owners(cluster: Cluster, application: str, topics: Collection[str]) -> dict[str, str]:
    """Return the other application that has recorded each of these internal topics as its own, if any."""
    owners: dict[str, str] = {}
    existing = set(cluster.topics)
    prefixes = {topic[:index] for topic in topics for index, letter in enumerate(topic) if letter == "-"}
    for other in sorted(name for name in prefixes - {application} if stores_topic(name) in existing):
        with suppress(AuthorizationError):
            signatures, manifest, *_ = read_recorded(cluster, other)
            used = {
                *(changelog_topic(other, name) for name in signatures),
                *(manifest.moves if manifest else ()),
            }
            owners |= dict.fromkeys(sorted(used.intersection(topics)), other)
    return owners


def _topic_facts(cluster: Cluster, name: str, is_input: bool) -> TopicFacts:
    topic = cluster.topic(name)
    firsts = [partition.log_start_offset for partition in topic] if is_input else [0] * len(topic)
    return TopicFacts(topic.topic_id, tuple(firsts))


def _was_written(cluster: Cluster, topic: str) -> bool:
    """Return whether a topic has had committed records, which may have been deleted since."""
    return any(partition.log_start_offset for partition in cluster.topic(topic)) or bool(
        count_records(cluster, topic, {})
    )


def count_records(cluster: Cluster, topic: str, committed: Mapping[TopicPartition, int]) -> int:
    """Return the number of committed records after the given offsets."""
    return sum(map(len, read_committed(cluster, topic, committed, ())))


def read_committed(
    cluster: Cluster, topic: str, committed: Mapping[TopicPartition, int], fields: tuple[str, ...]
) -> Iterator[Columns]:
    """Yield a topic's committed records from the given offsets, or else the beginning, to its current end."""
    starts = {
        partition.topic_partition: start
        for partition in cluster.topic(topic)
        if (start := max(partition.log_start_offset, committed.get(partition.topic_partition, 0)))
        < partition.high_watermark
    }
    if not starts:
        return
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign(list(starts))
        for tp, start in starts.items():
            reader.seek(tp, start)
        while not reader.at_end:
            yield from reader.poll_columns(fields=fields)
